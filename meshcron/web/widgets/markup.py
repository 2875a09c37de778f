"""Builds safe HTML. The type `Markup` marks finished HTML, and all other text is escaped exactly once."""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import cache
from html import escape
from pathlib import Path

from tornado.template import DictLoader

WITHOUT_END = frozenset({"input"})
"""Elements that hold nothing, and have no end tag."""

EXPRESSION = re.compile(r"\{\{(.*?)\}\}", re.DOTALL)
"""An expression in a template: `{{ job.name }}`."""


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
    said = "".join(
        f' {key.rstrip("_").replace("_", "-")}="{"" if value is True else put(value)}"'
        for key, value in attributes.items()
        if value is not None and value is not False
    )
    return Markup(f"<{name}{said}>" if name in WITHOUT_END else f"<{name}{said}>{put(content)}</{name}>")


def join(*parts: object) -> Markup:
    """Joins values into one piece of HTML."""
    return Markup(put(parts))


@cache
def templates() -> DictLoader:
    """All templates of the pages by name, read and compiled once.

    Tornado's own escaping gets bytes, and cannot tell Markup from other text. So `put` escapes instead.
    """
    folder = Path(__file__).parents[1] / "templates"
    sources = {file.name: file.read_text(encoding="utf-8") for file in folder.iterdir() if file.name.endswith(".html")}
    escaped = {name: EXPRESSION.sub(r"{% raw put(\1) %}", source) for name, source in sources.items()}
    return DictLoader(escaped, autoescape=None, namespace={"put": put}, whitespace="single")
