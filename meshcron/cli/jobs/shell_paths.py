"""Finds the paths in a shell command, without running it. The result is a guess, for use in warnings."""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Iterator

SUBSTITUTION = re.compile(r"\$\([^()]*\)|`[^`]*`")
REDIRECTIONS = frozenset({">", ">>", ">|", "&>", "&>>"})
DEVICE = re.compile(r"/dev/(?!shm/)")
SHELLS = frozenset({"sh", "bash", "dash"})


def data_paths(command: str, directory: str) -> list[str]:
    """The absolute paths that a command may write to if it starts in `directory`. Empty if its quotes are unbalanced.

    These are the targets of redirections, and the arguments that look like a path of this machine, except programs.
    """
    try:
        paths = dict.fromkeys(_paths(SUBSTITUTION.sub("*", command), directory))
    except ValueError:
        return []
    return [path for path in paths if not DEVICE.match(path)]


def _paths(command: str, directory: str) -> Iterator[str]:
    lexer = shlex.shlex(command, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    previous, in_shell = "", False
    for argument in lexer:
        path = os.path.normpath(os.path.join(directory, re.sub(r"^(~|\$HOME\b)", ".", argument)))  # noqa: PTH118
        if previous == "cd":
            directory = path
            yield path
        elif previous in REDIRECTIONS:
            yield path
        elif in_shell and re.fullmatch(r"-\w*c", previous):
            yield from _paths(argument, directory)
        elif _is_data(value := re.sub(r"^[\w-]+=", "", argument)):
            yield value
        previous, in_shell = argument, in_shell or argument.rpartition("/")[2] in SHELLS


def _is_data(argument: str) -> bool:
    """Its first directory must exist, which excludes patterns such as the `/^--/d` of sed."""
    top = re.match(r"/[^/]+", argument)
    return bool(top and os.path.isdir(top[0]) and not shutil.which(argument))  # noqa: PTH112 - never raises
