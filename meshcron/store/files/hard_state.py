"""The file `hard_state`, a small record outside the database that reveals whether the database has lost data.

It contains the number of times the agent has started, the Raft term and vote, and how far the database has been
written. The file is written after the database. So a database that is behind this file was rolled back or damaged,
while a database that is ahead is normal after a crash.

The file has two slots that are written in turn. Each has a CRC and its own disk block, so an interrupted write corrupts
only one.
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
"""The format version of the payload. A newer version is rejected."""

SLOT_BYTES = 4096
"""The size of a slot: one file system block, so that the slots never share a sector."""

SLOTS = 2
_MAGIC = b"mcstate\0"
_HEAD = struct.Struct(">8sQII")  # magic, sequence, CRC of the payload, its length


class HardState(Struct, frozen=True, kw_only=True):
    """The content of `hard_state`.

    `start` and `term` never decrease. `last_index` is lowered before a follower truncates its log.
    """

    format: int = FORMAT
    start: int = 0
    """How many times this agent has started."""
    term: int = 0
    voted_for: str = ""
    last_index: int = 0
    """A lower bound of the last index in the Raft log."""
    wal_salts: str = ""
    """The salts of the WAL in hex, which identify its generation. Empty if the WAL was empty."""
    wal_frames: int = 0
    """A lower bound of the number of committed frames in that WAL generation."""
    settled: bool = False
    """True if the agent shut down cleanly and checkpointed the whole WAL into the database file."""


class HardStateFile:
    """Reads and writes the `hard_state` file, between `open` and `close`. `state` is its current content."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._descriptor = -1
        self._sequence = 0
        self.state = HardState()

    def create(self, state: HardState | None = None) -> None:
        """Create or replace the file, and open it. Raises OSError."""
        replace_whole(self._path, _slot(1, state or HardState()) + _slot(2, state or HardState()))
        self.open()

    def open(self) -> None:
        """Read the newest intact slot.

        Raises DamagedStore if neither is intact, and StartRefused for a newer format.
        """
        self.close()
        try:
            # O_DSYNC makes the write itself durable, so the GIL is released once instead of twice.
            self._descriptor = os.open(self._path, os.O_RDWR | os.O_DSYNC)
        except FileNotFoundError:
            raise damaged(self._path, "missing, although the agent has started before") from None
        data = os.pread(self._descriptor, SLOTS * SLOT_BYTES, 0)
        whole = [found for n in range(SLOTS) if (found := _read_slot(data[n * SLOT_BYTES : (n + 1) * SLOT_BYTES]))]
        if not whole:
            self.close()
            raise damaged(self._path, "both of its copies are damaged")
        self._sequence, payload = max(whole)
        self.state = self._decode(payload)

    def write(self, state: HardState) -> None:
        """Write `state` durably. After a crash the file contains either `state` or the previous state.

        Raises OSError. The content of the file is then unknown, and the agent must exit.
        """
        sequence = self._sequence + 1
        if os.pwrite(self._descriptor, _slot(sequence, state), sequence % SLOTS * SLOT_BYTES) != SLOT_BYTES:
            raise OSError(errno.EIO, f"{self._path}: a slot was only partially written")
        self._sequence = sequence
        self.state = state

    def write_both(self, state: HardState) -> None:
        """Write `state` into both slots, so that it survives damage to either one.

        This is needed when the count of starts changes, because no other file stores that count.
        """
        for _ in range(SLOTS):
            self.write(state)

    def close(self) -> None:
        """Close the file. Idempotent."""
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
    """The `format` field of a slot's payload. It is decoded first, to recognize a file that a newer version wrote."""

    format: int


def _slot(sequence: int, state: HardState) -> bytes:
    payload = msgspec.json.encode(state)
    head = _HEAD.pack(_MAGIC, sequence, _crc(sequence, payload), len(payload))
    return (head + payload).ljust(SLOT_BYTES, b"\0")


def _read_slot(data: bytes) -> tuple[int, bytes] | None:
    """Return the sequence number and payload of a slot, or None if it is incomplete or damaged."""
    if len(data) < SLOT_BYTES:
        return None
    magic, sequence, crc, length = _HEAD.unpack_from(data)
    payload = data[_HEAD.size : _HEAD.size + length]
    if magic != _MAGIC or len(payload) != length or crc != _crc(sequence, payload):
        return None
    return sequence, payload


def _crc(sequence: int, payload: bytes) -> int:
    return zlib.crc32(payload, zlib.crc32(sequence.to_bytes(8, "big")))
