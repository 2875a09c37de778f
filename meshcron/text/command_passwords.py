"""Takes the passwords out of a command from Dkron or Ofelia."""

from __future__ import annotations

import itertools
import shlex
from collections.abc import Container
from contextlib import suppress

from meshcron.text.cron.crontab_shell import POSIX_SHELL
from meshcron.text.secret_variables import RESERVED, assigned, replace_assigned


def without_assigned(command: str, taken: Container[str], *, shell: bool) -> tuple[str, dict[str, str]]:
    """A command that reads the passwords which it assigned from new variables, and those variables.

    Their names are not in `taken`, and are not the assigned ones, which would reach every program of the command.
    Without `shell`, only the text of `sh -c TEXT` can read a variable.
    """
    moved: dict[str, str] = {}

    def reference(variable: str, value: str) -> str:
        names = (f"{variable.removeprefix(RESERVED)}_{number}" for number in itertools.count(1))
        name = next(name for name in names if name not in taken and moved.get(name, value) == value)
        moved[name] = value
        return f'"${name}"'

    if shell:
        return command if command.startswith("#!") else replace_assigned(command, reference), moved
    with suppress(ValueError):  # the agent refuses an unclosed quote
        match shlex.split(command):
            case [program, "-c", text, *rest] if POSIX_SHELL.fullmatch(program) and assigned(text):
                return shlex.join([program, "-c", replace_assigned(text, reference), *rest]), moved
    return command, moved
