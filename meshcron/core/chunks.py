"""Splits lists that are too large for one message or one log entry into chunks.

The runtime drops an oversized message, and would drop every retransmission too. So data that grows with user input or
process output is split by size here, before it becomes a message.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator

import msgspec

MESSAGE_ITEMS_BYTES = 480 * 1024
"""The maximum total size of the items in one message. It leaves room for other fields below the 512 KiB limit."""

ENTRY_ITEMS_BYTES = 200_000
"""The maximum total size of the intents, results or tags in one log entry, below the entry limit of 256 KiB.

One intent always fits: a user's extra environment has at most 16 KiB, twice that as JSON, and each member takes 8
bytes. There are at most about 2,600 members, because one Welcome message lists them all.
"""


_encoder = msgspec.json.Encoder()


def json_bytes(value: object) -> int:
    """Return the size of a value encoded as JSON. Log entries and messages use exactly the same encoding."""
    return len(_encoder.encode(value))


def chunked[Item](
    items: Iterable[Item], bytes_of: Callable[[Item], int], bytes_max: int, items_max: int = sys.maxsize
) -> Iterator[list[Item]]:
    """Split items into chunks of at most `bytes_max` bytes and `items_max` items.

    `bytes_of` returns an upper bound of an item's size. An oversized item gets a chunk of its own.
    """
    some: list[Item] = []
    size = 0
    for item in items:
        bytes_ = bytes_of(item)
        if some and (size + bytes_ > bytes_max or len(some) == items_max):
            yield some
            some, size = [], 0
        some.append(item)
        size += bytes_
    if some:
        yield some
