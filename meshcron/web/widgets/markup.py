"""Builds safe HTML. The type `Markup` marks finished HTML, and all other text is escaped exactly once."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import cache
from html import escape
from pathlib import Path

from tornado.template import DictLoader

WITHOUT_END = frozenset({"input"})
"""Void elements, which have no end tag."""

EXPRESSION = re.compile(r"\{\{(.*?)\}\}", re.DOTALL)
"""An expression in a template: `{{ job.name }}`."""

STATEMENT_LINE = re.compile(r"^[ \t]*(\{[%#](?:(?![%#]\}).)*)([%#]\})\n", re.MULTILINE)
"""A line that holds only a statement or a comment: `{% end %}`."""

PREFORMATTED = re.compile(r"<(pre|textarea)\b.*?</\1>", re.DOTALL)
"""An element in which white space is content."""


class Markup(str):
    """Text that is HTML already."""

    __slots__ = ()


def put(value: object) -> str:
    """Converts a value to HTML. Markup stays as it is, a list is joined, None becomes "", and other text is escaped.
    Every expression of a template goes through here."""
    if isinstance(value, Markup):
        return str(value)
    if value is None:
        return ""
    if isinstance(value, bytes):
        return escape(value.decode("utf-8", "replace"))
    if isinstance(value, Iterable) and not isinstance(value, str):
        return "".join(map(put, value))
    return escape(str(value))


def tag(name: str, /, *content: object, **attributes: object) -> Markup:
    """An element. `class_` is the attribute `class`, and `aria_label` is `aria-label`. An attribute that is None or
    False is left out."""
    written = "".join(
        f' {key.rstrip("_").replace("_", "-")}="{"" if value is True else put(value)}"'
        for key, value in attributes.items()
        if value is not None and value is not False
    )
    return Markup(f"<{name}{written}>" if name in WITHOUT_END else f"<{name}{written}>{put(content)}</{name}>")


def join(*parts: object) -> Markup:
    """Joins values into one Markup."""
    return Markup(put(parts))


@cache
def templates() -> DictLoader:
    """All templates by name, read and compiled once."""
    directory = Path(__file__).parents[1] / "templates"
    return loader({file.name: file.read_text(encoding="utf-8") for file in directory.glob("*.html")})


def loader(sources: Mapping[str, str]) -> DictLoader:
    """Loads templates so that their indentation is not sent, except inside `pre` and `textarea`.

    Tornado's own escaping receives bytes and cannot distinguish Markup from other text, so `put` escapes instead.
    """
    prepared = {name: _prepare(source) for name, source in sources.items()}
    return DictLoader(prepared, autoescape=None, namespace={"put": put}, whitespace="single")


def _prepare(source: str) -> str:
    # The line break moves into the statement, so that errors still name the right line.
    source = STATEMENT_LINE.sub(r"\1\n\2", source)
    source = PREFORMATTED.sub(r"{% whitespace all %}\g<0>{% whitespace single %}", source)
    return EXPRESSION.sub(r"{% raw put(\1) %}", source)
