"""Parsing of URL query parameters."""

from __future__ import annotations

import pytest

from meshcron.errors import InvalidRequest
from meshcron.service.schema.query import Paging, Query


def test_query_values_are_read_as_text_numbers_flags_and_times() -> None:
    """If a parameter is repeated, the last value counts."""
    query = Query({"a": [b"1", b"2"], "f": [b""], "t": [b"1970-01-01T00:00:01Z"], "ae": ["ä".encode()]})
    assert query.all("a") == ["1", "2"]
    assert (query.text("a"), query.whole("a"), query.text("none"), query.whole("none")) == ("2", 2, None, None)
    assert (query.flag("f"), query.flag("a" * 2), query.instant("t"), query.text("ae")) == (True, None, 1_000_000, "ä")
    assert "a" in query
    assert "b" not in query


def test_bracketed_query_parameters_are_read_as_key_value_pairs() -> None:
    """The form is `metadata[k]=v`. Tornado passes non-ASCII keys as Latin-1, so they must be decoded again."""
    key = "metadata[größe]".encode().decode("latin-1")
    query = Query({"metadata[a]": [b"1", b"2"], key: [b"3"], "tags[a]": [b"4"], "metadata": [b""]})
    assert list(query.members("metadata")) == [("a", "1"), ("a", "2"), ("größe", "3")]


def test_a_listed_pair_is_split_at_its_first_equals_sign() -> None:
    query = Query({"metadata": [b"url=/?a=1", b"note="]})
    assert list(query.members("metadata")) == [("url", "/?a=1"), ("note", "")]


def test_a_list_whose_name_ends_with_empty_brackets_is_read_as_pairs() -> None:
    """axios sends `{metadata: ["customer=1"]}` as `metadata[]=customer=1`."""
    query = Query({"metadata[]": [b"customer=1", b"", b"site=a"], "tags[]": [b"role"]})
    assert list(query.members("metadata")) == [("customer", "1"), ("site", "a")]
    with pytest.raises(InvalidRequest, match="KEY=VALUE"):
        list(query.members("tags"))


def test_paging_parameters_are_parsed_and_default_to_the_whole_list() -> None:
    assert Query({}).page() == Paging(start=0, end=None, sort="", descending=False)
    assert Query({}).page(descending=True).descending
    page = Query({"_start": [b"5"], "_end": [b"15"], "_sort": [b"name"], "_order": [b"desc"]}).page()
    assert page == Paging(start=5, end=15, sort="name", descending=True)
    assert page.length == 10


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *[("_start", bad) for bad in (b"", b"-1", b"x", b"1.5", b"9" * 30, "٣".encode(), b"1\x00", b"\xff")],
        *[("_end", bad) for bad in (b"-1", b"x", b"2")],
        *[("_order", bad) for bad in (b"up", b"\xff", b"A\nB")],
    ],
)
def test_invalid_paging_parameter_is_named_in_the_error(name: str, value: bytes) -> None:
    with pytest.raises(InvalidRequest) as caught:
        Query({"_start": [b"3"], name: [value]}).page()
    assert caught.value.field == name
    assert caught.value.hint


@pytest.mark.parametrize("value", [b"maybe", b"2", b"\xff"])
def test_the_error_for_an_invalid_boolean_query_parameter_has_no_hint_about_quotes(value: bytes) -> None:
    """For an invalid boolean in a JSON body, the error has a hint about quotes. That hint makes no sense for a
    parameter in a URL."""
    with pytest.raises(InvalidRequest) as caught:
        Query({"follow": [value]}).flag("follow")
    assert caught.value.field == "follow"
    assert "quotes" not in str(caught.value)
