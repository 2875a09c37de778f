"""The file `hard_state`: start number, term, vote, and how far the database had come.

It has two slots, each with a CRC and its own block, so an interrupted write spoils only one. It is written after the
database. So a database that holds less was rolled back or damaged. A file that says less than the database is normal
after a crash.
"""

from __future__ import annotations

import errno
import os
import struct
import zlib
from pathlib import Path

import msgspec
from msgspec import Struct

from meshcron.errors import StartRefused
from meshcron.files import replace_whole
from meshcron.store.errors import damaged

FORMAT = 1
"""The format of the payload. A file of a newer format is refused."""

SLOT_BYTES = 4096
"""The size of a slot: a block of the file system, so that the slots never share a sector."""

SLOTS = 2
_MAGIC = b"mcstate\0"
_HEAD = struct.Struct(">8sQII")  # magic, sequence, CRC of the payload, its length


class HardState(Struct, frozen=True, kw_only=True):
    """The content of the file. Start number and term only rise. `last_index` falls before a follower's log is cut."""

    format: int = FORMAT
    start: int = 0
    """How often this agent has started; 0 = never."""
    term: int = 0
    voted_for: str = ""
    last_index: int = 0
    """The log reached at least this index."""
    wal_salts: str = ""
    """The generation of the `-wal`: its salts in hex; "" = it held nothing."""
    wal_frames: int = 0
    """That generation held at least this many committed frames."""
    settled: bool = False
    """The agent was stopped, not killed, and the database file also holds everything from the `-wal`."""


class HardStateFile:
    """The file, open between `open` and `close`. `state` is its content."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._descriptor = -1
        self._sequence = 0
        self.state = HardState()

    def create(self, state: HardState | None = None) -> None:
        """Make the file or replace it, and open it. Raises OSError."""
        replace_whole(self._path, _slot(1, state or HardState()) + _slot(2, state or HardState()))
        self.open()

    def open(self) -> None:
        """Read the newer whole slot. Raises DamagedStore when neither is whole, StartRefused for a newer format."""
        self.close()
        try:
            # O_DSYNC: the write itself is the fsync, one turn without the interpreter lock instead of two.
            self._descriptor = os.open(self._path, os.O_RDWR | os.O_DSYNC)
        except FileNotFoundError:
            raise damaged(self._path, "missing, though the agent has started before") from None
        data = os.pread(self._descriptor, SLOTS * SLOT_BYTES, 0)
        whole = [found for n in range(SLOTS) if (found := _read_slot(data[n * SLOT_BYTES : (n + 1) * SLOT_BYTES]))]
        if not whole:
            self.close()
            raise damaged(self._path, "both of its copies are damaged")
        self._sequence, payload = max(whole)
        self.state = self._decode(payload)

    def write(self, state: HardState) -> None:
        """Write `state`, which is durable when this returns. After a crash the file holds `state` or the one before.

        Raises OSError. Then nobody knows what the file holds, and the agent must exit.
        """
        sequence = self._sequence + 1
        if os.pwrite(self._descriptor, _slot(sequence, state), sequence % SLOTS * SLOT_BYTES) != SLOT_BYTES:
            raise OSError(errno.EIO, f"{self._path}: a slot was written in part")
        self._sequence = sequence
        self.state = state

    def write_both(self, state: HardState) -> None:
        """Write `state` into both slots. The start number needs this, because no other file has it."""
        for _ in range(SLOTS):
            self.write(state)

    def close(self) -> None:
        """Let go of the file. May be called twice."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1

    def _decode(self, payload: bytes) -> HardState:
        try:
            form = msgspec.json.decode(payload, type=_Format).format
            if form > FORMAT:
                self.close()
                raise StartRefused(f"{self._path}: format {form} was written by a newer meshcron. Nothing was changed.")
            return msgspec.json.decode(payload, type=HardState)
        except msgspec.DecodeError as error:
            self.close()
            raise damaged(self._path, error) from None


class _Format(Struct):
    """The part of a payload that every version can read."""

    format: int


def _slot(sequence: int, state: HardState) -> bytes:
    payload = msgspec.json.encode(state)
    head = _HEAD.pack(_MAGIC, sequence, _crc(sequence, payload), len(payload))
    return (head + payload).ljust(SLOT_BYTES, b"\0")


def _read_slot(data: bytes) -> tuple[int, bytes] | None:
    """Sequence and payload of a slot; None when it is incomplete or damaged."""
    if len(data) < SLOT_BYTES:
        return None
    magic, sequence, crc, length = _HEAD.unpack_from(data)
    payload = data[_HEAD.size : _HEAD.size + length]
    if magic != _MAGIC or len(payload) != length or crc != _crc(sequence, payload):
        return None
    return sequence, payload


def _crc(sequence: int, payload: bytes) -> int:
    return zlib.crc32(payload, zlib.crc32(sequence.to_bytes(8, "big")))
