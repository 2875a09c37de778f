"""Advice on a job that runs `docker exec`, which a container job does better."""

from __future__ import annotations

import re
from collections.abc import Iterator

from meshcron.domain.model import Job
from meshcron.service.advice.commands import COMMAND_CHARS_MAX, NESTED_SHELL, PIPEFAIL_SHELL, SUDO, split_sudo
from meshcron.service.advice.containers import needs_stop
from meshcron.service.advice.remedies import HOST, Advice, Edit

BOTH_SIDES = (
    "In a container job, the whole command runs in the container, with its redirections, user, variables and check. "
    "Only pipe_to runs on the host, as the agent's user and without the job's variables and secrets"
)
OUTLINE: Edit = {
    "container": "NAME",
    HOST: "MACHINE",
    "pipe_to": "cat >FILE.new && mv FILE.new FILE",
    "command": "COMMAND",
}

ENGINE_EXEC = re.compile(
    rf"\s*(?:cd\s+\S+\s*&&\s*)?(?P<sudo>{SUDO})?(?:\S*/)?(?P<engine>docker|podman)"
    r"(?:\s+container|(?P<compose>[ -]compose)(?:\s+-\S+(?:\s+[^-\s]\S*)??)*)?\s+exec\s"
)


def unstoppable(job: Job) -> Iterator[Advice]:
    """A warning if a job relies on stopping a command that it starts with `docker exec` or the like."""
    if job.container or not needs_stop(job) or len(job.command) > COMMAND_CHARS_MAX:
        return
    sudo, command = split_sudo(job.command)
    nested = PIPEFAIL_SHELL.fullmatch(command) or NESTED_SHELL.fullmatch(command)
    if not (found := ENGINE_EXEC.match(nested[1] if nested else job.command)):
        return
    client = f"{found['engine']}{found['compose'] or ''} exec"
    text = f'a timeout or kill of "{job.name}" stops only {client}, and the command keeps running in the container'
    if sudo or found["sudo"]:
        text += f". A container job needs an agent that can use {found['engine']} without sudo"
    yield Advice("command", f"{text}. {BOTH_SIDES}", (OUTLINE,))
