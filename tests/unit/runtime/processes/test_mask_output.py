"""The values of secrets do not reach an output, however they are written."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshcron.runtime.processes.mask_output import Masker, begun

VALUES = [b"hunter2", b"hunter2-long", b"abab"]


def masked(pieces: list[bytes], values: list[bytes] = VALUES) -> bytes:
    masker = Masker(values)
    return b"".join(masker.masked(piece) for piece in pieces) + masker.end()


@pytest.mark.parametrize(
    ("written", "shown"),
    [
        (b"", b""),
        (b"password=hunter2\n", b"password=***\n"),
        (b"hunter2-longhunter2hunter", b"******hunter"),
        (b"aababab\xff\0", b"a***ab\xff\0"),
        (b"hunter", b"hunter"),
    ],
)
def test_in_one_piece_and_byte_by_byte(written: bytes, shown: bytes) -> None:
    """It makes no difference in which pieces a program writes."""
    assert masked([written]) == shown
    assert masked([written[at : at + 1] for at in range(len(written))]) == shown


@given(st.lists(st.text("abhunter2-log", max_size=12).map(str.encode), max_size=12))
def test_no_value_passes(pieces: list[bytes]) -> None:
    """Whatever a program writes, in whichever pieces."""
    assert not any(value in masked(pieces) for value in VALUES)


def test_only_the_beginning_of_a_value_is_held_back() -> None:
    """All else is shown at once."""
    masker = Masker(VALUES)
    assert masker.masked(b"Password: ") == b"Password: "
    assert masker.masked(b"it is hun") == b"it is "
    assert masker.masked(b"ting") == b"hunting"
    assert begun(b"x" * 100 + b"k" * 5, [b"k" * 20_000]) == 5
