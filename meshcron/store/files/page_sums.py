"""A checksum for every page of the database file, in a file beside it. SQLite has none and reads a flipped bit as data.

Before each checkpoint the sums of the pages in the `-wal` are written down and synced. So at every moment a page of the
database has the sum in this file, or it also stands in the durable part of the `-wal`. SQLite reads such a page from
the `-wal`, which has its own checksums.
"""

from __future__ import annotations

import struct
import zlib
from array import array
from collections.abc import Container, Iterable, Iterator
from pathlib import Path

from meshcron.files import replace_whole
from meshcron.store.errors import damaged
from meshcron.store.files.wal import READ_BYTES, WalReach

_MAGIC = b"mcsums1\0"
_HEAD = struct.Struct(">8sII8sI")  # magic, page size, number of pages, and how far the `-wal` is in them: salts, frames
_CRC = struct.Struct(">I")  # of the head and the sums, between the two
_BODY = _HEAD.size + _CRC.size
_UNKNOWN = 0
"""The sum of a page that was never written. SQLite leaves a hole where a page was freed before a checkpoint."""


class PageSums:
    """The sums of one database, held in memory and written whole (4 bytes a page: 70 kB for a database of 70 MB)."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._sums = array("I")
        self.page_bytes = 0
        self.reach = WalReach()
        """How much of the `-wal` the sums include."""

    def open(self) -> None:
        """Read the file. Raises DamagedStore when it is missing or not whole."""
        try:
            data = self._path.read_bytes()
        except FileNotFoundError:
            raise damaged(self._path, "missing") from None
        head, crc, body = data[: _HEAD.size], data[_HEAD.size : _BODY], data[_BODY:]
        if len(crc) < _CRC.size or _CRC.unpack(crc)[0] != zlib.crc32(body, zlib.crc32(head)):
            raise damaged(self._path, "its own checksum does not match")
        magic, self.page_bytes, count, salts, frames = _HEAD.unpack(head)
        if magic != _MAGIC or not self.page_bytes or len(body) != 4 * count:
            raise damaged(self._path, "not a file of page sums")
        self.reach = WalReach(salts, frames) if frames else WalReach()
        self._sums = array("I", struct.unpack(f"<{count}I", body))

    def record(self, pages: Iterable[tuple[int, bytes]], reach: WalReach) -> None:
        """Note the sums of these pages, each with its number from 1. The sums then include the `-wal` up to `reach`."""
        self.reach = reach
        for number, image in pages:
            self.page_bytes = len(image)
            if number > len(self._sums):
                self._sums.extend([_UNKNOWN] * (number - len(self._sums)))
            self._sums[number - 1] = _sum(image)

    def save(self) -> None:
        """Write the file. The sums are durable when this returns. Raises OSError."""
        body = struct.pack(f"<{len(self._sums)}I", *self._sums)
        salts = self.reach.salts or bytes(8)
        head = _HEAD.pack(_MAGIC, self.page_bytes, len(self._sums), salts, self.reach.frames)
        replace_whole(self._path, head + _CRC.pack(zlib.crc32(body, zlib.crc32(head))) + body)

    def wrong_pages(self, database: Path, hidden: Container[int]) -> list[int]:
        """The pages of the database that do not match their sum, without those `hidden` by the `-wal`. Raises OSError.

        2 us a page: a database of 270 MB takes 0.15 s once it is in the page cache.
        """
        return [number for number in self._differing(database) if number not in hidden]

    def _differing(self, database: Path) -> Iterator[int]:
        number = 0
        for number, image in pages_of(database, self.page_bytes):
            expected = self._sums[number - 1] if number <= len(self._sums) else None
            if expected != _UNKNOWN and (len(image) != self.page_bytes or _sum(image) != expected):
                yield number
        yield from range(number + 1, len(self._sums) + 1)


def pages_of(database: Path, page_bytes: int) -> Iterator[tuple[int, bytes]]:
    """The pages of a database that nobody has open, each with its number from 1, for `record`. Raises OSError."""
    with database.open("rb", buffering=READ_BYTES) as file:
        yield from enumerate(iter(lambda: file.read(page_bytes), b""), start=1)


def _sum(image: bytes) -> int:
    return zlib.crc32(image) or 1  # 0 stands for "unknown"
