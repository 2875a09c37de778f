"""Written YAML means the same to other programs, and shows a script as a block."""

from __future__ import annotations

import pytest
import yaml
from hypothesis import given, seed
from hypothesis import strategies as st
from ruamel.yaml import YAML

from meshcron.text.yaml_text import read
from meshcron.text.yaml_writer import write


def assert_all_parsers_read(value):
    """Our parser, one of YAML 1.1, and one of YAML 1.2."""
    text = write(value)
    assert read(text)[0][0] == yaml.safe_load(text) == YAML(typ="safe", pure=True).load(text) == value


@pytest.mark.parametrize("text", ["089", "1e3", "-1E+3", "0o17", "0X1F", "1_0e3", "9" * 40, "08." + "1" * 40, "y", "N"])
def test_a_text_that_looks_like_a_number_or_a_boolean_is_quoted(text):
    assert write({"value": text}) == f"value: '{text}'\n"
    assert_all_parsers_read({"value": text, text: [text]})


@pytest.mark.parametrize("text", ["1.2.3", "30s", "e3", "0 3 * * *", "yy", "1e"])
def test_a_similar_text_stays_plain(text):
    assert write({"value": text}) == f"value: {text}\n"


@pytest.mark.parametrize("script", ["if a; then\n  b\nfi\n", "echo für\necho done", "  a\nb\n"])
def test_a_script_is_a_block(script):
    header, *lines = write([{"command": script}]).splitlines()
    assert header.startswith("- command: |")
    assert lines == [f"    {line}" for line in script.splitlines()]
    assert_all_parsers_read([{"command": script}])


@pytest.mark.parametrize(
    "script", ["\ta\nb", "a\t\nb", "a \n\tb", "a\r\n\tb", "\x1b\n\tb", "a\n\tb\n\n", "\U000e0041\nb"]
)
def test_a_script_that_a_block_would_change_or_hide_stays_escaped(script):
    assert write({"command": script}).startswith('command: "')
    assert_all_parsers_read({"command": script})


@seed(1)
@given(st.text("a \t\n\n#-:'\N{ROCKET}\r09e._", max_size=12))
def test_every_text_reads_back_equal(text):
    assert_all_parsers_read({"jobs": [{"command": text, "env": {"A": text}}], "after": 1})
