"""Advice on shell commands that hide a failure, or lock nothing."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator

from meshcron.domain.model import Job
from meshcron.service.advice.remedies import Advice

COMMAND_CHARS_MAX = 8192
"""The longest command that is searched. Some searches take quadratic time, and they run in the event loop."""

NOT_COMMANDS = re.compile(
    r"""<<-?\s*['"\\]?(\w++).*?\n[ \t]*\1\b|\\.|'[^']*'|"(?:\\.|[^"\\])*"|`[^`]*`|\$\([^()]*\)|(?<!\S)#[^\n]*"""
    r"|\bcase\s.*?\besac\b|[<>][&|]|&>",
    re.DOTALL,
)
"""Shell syntax in which `|` and `&` do not separate the job's commands, such as quotes, comments and patterns."""

SUDO = (
    r"(?:\S*/)?sudo\s+(?>(?:(?:(?:-[AbEHiknPSs]*[CDghpRrTtUu]|--(?:user|group|host|prompt|chdir|chroot|role|type|close-from"
    r"""|command-timeout|other-user))\s+(?:'[^']*'|"[^"]*"|\S+)|-\S+|\w+=(?:'[^']*'|"[^"]*"|\S*))\s+)*)"""
)
"""A pattern for `sudo` with its options and variables, up to the command that it runs."""

SHELL_SCRIPT = re.compile(r"#!.*\b(?:ba|da|a|k|z)?sh\b")
NESTED_SHELL = re.compile(r"(?:\S*/)?(?:ba|da)?sh -\w*c '([^']*)'\s*")
PIPEFAIL_SHELL = re.compile(r"(?:\S*/)?bash -\w*o pipefail -c '([^']*)'\s*")

HARMLESS_SOURCES = frozenset({"echo", "printf", "yes", "date"})
"""Commands at the start of a pipe that do no work which could fail."""

CONDITIONS = frozenset({"if", "elif", "while", "until", "!"})

EARLY_READER = re.compile(r"\s*(?:head\b|grep\s+-\w*[qm])")
"""Commands that close their input early. With pipefail, the writer's SIGPIPE would fail a good run."""

SERVICE_START = re.compile(rf"(?:{SUDO})?(?:\S*/)?systemctl\s(?:.*\s)?start(?=\s)")
NO_WORK_TO_AWAIT = re.compile(r"--no-block\b|\sstop\s|\.(?:timer|target|mount|socket|path)\b")

SELF_LOCK = re.compile(r"""(?:\bflock(?:\s+-\S+(?:\s+\d+)?)*\s+|\bexec\s+\S*<\s*)"?\$\{?(?:0|BASH_SOURCE)""")

URL_FIRST = re.compile(r"""\s*['"]?(?i:https?)://""")


def split_sudo(command: str) -> tuple[str, str]:
    """`sudo` with its options, or "", and the command that it runs."""
    found = re.match(rf"\s*{SUDO}", command)
    return (found[0], command[found.end() :]) if found else ("", command)


def not_a_program(job: Job) -> Iterator[Advice]:
    """A warning if the command begins with a URL. The URL is not repeated, because it may contain a token."""
    if URL_FIRST.match(job.command):
        text = f'the command of "{job.name}" is a URL, not a program, so no request is sent'
        yield Advice("command", f"{text}; make it an HTTP job (--http URL), or put curl -fsS before the URL")


def hidden_failures(job: Job) -> Iterator[Advice]:
    """Warnings if a command can exit with 0 although its work has failed."""
    command = job.command
    if "|" in command and (not command.startswith("#!") or SHELL_SCRIPT.match(command)):
        yield from _unchecked_pipe(job)
    if (start := SERVICE_START.match(command)) and not NO_WORK_TO_AWAIT.search(command):
        yield _service_type(job, start)


def _service_type(job: Job, start: re.Match[str]) -> Advice:
    """With --wait it is only a hint, because the unit is not known here, and may be correct."""
    succeeds = f'unless the service has Type=oneshot, "{job.name}" succeeds'
    if re.search(r"--wait\b", job.command):
        return Advice("command", f"{succeeds} even if a shutdown interrupts it; check its unit", level="hint")
    remedy = "set Type=oneshot in its unit, because with --wait alone, a run that a shutdown interrupts can succeed"
    waiting = f"{start[0]} --wait{job.command[start.end() :]}"
    text = f"{succeeds} as soon as the service has started; {remedy}. Then add --wait"
    return Advice("command", text, ({"command": waiting},))


def _unchecked_pipe(job: Job) -> Iterator[Advice]:
    sudo, command = split_sudo(job.command)
    nested = NESTED_SHELL.fullmatch(command)
    text = nested[1] if nested else job.command
    if (nested or job.shell) and (source := _unchecked_source(text)):
        problem = f'if {source} fails, "{job.name}" still succeeds, because only the last command of a pipe counts'
        if "\n" in text.strip():
            yield Advice("command", f'{problem}; begin with the lines "#!/bin/bash" and "set -eo pipefail"')
        elif nested and sudo:
            checked = f"{sudo}bash -o pipefail -c {shlex.quote(text)}"
            yield Advice("command", f"{problem}; use pipefail", ({"command": checked},))
        else:
            yield Advice("command", f"{problem}; use pipefail", ({"command": ("bash", "-o", "pipefail", "-c", text)},))


def pipe_mistakes(job: Job) -> Iterator[Advice]:
    """Warnings if `pipe_to` can succeed without storing its input where it was meant to."""
    if source := _unchecked_source(job.pipe_to):
        text = f'if {source} fails, "{job.name}" may still succeed, because only the last command of a pipe counts'
        checked = f"bash -o pipefail -c {shlex.quote(job.pipe_to)}"
        yield Advice("pipe_to", f"{text}; use pipefail", ({"pipe_to": checked},))
    variables = {*(job.env or ()), *(job.secrets or ()), *(job.parameters or ())}
    for variable in sorted(variables.intersection(re.findall(r"\$\{?(\w+)", job.pipe_to))):
        yield Advice(
            "pipe_to", f"pipe_to does not get the job's ${variable}; write out its value, or read it from a file"
        )


def _unchecked_source(command: str) -> str:
    """The first program in a shell command whose failure a pipe hides, or ""."""
    if len(command) > COMMAND_CHARS_MAX or "pipefail" in command or "PIPESTATUS" in command:
        return ""
    plain = NOT_COMMANDS.sub(" ", command)
    for pipeline in re.split(r"&&|\|\||[;(){}]|(?<!\|)[&\n]", plain):
        stages = [split_sudo(stage)[1] for stage in pipeline.split("|")]
        if any(EARLY_READER.match(stage) for stage in stages[1:]):
            continue
        for stage in stages[:-1]:
            words = [word for word in stage.split() if "=" not in word and word not in {"then", "else", "do"}]
            if words and words[0] in CONDITIONS:
                break
            if words and words[0] not in HARMLESS_SOURCES:
                return words[0]
    return ""


def ineffective_lock(job: Job) -> Iterator[Advice]:
    """A warning if a stored script locks its own file, which no other run shares."""
    command = job.command[:COMMAND_CHARS_MAX]
    is_self_locking = command.startswith("#!") and "flock" in command and SELF_LOCK.search(command)
    if is_self_locking and job.concurrency != "forbid":
        text = f'each run of "{job.name}" has its own copy of the script, so a lock on $0 has no effect'
        yield Advice("command", text, ({"concurrency": "forbid"},))
