"""The diff of a job's fields."""

from __future__ import annotations

import pytest

from meshcron.text.differences import COMPARED_LINES_MAX, differences

LONG = "".join(f"{number}\n" for number in range(2 * COMPARED_LINES_MAX))


def lines(old, new, *, bounded):
    (found,) = differences({"command": (old, new)}, bounded=bounded)
    return found.lines


@pytest.mark.parametrize("bounded", [False, True])
@pytest.mark.parametrize(
    ("new", "expected"),
    [
        pytest.param(LONG.replace("\n9\n", "\nnine\n"), [" 8", "-9", "+nine", " 10"], id="replaced"),
        pytest.param("first\n" + LONG, ["+first", " 0"], id="prepended"),
        pytest.param(LONG + "last", [" 999", "+last"], id="appended"),
        pytest.param(LONG.replace("\n", "\r\n"), [" (only the line endings differ)"], id="line endings"),
    ],
)
def test_a_small_edit_of_a_long_script_has_a_short_diff(new, expected, bounded):
    assert lines(LONG, new, bounded=bounded) == expected


def test_a_bounded_diff_does_not_match_the_lines_of_a_long_section():
    new = f"first\n{LONG}last"
    assert lines(LONG, new, bounded=False) == ["+first", " 0", " 999", "+last"]
    assert lines(LONG, new, bounded=True) == [f"-{one}" for one in LONG.split()] + [f"+{one}" for one in new.split()]
