"""Converts a job as Dkron stores it into a job body with the same meaning. Used by restore and by `import dkron`."""

from __future__ import annotations

import shlex
from contextlib import suppress
from typing import Any

from meshcron.text import secret_variables
from meshcron.text.command_passwords import without_assigned
from meshcron.text.dkron_command import escape_literals, runs_in_background, split

VISIBLE = str.maketrans({"\t": "<tab>", "\n": "<newline>"})
"""How a warning, which is one line of printable text, shows these characters of a command."""

WITH_SHELL = frozenset({"true", "t", "1"})
WITHOUT_SHELL = frozenset({"false", "f", "0"})


def converted(job: dict[str, Any]) -> dict[str, Any]:
    """Return a Dkron job with Dkron's defaults made explicit. A job exported by meshcron is returned unchanged."""
    if job.get("parent_job") and "parent_jobs" not in job:
        job = as_child(job)
    config = job.get("executor_config")
    if job.get("command") or not isinstance(config, dict) or not config.get("command"):
        return job
    if job.get("shell") is None and config.get("shell") in (None, ""):
        return job | {"shell": False}
    return job


def as_child(job: dict[str, Any]) -> dict[str, Any]:
    """Clear the schedule of a job that has a parent. Dkron ignores that schedule, while meshcron would obey both."""
    return job | {"schedule": ""}


def with_dkrons_arguments(job: dict[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Return a converted job with the command that Dkron really ran, and a warning if that is not the written one."""
    config = job["executor_config"] if isinstance(job.get("executor_config"), dict) else {}
    if job.get("command") and config.get("command"):  # only meshcron lists both
        return job, []
    command = job.get("command") or config.get("command")
    if not isinstance(command, str) or _shell_word(job, config) not in WITHOUT_SHELL:
        return job, []
    arguments, dropped = split(command)
    if not arguments:
        return job, ["Dkron cannot run this command without a shell, so it never ran. Correct it before you enable it"]
    with suppress(ValueError):
        if shlex.split(command) == arguments:
            return job, []
    ran = {"command": shlex.join(arguments)}
    cause = f'ignores "{dropped}"' if dropped else "has its own rules for backslashes and substitutions"
    escaped = escape_literals(command)
    option = "" if dropped and not split(escaped).dropped else " --shell"
    remedy = f"To run it as written: meshcron set JOB{option} -- {shlex.quote(escaped)}"
    if option and runs_in_background(escaped):
        remedy = "To run the rest, use a shell, but avoid & and &>, which can detach a command and hide its failure"
    shown = ran["command"].translate(VISIBLE)
    warning = f'without a shell, Dkron {cause}, so the command is imported as "{shown}". {remedy}'
    return job | (ran if job.get("command") else {"executor_config": config | ran}), [warning]


def without_passwords(job: dict[str, Any]) -> tuple[dict[str, Any], dict[str, str]]:
    """Take the passwords out of a converted job. A job that had some gets `command` and `shell`."""
    config = job["executor_config"] if isinstance(job.get("executor_config"), dict) else {}
    env, shell = config.get("env") or "", _shell_word(job, config)
    if job.get("command") or not (isinstance(config.get("command"), str) and isinstance(env, str)):
        return job, {}
    entries = env.split(",")
    variables = dict(entry.split("=", 1) for entry in entries if "=" in entry)
    command, assigned = without_assigned(config["command"], variables, shell=shell in WITH_SHELL)
    passwords = secret_variables.split(variables)[1] | assigned
    if not passwords or shell not in WITH_SHELL | WITHOUT_SHELL:  # the agent refuses any other word
        return job, {}
    rest = {key: value for key, value in config.items() if key not in {"command", "shell"}}
    rest["env"] = ",".join(entry for entry in entries if entry.partition("=")[0] not in passwords)
    return job | {"command": command, "shell": shell in WITH_SHELL, "executor_config": rest}, passwords


def _shell_word(job: dict[str, Any], config: dict[str, Any]) -> str:
    return str(job.get("shell") if config.get("shell") in (None, "") else config["shell"]).lower()
