"""A pattern is examined without compiling or searching it, with the same results as `re`."""

from __future__ import annotations

import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshcron.text.patterns import matches_every_line, syntax_error

ATOMS = ["", "a", ".", "^", "$", *r"\A \Z \b \B \a \d \D \s \S \w \W [^a] [^\a] [^ab] [\0-z] [^\0-z] [a\W]".split()]
WRAPPERS = "(%s) (?=%s) (?!%s) (?<=%s) (?<!%s) (?i:%s) (?:%s)* (?:%s)+? (?:%s)? (?:%s){0} (?:%s){2} (?:%s){3,}".split()

PATTERNS = st.recursive(
    st.sampled_from(ATOMS),
    lambda inner: (
        st.builds(str.__mod__, st.sampled_from(WRAPPERS), inner)
        | st.builds(str.join, st.sampled_from(["", "|"]), st.lists(inner, min_size=2, max_size=3))
    ),
    max_leaves=8,
)


def compile_error(pattern):
    try:
        re.compile(pattern)
    except (re.PatternError, OverflowError, ValueError) as error:
        return str(error)
    return ""


@settings(max_examples=300)
@given(PATTERNS)
def test_the_results_are_those_of_compiling_and_searching(pattern):
    assert syntax_error(pattern) == compile_error(pattern)
    if not compile_error(pattern):
        assert matches_every_line(pattern) == all(re.search(pattern, line) for line in ("", "\a"))


@pytest.mark.parametrize(
    "pattern",
    ["(", "*x", "a{99999999999}", "(?a)(?u)", "(a)(?(1)b|(?<=c+))", "(?<=(a{4000000000}){2})", "(a+)(?<=\\1)", "[z-a]"],
)
def test_an_invalid_pattern_has_the_error_of_re(pattern):
    assert syntax_error(pattern) == compile_error(pattern) != ""


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        *((pattern, True) for pattern in ("ERROR|", ".*", "^.*$", "x*+", "(?>x*)", "(" * 300 + ")*" * 300)),
        *((pattern, False) for pattern in ("ERROR", "^$", r"^\s*$", ".", r"^(.?)\1$", "(a)?(?(1)|b)")),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_pattern_matches_every_line_if_it_needs_no_particular_text(pattern, expected):
    assert (syntax_error(pattern), matches_every_line(pattern)) == ("", expected)
