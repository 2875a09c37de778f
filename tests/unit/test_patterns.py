"""Regular expressions match alike on every supported Python.

In early releases of Python 3.11, such as Debian 12's, a possessive repetition of a group keeps the text that its last,
failed attempt has consumed. An atomic group gives that text back, so `(?>ab)*+` is correct where `(?:ab)*+` is not.
"""

from __future__ import annotations

import json
import re
from itertools import product
from pathlib import Path

import pytest

from meshcron.runtime.processes.http_variables import filled, in_json
from meshcron.text import toml_text

PACKAGE = Path(__file__).parents[2] / "meshcron"

TOKEN = re.compile(r"\\.|\(\)|\((?:\?>)?|\)(?:(?:[*+?]|\{[\w{},]+\})\+)?")
"""An escaped character, empty parentheses, the start of a group, or the end of a group with its quantifier."""


def repeats_plain_group(line: str) -> bool:
    """Whether a line of source has a possessive quantifier after a group that is not atomic."""
    opened = []
    for token in TOKEN.findall(line):
        if token in {"(", "(?>"}:
            opened.append(token)
        elif token.startswith(")"):
            start = opened.pop() if opened else "("
            if token != ")" and start != "(?>":
                return True
    return False


def test_regexes_use_possessive_quantifiers_on_groups_only_if_these_are_atomic() -> None:
    """The test searches all source files for a possessive quantifier after a non-atomic group. It also tries the search
    on samples."""
    samples = ["(?:ab)*+", "(a(?>b))++", "(?:a){{{MAX},}}+", r"(?>a(?:b)\))*+", "[ab]*+", "(?:ab)*"]
    assert list(map(repeats_plain_group, samples)) == [True, True, True, False, False, False]
    lines = (line for file in PACKAGE.rglob("*.py") for line in file.read_text().splitlines())
    assert list(filter(repeats_plain_group, lines)) == []


def test_a_value_substituted_into_a_json_template_cannot_break_out_of_its_string() -> None:
    """The test tries all short combinations of quotes, backslashes and separators as the value. The other fields of the
    JSON document must stay unchanged."""
    for length in range(6):
        for value in map("".join, product('"\\,:u\n', repeat=length)):
            body = json.loads(filled(r'{"a": "\"", "text": "x${V}", "z": 1}', {"V": value}, in_json))
            assert {**body, "text": body["text"][0]} == {"a": '"', "text": "x", "z": 1}


@pytest.mark.parametrize("last", ["a", '"a"', r'"a\"b"', "'a'", " a "])
def test_a_long_toml_key_is_refused_before_parsing(last: str) -> None:
    """The TOML parser needs quadratic memory for a very long key, so a check runs before it. The line number in the
    error shows that this check refused the key."""
    with pytest.raises(ValueError, match="nested too deeply at line 2"):
        toml_text.read("x = 1\n" + "a." * 100 + f"{last} = 1")
