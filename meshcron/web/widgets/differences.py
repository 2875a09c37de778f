"""Renders the old and new values of a job's fields."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from meshcron.text.differences import differences, value_text
from meshcron.web.widgets.markup import Markup, join, tag


def difference_html(fields: Mapping[str, Sequence[Any]]) -> Markup:
    """What an edit changes. No value is truncated, because that could hide the change."""
    rows = []
    for key, before, after, lines in differences(fields, bounded=True):
        diff = [tag({"-": "del", "+": "ins"}.get(line[0], "span"), line) for line in lines]
        shown = tag("pre", diff) if diff else join(_value(before), " → ", _value(after))
        rows += [tag("dt", key), tag("dd", shown)]
    return tag("dl", rows, class_="diff") if rows else join()


def definition_html(fields: Mapping[str, Sequence[Any]], most: int | None = None) -> Markup:
    """The fields of a created or deleted job, each with at most `most` characters."""
    values = {key: new if old is None else old for key, (old, new) in fields.items()}
    rows = [(tag("dt", key), tag("dd", _value(value, most))) for key, value in values.items()]
    return tag("dl", rows, class_="diff") if rows else join()


def _value(value: object, most: int | None = None) -> Markup:
    if value is None:
        return tag("span", "default", class_="soft")
    text = value_text(value)
    return tag("code", text[:most] + "…" if most and len(text) > most else text)
