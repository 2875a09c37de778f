"""The file that passes a job's variables to a container."""

import pytest

from meshcron.errors import InvalidRequest
from meshcron.formats.env_file import LINE_BYTES_MAX, env_file

LONGEST = "x" * (LINE_BYTES_MAX - len("B="))


def test_values_are_written_without_quotes_or_escapes():
    assert env_file({"A": ' "é" $x ', "B": LONGEST}) == f'A= "é" $x \nB={LONGEST}\n'.encode()


@pytest.mark.parametrize(
    ("value", "why"),
    [("hunter2\nB=1", "a line break"), ("hunter2\udcff", "not UTF-8"), ("hunter2é" + LONGEST[8:], "64 KiB or more")],
    ids=["line break", "encoding", "length"],
)
def test_a_value_that_the_file_cannot_hold_is_refused_without_showing_it(value, why):
    with pytest.raises(InvalidRequest, match=why) as refusal:
        env_file({"A": value})
    assert "hunter2" not in str(refusal.value)
