"""SQLite's `-wal` file: what it durably holds after a stop, and how far it reaches while an agent writes.

SQLite stops at the first bad frame: one flipped bit drops every commit after it, and nothing reports it. So `scan`
reads the file before SQLite does. Each commit is on the disk before the next one begins. So a bad frame with a later
transaction behind it is damage. A bad frame in the last transaction is a write that a crash interrupted.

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
"""The smallest page SQLite knows."""
READ_BYTES = 1 << 20
"""How much of a file is read at a time."""

_MAGIC = 0x377F0682  # the lowest bit says in which byte order the checksums read their words
_VERSION = 3007000
_HEADER = struct.Struct(">IIII8sII")  # magic, version, page size, checkpoint number, salts, checksum
_FRAME = struct.Struct(">II8sII")  # page number, pages of the database after a commit (else 0), salts, checksum
_CHECKSUM = struct.Struct(">II")
_SUMMED = slice(0, 8)  # the part of a frame's header that its checksum covers
_SALTS = slice(8, 16)  # of a frame
_WORD_MASK = 0xFFFFFFFF
_INDEX = struct.Struct("=I8xBxHI12x8s8x")  # of the `-shm`, twice: version, initialised, page size, frames, salts


class WalScan(Struct, frozen=True, kw_only=True):
    """What a scan found. The durable part of the file ends with a commit."""

    salts: bytes = b""
    """The generation: SQLite changes it whenever it begins the file anew. Empty = the file holds nothing."""
    frames: int = 0
    """How many frames are durable."""
    size: int = 0
    """How many bytes of the file they take, with its header."""
    pages: frozenset[int] = frozenset()
    """The numbers of the pages in these frames."""
    damage: str = ""
    """Why durable frames are missing; empty = none is."""


def scan(path: Path) -> WalScan:
    """Read the whole file and change nothing. Raises OSError."""
    try:
        with path.open("rb", buffering=READ_BYTES) as file:
            head = file.read(WAL_HEADER_BYTES)
            if len(head) < WAL_HEADER_BYTES:
                return WalScan()  # a crash while SQLite made it: the header is durable before the first frame
            header = WalHeader.read(head)
            if header is not None:
                return _scan_frames(file, header)
            return WalScan(damage="its header is damaged") if any(head) or _holds_anything(file) else WalScan()
    except FileNotFoundError:
        return WalScan()


class WalHeader(Struct, frozen=True):
    """The first 32 bytes, which say how to read the rest."""

    page_bytes: int
    salts: bytes
    order: str
    """The byte order of the checksums' words: "<" or ">"."""
    checksum: tuple[int, int]

    @staticmethod
    def read(head: bytes) -> WalHeader | None:
        """The header, or None where these bytes are not a whole one."""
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
        """The complete frames from the place where the file is read. Raises OSError."""
        while len(frame := file.read(self.frame_bytes)) == self.frame_bytes:
            yield frame

    def frame_checksum(self, frame: bytes, before: tuple[int, int]) -> tuple[int, int]:
        """The checksum a frame must carry when `before` is the checksum of the frame in front of it."""
        summed = frame[_SUMMED] + frame[FRAME_HEADER_BYTES:]
        return _checksum(struct.unpack(f"{self.order}{len(summed) // 4}I", summed), before)


def images(path: Path, frames: int) -> Iterator[tuple[int, bytes]]:
    """Page number and page of each of the first `frames` frames, which the caller knows to be committed.

    The last frame of a page counts. Raises OSError, and ValueError when the file is shorter.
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
        raise ValueError(f"{path}: does not hold {frames} frames")


def copy_repaired(path: Path, target: Path) -> None:
    """Write a copy with corrected checksums, so that SQLite also reads the frames behind a bad one.

    It only shows how much there was: the bad frame stays bad. Raises OSError.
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
    """Say what is damaged when a later transaction of this generation follows that of the bad frame.

    A transaction that was rolled back leaves frames of this generation too, but no commit.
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
    """SQLite's running sum over an even number of words, continued from `before`."""
    first, second = before
    each = iter(words)
    for one, other in zip(each, each, strict=True):
        first = (first + one + second) & _WORD_MASK
        second = (second + other + first) & _WORD_MASK
    return first, second


class WalReach(Struct, frozen=True):
    """How far the `-wal` is committed. Neither salts nor frames: it holds nothing."""

    salts: bytes = b""
    frames: int = 0


class WalIndex:
    """SQLite's index of the `-wal`, the `-shm` file, which the writer reads after each commit.

    The file is mapped, because a system call lets go of the interpreter lock, and a busy loop returns it up to half a
    millisecond later. Call `close` only after every connection to the database is closed: closing any descriptor of
    the file drops SQLite's locks on it.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._descriptor = -1
        self._map: mmap.mmap | None = None

    def open(self) -> None:
        """Map the index. A connection must have read the database before. Raises OSError, ValueError."""
        self._descriptor = os.open(self._path, os.O_RDONLY)
        self._map = mmap.mmap(self._descriptor, 2 * _INDEX.size, access=mmap.ACCESS_READ)

    def reach(self) -> WalReach:
        """What is committed at this moment. Only the thread that commits may ask. Raises ValueError when the index has
        another format."""
        if self._map is None:
            raise ValueError("the index is not open")
        version, initialised, _, frames, salts = _INDEX.unpack_from(self._map)
        copies_agree = self._map[: _INDEX.size] == self._map[_INDEX.size : 2 * _INDEX.size]
        if version != _VERSION or not initialised or not copies_agree:
            raise ValueError(f"{self._path}: not a WAL index of version {_VERSION}")
        return WalReach(salts, frames) if frames else WalReach()

    def close(self) -> None:
        """Let go of the file. May be called twice."""
        if self._map is not None:
            self._map.close()
            self._map = None
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
