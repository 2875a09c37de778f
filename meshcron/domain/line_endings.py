"""Removes from a command what a Windows editor adds to a script: a byte order mark, and CR at the end of each line.

A shell takes both for part of a word, so `mv new backup.sql` would write to another file, and succeed. They are removed
at each start instead of when a job is saved, so that this also applies to the jobs that older releases have stored.
"""

from __future__ import annotations

import re
import shlex
from contextlib import suppress

_ADDED = re.compile("^\ufeff+|(?<!\r)\r++$", re.MULTILINE)
"""Of the last CRLF, `"$(cat FILE)"` leaves only the CR. `cat` of several files leaves their marks at line starts."""


def with_unix_lines(command: str) -> str:
    """Return a command as it would be with LF line endings and without a byte order mark.

    `add ... -- bash -c "$(cat FILE)"` stores several quoted arguments, so each of those counts as a text of its own.
    One that has nothing but such characters is meant literally, as for `tr -d`.
    """
    if "\r" not in command and "\ufeff" not in command:
        return command
    with suppress(ValueError):  # an unclosed quote, such as an apostrophe in a comment
        if shlex.join(arguments := shlex.split(command)) == command:
            return shlex.join(_ADDED.sub("", text) if text.strip("\ufeff\r\n") else text for text in arguments)
    return _ADDED.sub("", command)
