"""The fuzzer finds faults that are planted in small parsers."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.fuzz import engine
from tests.fuzz.target import Target

pytestmark = pytest.mark.named


def parse_with_deep_fault(data: bytes) -> bool:
    """Only a search that keeps its progress combines five keywords, because this parser refuses every step."""
    words = data.decode(errors="ignore")
    if "alpha" not in words:
        return False
    if "bravo" not in words:
        return False
    if "charlie" not in words:
        return False
    if "delta" not in words:
        return False
    if "echo" not in words:
        return False
    raise KeyError


def parse_forever(data: bytes) -> bool:
    while data == b"seed":
        pass
    return True


def parse_with_much_memory(data: bytes) -> bool:
    return data != b"seed" or bool(b"x" * (engine._peak_memory_kib() + 2 * engine.GROWTH_KIB_MAX) * 1024)


@pytest.mark.parametrize(
    ("parse", "seconds", "error"),
    [
        (parse_with_deep_fault, 30, "KeyError"),  # as long as a real target gets
        (parse_forever, 0, "TooSlow: the input took more than 2 s of CPU time"),
        (parse_with_much_memory, 0, "AssertionError: the input needs too much memory"),
    ],
)
def test_a_planted_fault_is_reported(parse: Callable[[bytes], bool], seconds: int, error: str, tmp_path: Path) -> None:
    engine.fuzz(Target(parse, [b"seed"], []), [sys.modules[__name__]], seconds, tmp_path)
    [report] = tmp_path.glob("faults/*.txt")
    assert error in report.read_text()
