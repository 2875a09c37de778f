"""Recognizes the chunks of an output that stand for missing bytes, and words the message about them."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from meshcron.cli.base.failures import Failure
from meshcron.formats.missing_output import MISSING_LINE, NOT_KEPT, UNREACHABLE

REMEDIES = {
    NOT_KEPT: "were not kept (see the settings output_max and output_total_max)",
    UNREACHABLE: "are on an unreachable machine (try again when it is back)",
}


class IncompleteOutput(Failure):
    """An output was read to its end, but bytes were missing."""


class Chunk(NamedTuple):
    """A chunk of output, and the offset of the next one."""

    content: bytes
    next_offset: int
    missing: Counter[str]
    """How many bytes the chunk skips, by cause."""


def chunk_of(content: bytes, offset: int, next_offset: int, tail_of: int) -> Chunk:
    """Describe a response to a request for `offset`. `tail_of` is the size of an output that has only its end, or 0.

    The offsets tell the agent's line about missing bytes from the same text in what a job has printed.
    """
    line = MISSING_LINE.match(content)
    if line and (tail_of or next_offset - offset != len(content)):
        return Chunk(content, next_offset, Counter({line[2].decode(): int(line[1])}))
    return Chunk(content, next_offset, +Counter({NOT_KEPT: tail_of - next_offset}))


def incomplete(missing: Counter[str]) -> str:
    """The message for an output that lacks these bytes."""
    return "the output is incomplete: " + "; ".join(f"{size:,} bytes {REMEDIES[why]}" for why, size in missing.items())
