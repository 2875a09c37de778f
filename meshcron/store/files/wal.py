"""Parses SQLite's write-ahead log (WAL), to check it at startup and to find the last commit while the agent runs.

The WAL is a sequence of frames, each with one database page. SQLite stops reading at the first bad frame, so one
flipped bit silently drops every later commit. That is why `scan` reads the file before SQLite does.

Each commit is on disk before the next one begins. So a bad frame in the last transaction is only a write that a crash
interrupted. A bad frame in an earlier transaction is damage.

Formats: https://www.sqlite.org/fileformat2.html#walformat, https://www.sqlite.org/walformat.html.
"""

from __future__ import annotations

import mmap
import os
import struct
from collections.abc import Iterable, Iterator
from itertools import chain, islice, takewhile
from pathlib import Path
from typing import BinaryIO

from msgspec import Struct

WAL_HEADER_BYTES = 32
FRAME_HEADER_BYTES = 24
PAGE_BYTES_MIN = 512
"""The smallest page size that SQLite supports."""
READ_BYTES = 1 << 20
"""The buffer size for reading files."""

_MAGIC = 0x377F0682  # the lowest bit selects the byte order of the checksums
_VERSION = 3007000
_HEADER = struct.Struct(">IIII8sII")  # magic, version, page size, checkpoint number, salts, checksum
_FRAME = struct.Struct(">II8sII")  # page number, pages of the database after a commit (else 0), salts, checksum
_CHECKSUM = struct.Struct(">II")
_SUMMED = slice(0, 8)  # the part of a frame's header that its checksum covers
_SALTS = slice(8, 16)  # of a frame
_WORD_MASK = 0xFFFFFFFF
_INDEX = struct.Struct("=I8xBxHI12x8s8x")  # of the `-shm`, twice: version, initialised, page size, frames, salts


class WalScan(Struct, frozen=True, kw_only=True):
    """The result of scanning a WAL file. Its durable part ends with the last complete commit."""

    salts: bytes = b""
    """The salts, which identify the WAL's generation: SQLite changes them at each restart. Empty for an empty WAL."""
    frames: int = 0
    """The number of durable frames."""
    size: int = 0
    """The size of the durable part in bytes, including the header."""
    pages: frozenset[int] = frozenset()
    """The numbers of the database pages in the durable frames."""
    damage: str = ""
    """A description of the damage if durable frames are lost, otherwise empty."""


def scan(path: Path) -> WalScan:
    """Verify a WAL file without modifying it, and return its durable content. Raises OSError."""
    try:
        with path.open("rb", buffering=READ_BYTES) as file:
            head = file.read(WAL_HEADER_BYTES)
            if len(head) < WAL_HEADER_BYTES:
                return WalScan()  # a crash during creation: the header is durable before the first frame
            header = WalHeader.read(head)
            if header is not None:
                return _scan_frames(file, header)
            return WalScan(damage="its header is damaged") if any(head) or _holds_anything(file) else WalScan()
    except FileNotFoundError:
        return WalScan()


class WalHeader(Struct, frozen=True):
    """The 32-byte header of a WAL file."""

    page_bytes: int
    salts: bytes
    order: str
    """The byte order of the checksums' words: "<" or ">"."""
    checksum: tuple[int, int]

    @staticmethod
    def read(head: bytes) -> WalHeader | None:
        """Parse a header. Returns None if it is incomplete or invalid."""
        if len(head) < WAL_HEADER_BYTES:
            return None
        magic, version, page_bytes, _, salts, first, second = _HEADER.unpack_from(head)
        if magic & ~1 != _MAGIC or version != _VERSION or page_bytes < PAGE_BYTES_MIN or page_bytes & (page_bytes - 1):
            return None
        order = ">" if magic & 1 else "<"
        checksum = _checksum(struct.unpack_from(f"{order}6I", head), (0, 0))
        return WalHeader(page_bytes, salts, order, checksum) if checksum == (first, second) else None

    @property
    def frame_bytes(self) -> int:
        """The size of a frame: its header and its page."""
        return FRAME_HEADER_BYTES + self.page_bytes

    def frames(self, file: BinaryIO) -> Iterator[bytes]:
        """Yield the complete frames from the file's current position. Raises OSError."""
        while len(frame := file.read(self.frame_bytes)) == self.frame_bytes:
            yield frame

    def frame_checksum(self, frame: bytes, before: tuple[int, int]) -> tuple[int, int]:
        """Compute the expected checksum of a frame, given the checksum of the previous frame."""
        summed = frame[_SUMMED] + frame[FRAME_HEADER_BYTES:]
        return _checksum(struct.unpack(f"{self.order}{len(summed) // 4}I", summed), before)


