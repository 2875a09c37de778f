"""Packs a message of several frames into chunks, each of which travels as a ZeroMQ message of one frame.

libzmq 4.3.5 aborts the process if a DEALER loses its connection while a message of several frames is half read. So the
messages that a fallback sends to a DEALER are packed.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import MsgspecError, Struct, msgpack

from meshcron.net.codec import Malformed, refuse_size

MARKER = b"\0"
"""The first byte of a chunk. Any other message begins with JSON."""

CHUNK_BYTES = 32 * 1024
"""A chunk ends with the frame that fills it to this size.

libzmq closes a connection on which no complete frame arrives for 2.5 s after a ping, and a whole Append takes longer on
a slow link. With smaller chunks, the Appends in flight would not fit into the queue.
"""


class _Chunk(Struct, array_like=True):
    offset: int
    """The number of frames in the earlier chunks of the message."""
    is_last: bool
    frames: list[bytes]


_chunks = msgpack.Decoder(_Chunk)


def pack(frames: Sequence[bytes]) -> list[bytes]:
    """Return the chunks of a message. A message of one frame stays as it is."""
    if len(frames) == 1:
        return [frames[0]]
    chunks = []
    offset = size = 0
    for end, frame in enumerate(frames, 1):
        size += len(frame)
        is_last = end == len(frames)
        if is_last or size >= CHUNK_BYTES:
            chunks.append(MARKER + msgpack.encode(_Chunk(offset, is_last, list(frames[offset:end]))))
            offset, size = end, 0
    return chunks


class Unpacker:
    """Reassembles the messages of one peer. An unfinished message is dropped when the next packed one begins."""

    def __init__(self) -> None:
        self._unfinished: list[bytes] = []

    def take(self, received: list[bytes]) -> list[bytes] | None:
        """Return the frames of a complete message, packed or not; None if chunks are missing. Raises Malformed."""
        if len(received) > 1 or not received[0].startswith(MARKER):
            return received
        frames, self._unfinished = self._unfinished, []
        try:
            chunk = _chunks.decode(received[0].removeprefix(MARKER))
        except MsgspecError, RecursionError:
            raise Malformed("invalid chunk") from None
        if chunk.offset == 0:
            frames = []
        elif chunk.offset != len(frames):
            return None
        frames += chunk.frames
        refuse_size(frames)
        if chunk.is_last:
            return frames
        self._unfinished = frames
        return None
