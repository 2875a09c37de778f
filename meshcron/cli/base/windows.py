"""Adapts the arguments and the output of a command to Windows. Other systems never import this module."""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Sequence

from meshcron.cli.base.failures import USAGE, Failure


def write_utf_8() -> None:
    """Use UTF-8 for files and pipes, unless PYTHONIOENCODING names another encoding.

    The default is a legacy code page. It lacks most characters, and a job's output between our lines is UTF-8 anyway.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not os.environ.get("PYTHONIOENCODING"):
            stream.reconfigure(encoding="utf-8")


def refuse_single_quotes(args: Sequence[str]) -> None:
    """Raise Failure for `'@every 5m'` in cmd.exe, which keeps single quotes, and splits the text between them.

    The manual and our hints use single quotes. A command in them would be stored, and fail only when it runs.
    """
    for start, first in enumerate(args):
        if not first.startswith("'") or first.count("'") != 1:
            continue
        for end, last in enumerate(args[start + 1 :], start + 1):
            if last.endswith("'"):
                text = " ".join(args[start : end + 1])[1:-1]
                raise Failure(f'cmd.exe does not treat single quotes as quotes. Try: "{text}"', USAGE)
