"""What the fuzzer needs to know about a parser."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from typing import NamedTuple

NOW_US = 1_799_000_000_000_000
"""2027-01-03T18:13:20Z, the current time of all targets."""


class Target(NamedTuple):
    check: Callable[[bytes], bool]
    """Passes an input to the product, and returns whether it was accepted. Any exception is a fault."""
    seeds: list[bytes]
    """Inputs that the product accepts."""
    modules: list[str]
    """The modules below `meshcron` whose coverage guides the fuzzer."""
    is_json: bool = False
    """Whether most mutations should keep the input valid JSON."""


def text_seeds(texts: Iterable[str]) -> list[bytes]:
    return [text.encode() for text in texts]


def json_seeds(values: Iterable[object]) -> list[bytes]:
    return [json.dumps(value).encode() for value in values]


def text_of(data: bytes) -> str:
    """An input as the text of a file or a request, which is always valid UTF-8."""
    return data.decode(errors="ignore")


def argument_of(data: bytes) -> str:
    """An input as an argument of a command. Python turns its invalid bytes into lone surrogates."""
    return data.decode(errors="surrogateescape")


def chunks_of(data: bytes, size: int) -> list[bytes]:
    return [data[start : start + size] for start in range(0, len(data), size)]
