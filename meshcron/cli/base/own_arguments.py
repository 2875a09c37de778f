"""Removes a secret from the arguments of this process, which every user of the machine can read."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path

ARGUMENTS_FIELDS = slice(45, 47)
"""`arg_start` and `arg_end` among the fields of /proc/PID/stat that follow the program's name: see proc(5)."""


def hide(secret: str) -> None:
    """Overwrite a secret in what `ps` shows. Without Linux's /proc, nothing changes. `sys.argv` is a copy."""
    if sys.platform != "linux":
        return
    encoded = os.fsencode(secret)
    with suppress(OSError, ValueError), Path("/proc/self/mem").open("r+b", buffering=0) as memory:
        start, end = map(int, Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[ARGUMENTS_FIELDS])
        arguments = os.pread(memory.fileno(), end - start, start)
        os.pwrite(memory.fileno(), arguments.replace(encoded, b"*" * len(encoded)), start)
