"""Runs a command in the shell that a crontab names with SHELL.

Such a job has that variable, the command `SHELL -c TEXT`, and no shell of its own.
"""

from __future__ import annotations

import re
import shlex

_QUOTED_ARGUMENT = re.compile(r"""(?>'[^']*'|"'"|[\w@%+=:,./-])++""")
"""One argument that is quoted so that it is the same with and without a shell."""


def in_shell(shell: str, text: str) -> str:
    """The command that runs a text in a shell."""
    return shlex.join([shell, "-c", text])


def text_in(shell: str, command: str) -> str:
    """Undo `in_shell`. Any other command gives ""."""
    call = f"{shlex.quote(shell)} -c "
    is_call = command.startswith(call) and _QUOTED_ARGUMENT.fullmatch(command, len(call))
    return shlex.split(command)[-1] if is_call else ""


def new_command(typed: str, stored: str, shell: str, *, uses_shell: bool) -> dict[str, object]:
    """The changes that give an imported job a typed command, which means what it means to `add`, but in `shell`.

    `stored` and `uses_shell` are the job's `command` and `shell`. `shell` is its variable SHELL.
    """
    has_chosen_sh = uses_shell and not _is_script(stored)
    if not shell or has_chosen_sh or not typed.strip():
        return {"command": typed}
    if _is_script(typed):
        return {"command": typed, "shell": True}
    return {"command": typed if text_in(shell, typed) else in_shell(shell, typed), "shell": False}


def _is_script(command: str) -> bool:
    return command.removeprefix("\ufeff").startswith("#!")
