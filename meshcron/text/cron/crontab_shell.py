"""Runs a command in the shell that a crontab names with SHELL.

Such a job has that variable, the command `SHELL -c TEXT`, and no shell of its own.
"""

from __future__ import annotations

import re
import shlex

POSIX_SHELL = re.compile(r"(?:.*/)?(?:ba|da|a|k|z)?sh")

_QUOTED_ARGUMENT = re.compile(r"""(?>'[^']*'|"'"|[\w@%+=:,./-])++""")
"""One argument that is quoted so that it is the same with and without a shell."""

_MORE_ARGUMENTS = re.compile(r" +[^\s&|;<>#]")
_READS_ARGUMENTS = re.compile(r"\$\{?[0-9@*#]|\$argv|\bgetopts\b")


def in_shell(shell: str, text: str) -> str:
    """The command that runs a text in a shell."""
    return shlex.join([shell, "-c", text])


def text_in(shell: str, command: str) -> str:
    """Undo `in_shell`. Any other command gives ""."""
    call = f"{shlex.quote(shell)} -c "
    is_call = command.startswith(call) and _QUOTED_ARGUMENT.fullmatch(command, len(call))
    return shlex.split(command)[-1] if is_call else ""


def with_arguments_inside(shell: str, command: str) -> str:
    """Correct `SHELL -c TEXT ARGUMENTS`, where the shell would drop the arguments. Any other command gives ""."""
    call = f"{shlex.quote(shell)} -c "
    text = _QUOTED_ARGUMENT.match(command, len(call)) if command.startswith(call) else None
    if not text or _READS_ARGUMENTS.search(text[0]) or not _MORE_ARGUMENTS.match(command, text.end()):
        return ""
    return in_shell(shell, shlex.split(text[0])[0] + command[text.end() :])


def new_command(typed: str, stored: str, shell: str, *, uses_shell: bool) -> dict[str, object]:
    """The changes that give an imported job a typed command, which means what it means to `add`, but in `shell`.

    `stored` and `uses_shell` are the job's `command` and `shell`. `shell` is its variable SHELL.
    """
    has_chosen_sh = uses_shell and not _is_script(stored)
    if not shell or has_chosen_sh or not typed.strip():
        return {"command": typed}
    if _is_script(typed):
        return {"command": typed, "shell": True}
    command = typed if text_in(shell, typed) else with_arguments_inside(shell, typed) or in_shell(shell, typed)
    return {"command": command, "shell": False}


def _is_script(command: str) -> bool:
    return command.removeprefix("\ufeff").startswith("#!")
