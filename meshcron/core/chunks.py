"""Cuts what is too much for one message, or for one entry, into pieces that fit.

The shell drops a message that is too large, and a repetition would be dropped, too. So whatever grows with what people
write or processes print is cut here by its bytes, before it becomes a message.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

import msgspec

MESSAGE_ITEMS_BYTES = 480 * 1024
"""The most bytes of items in one message: under its 512 KiB, with room for the rest of it."""

Item = TypeVar("Item")

_encoder = msgspec.json.Encoder()


def json_bytes(value: object) -> int:
    """The size of a value in an entry, and to the byte also in a message: the codec escapes the same characters."""
    return len(_encoder.encode(value))


def pieces(
    items: Iterable[Item], bytes_of: Callable[[Item], int], bytes_max: int, items_max: int = sys.maxsize
) -> Iterator[list[Item]]:
    """The items in pieces of at most `bytes_max` bytes and `items_max` items. An item that is too large by itself is a
    piece of its own. `bytes_of`: an upper bound of the size of an item."""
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
