"""Adds the replay command to every failure of a seed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def replayed(seed: int, command: str) -> Iterator[None]:
    """Raise any exception of the block as an AssertionError that names the seed and the `command` that replays it."""
    try:
        yield
    except Exception as failure:
        raise AssertionError(f"seed {seed}: {type(failure).__name__}: {failure}\nreplay: {command}") from failure
