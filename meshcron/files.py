"""File names and file helpers that the agent and the command line share.

A file is replaced atomically: a temporary file beside it is written, synced and renamed. Then the folder is synced.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import IO

AGENT_FILE = "agent.json"
"""Holds the address of the running agent."""

LOCAL_FILE = "local.token"
"""Holds the API token for programs on the agent's machine."""

SAVE_AS_UTF_8 = "save it as UTF-8"

PRIVATE_FILE_MODE = 0o600
PRIVATE_DIRECTORY_MODE = 0o700


class FileTooLarge(Exception):
    """A file exceeds its limit. The text says so, without the name of the file."""

    def __init__(self, most: int) -> None:
        super().__init__(f"is larger than {most >> 20} MiB" if most >> 20 else f"is larger than {most >> 10} KiB")


def read_at_most(stream: IO[bytes], most: int) -> bytes:
    """The rest of a stream, which may be endless. Raises FileTooLarge after `most` bytes, and OSError."""
    data = stream.read(most + 1)
    if len(data) > most:
        raise FileTooLarge(most)
    return data


def read_file(path: Path, most: int) -> bytes:
    """The content of a file, pipe or device. Raises FileTooLarge after `most` bytes, and OSError."""
    with path.open("rb") as stream:
        return read_at_most(stream, most)


def saved_text(data: bytes) -> str:
    """The text of a file or a body as an editor saved it: UTF-8, with or without the byte order mark that Windows puts
    first. Raises ValueError, whose text says what is wrong; the remedy is SAVE_AS_UTF_8."""
    if data.startswith((b"\xff\xfe", b"\xfe\xff")) or data[:2].count(0) == 1:  # UTF-16 without a BOM has 0 bytes
        raise ValueError("is saved as UTF-16")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise ValueError(f"is not UTF-8 at byte {error.start}") from None


def sync_directory(folder: Path) -> None:
    """Names created, renamed or removed in `folder` are on stable storage when this returns. Raises OSError."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def write_new(path: Path, data: bytes) -> None:
    """Write and sync a file of mode 0600, in place of any leftover of an earlier try. Raises OSError."""
    path.unlink(missing_ok=True)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, PRIVATE_FILE_MODE)
    try:
        view = memoryview(data)
        while view:
            view = view[os.write(descriptor, view) :]
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def replace_whole(path: Path, data: bytes, *, mode: int | None = None, owner: tuple[int, int] | None = None) -> None:
    """`path` holds `data` when this returns, and either its old or its new content after a crash. Raises OSError.

    The file gets `mode` instead of 0600, and the user and group of `owner`.
    """
    beside = path.with_name(path.name + ".new")
    try:
        write_new(beside, data)
        if owner is not None:
            os.chown(beside, *owner)
        if mode is not None:
            beside.chmod(mode)
        beside.replace(path)
    except OSError:
        with suppress(OSError):
            beside.unlink()
        raise
    sync_directory(path.parent)
