"""Adapts the arguments, variables and output of a command to Windows. Other systems never import this module."""

from __future__ import annotations

import io
import os
import re
import sys
from collections.abc import Sequence

import colorama

from meshcron.cli.base.failures import USAGE, Failure


def prepare() -> None:
    """Adapt the streams and the variables of this process, before a command runs."""
    _write_utf_8()
    # Unlike just_fix_windows_console, this keeps the streams' attributes, also on a legacy console and for `>NUL`.
    colorama.init(strip=False)
    _unquote_variables()


def _write_utf_8() -> None:
    """Use UTF-8 for files and pipes, unless PYTHONIOENCODING names another encoding.

    PYTHONUTF8=0 selects a legacy code page, which lacks most characters. A job's output is UTF-8 anyway.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not os.environ.get("PYTHONIOENCODING"):
            stream.reconfigure(encoding="utf-8")


def _unquote_variables() -> None:
    """cmd.exe keeps the quotes of `set MESHCRON_TOKEN="..."`. No URL, token or path begins or ends with one."""
    for name in ("MESHCRON_URL", "MESHCRON_TOKEN", "MESHCRON_CA_FILE"):
        if name in os.environ:
            os.environ[name] = os.environ[name].strip("\"' ")


def refuse_single_quotes(args: Sequence[str]) -> None:
    """Raise Failure for `'@every 5m'` in cmd.exe, which keeps single quotes, and splits the text between them.

    The manual and our hints use single quotes. A command in them would be stored, and fail only when it runs.
    """
    for start, first in enumerate(args):
        if re.fullmatch(r"'@\w+'", first):
            raise _needs_double_quotes(first)
        if first.startswith("'") and first.count("'") == 1:
            for end, last in enumerate(args[start + 1 :], start + 1):
                if last.endswith("'"):
                    raise _needs_double_quotes(" ".join(args[start : end + 1]))


def _needs_double_quotes(quoted: str) -> Failure:
    return Failure(f'cmd.exe does not treat single quotes as quotes. Try: "{quoted[1:-1]}"', USAGE)
