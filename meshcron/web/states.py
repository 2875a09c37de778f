"""States of jobs and runs as a mark, a word and a colour: ink is done, blue moves, ochre can wait, red is for you."""

from __future__ import annotations

from types import MappingProxyType

from meshcron.api.timeline import BAD
from meshcron.web.markup import Markup, join, tag

WORDS = MappingProxyType(
    {
        "ok": "ok",
        "success": "ok",
        "failed": "failed",
        "timeout": "timed out",
        "lost": "lost",
        "running": "running",
        "armed": "starts",
        "waiting": "late",
        "late": "late",
        "skipped": "skipped",
        "disabled": "off",
        "killed": "killed",
        "new": "never ran",
    }
)
"""State -> what the page calls it."""

_TONES = MappingProxyType(
    {
        "waiting": "warn",
        "late": "warn",
        "running": "run",
        "armed": "off",
        "skipped": "off",
        "disabled": "off",
        "killed": "off",
        "new": "off",
    }
)

_SHAPES = MappingProxyType(
    {
        "act": Markup('<path d="M2.5 2.5l7 7m0-7l-7 7"/>'),
        "warn": Markup('<path d="M6 1.5v6M6 9.8v.7"/>'),
        "run": Markup('<path d="M3 1.8l7 4.2-7 4.2z"/>'),
        "off": Markup('<path d="M2 6h8"/>'),
        "ok": Markup('<circle cx="6" cy="6" r="2"/>'),
    }
)
"""Shapes differ, so that the colour is never alone."""


def tone(state: str, *, mended: bool = False) -> str:
    """The class that gives a state its colour. `mended`: a later run made the failure good."""
    if state in BAD:
        return "warn" if mended else "act"
    return _TONES.get(state, "ok")


def mark(state: str, *, mended: bool = False) -> Markup:
    """The small picture of a state."""
    kind = tone(state, mended=mended)
    size = {"viewBox": "0 0 12 12", "width": 12, "height": 12}
    return tag("svg", _SHAPES[kind], class_=f"mark {kind}", aria_hidden="true", **size)


def status(state: str, *, mended: bool = False) -> Markup:
    """Mark and word."""
    word = WORDS.get(state, state)
    return tag("span", join(mark(state, mended=mended), word), class_=f"status {tone(state, mended=mended)}")
