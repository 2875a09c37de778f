"""Regular expressions that guard against hostile input."""

from __future__ import annotations

import json
from itertools import product

import pytest

from meshcron.runtime.processes.http_variables import filled, in_json
from meshcron.text import toml_text


def test_a_value_in_a_json_string_arrives_unchanged() -> None:
    """The test tries all short combinations of quotes, backslashes and separators as the value. The other fields of the
    JSON document must stay unchanged."""
    for length in range(6):
        for value in map("".join, product('"\\,:u\n', repeat=length)):
            body = json.loads(filled(r'{"a": "\"", "text": "x${V}", "z": 1}', {"V": value}, in_json))
            assert body == {"a": '"', "text": f"x{value}", "z": 1}


@pytest.mark.parametrize("last", ["a", '"a"', r'"a\"b"', "'a'", " a "])
def test_a_long_toml_key_is_refused_before_parsing(last: str) -> None:
    """The TOML parser needs quadratic memory for a very long key, so a check runs before it. The line number in the
    error shows that this check refused the key."""
    with pytest.raises(ValueError, match="nested too deeply at line 2"):
        toml_text.read("x = 1\n" + "a." * 100 + f"{last} = 1")