def images(path: Path, frames: int) -> Iterator[tuple[int, bytes]]:
    """Yield (page number, content) for the first `frames` frames of a WAL, which must be committed.

    A later frame supersedes an earlier one for the same page. Raises OSError, and ValueError if the file is shorter.
    """
    if not frames:
        return
    with path.open("rb", buffering=READ_BYTES) as file:
        header = WalHeader.read(file.read(WAL_HEADER_BYTES))
        found = 0
        for frame in islice(header.frames(file), frames) if header else ():
            yield _FRAME.unpack_from(frame)[0], frame[FRAME_HEADER_BYTES:]
            found += 1
    if found != frames:
        raise ValueError(f"{path}: has fewer than {frames} frames")


def copy_repaired(path: Path, target: Path) -> None:
    """Copy a WAL with recomputed checksums, so that SQLite also reads the frames after a bad one.

    Use the copy only to estimate how much was lost: the bad frame is still corrupt. Raises OSError.
    """
    with path.open("rb") as file, target.open("wb") as copy:
        head = file.read(WAL_HEADER_BYTES)
        header = WalHeader.read(head)
        if header is None:
            return
        copy.write(head)
        checksum = header.checksum
        for frame in takewhile(lambda frame: frame[_SALTS] == header.salts, header.frames(file)):
            checksum = header.frame_checksum(frame, checksum)
            copy.write(frame[: _SALTS.stop] + _CHECKSUM.pack(*checksum) + frame[FRAME_HEADER_BYTES:])


def _scan_frames(file: BinaryIO, header: WalHeader) -> WalScan:
    durable = 0
    pages: set[int] = set()
    fresh: set[int] = set()
    checksum = header.checksum
    damage = ""
    for number, frame in enumerate(header.frames(file)):
        page, commit, salts, first, second = _FRAME.unpack_from(frame)
        checksum = header.frame_checksum(frame, checksum) if page and salts == header.salts else (-1, -1)
        if checksum != (first, second):
            damage = _later_transaction(chain([frame], header.frames(file)), header, number)
            break
        fresh.add(page)
        if commit:
            durable = number + 1
            pages |= fresh
            fresh.clear()
    size = WAL_HEADER_BYTES + durable * header.frame_bytes
    return WalScan(salts=header.salts, frames=durable, size=size, pages=frozenset(pages), damage=damage)


def _later_transaction(rest: Iterable[bytes], header: WalHeader, bad: int) -> str:
    """Return a description of the damage if another transaction follows the one with the bad frame, otherwise "".

    Frames left from before the WAL was last restarted have other salts, and are ignored. Frames left by a rolled-back
    transaction do not count either, because they contain no commit.
    """
    ends = False
    for number, frame in enumerate(rest, start=bad + 1):
        if frame[_SALTS] != header.salts:
            continue
        if ends:
            return f"frame {bad + 1} is bad, and frame {number} belongs to a later transaction"
        ends = _FRAME.unpack_from(frame)[1] != 0
    return ""


def _holds_anything(file: BinaryIO) -> bool:
    return any(part.strip(b"\0") for part in iter(lambda: file.read(READ_BYTES), b""))


def _checksum(words: tuple[int, ...], before: tuple[int, int]) -> tuple[int, int]:
    """Compute SQLite's WAL checksum over an even number of 32-bit words, continuing from `before`."""
    first, second = before
    remaining_words = iter(words)
    for first_word, second_word in zip(remaining_words, remaining_words, strict=True):
        first = (first + first_word + second) & _WORD_MASK
        second = (second + second_word + first) & _WORD_MASK
    return first, second


class WalPosition(Struct, frozen=True):
    """The position of the last commit in the WAL.

    `salts` is a value in the WAL header that SQLite changes whenever it restarts the file. `frames` counts the frames
    committed since then. An empty WAL has no salts and 0 frames.
    """

    salts: bytes = b""
    frames: int = 0


class WalIndex:
    """Reads the position of the last commit from SQLite's WAL index (the `-shm` file).

    The writer thread does this after each commit, so the file is memory-mapped. A system call would release the GIL,
    and getting it back from a busy event loop takes up to 0.5 ms.

    Call `close` only after every database connection is closed: closing any descriptor of the file drops SQLite's locks
    on it.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._descriptor = -1
        self._map: mmap.mmap | None = None

    def open(self) -> None:
        """Map the index. A connection must have read the database before. Raises OSError, ValueError."""
        self._descriptor = os.open(self._path, os.O_RDONLY)
        self._map = mmap.mmap(self._descriptor, 2 * _INDEX.size, access=mmap.ACCESS_READ)

    def reach(self) -> WalPosition:
        """Return the current commit position of the WAL.

        Only the writer thread may call this. Raises ValueError if the index has an unknown format.
        """
        if self._map is None:
            raise ValueError("the index is not open")
        version, initialised, _, frames, salts = _INDEX.unpack_from(self._map)
        copies_agree = self._map[: _INDEX.size] == self._map[_INDEX.size : 2 * _INDEX.size]
        if version != _VERSION or not initialised or not copies_agree:
            raise ValueError(f"{self._path}: not a WAL index of version {_VERSION}")
        return WalPosition(salts, frames) if frames else WalPosition()

    def close(self) -> None:
        """Unmap and close the file. Idempotent."""
        if self._map is not None:
            self._map.close()
            self._map = None
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
