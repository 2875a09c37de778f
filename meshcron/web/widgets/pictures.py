"""Draws SVG shapes, with x in percent and y in pixels. So charts fit every width without styles or scripts."""

from __future__ import annotations

from collections.abc import Iterable

from meshcron.web.widgets.markup import Markup, put, tag

PERCENT_MIN = 0.01
"""A shape without width is not drawn. The style sheet gives short runs an outline, so that they stay visible."""

FINE = 100
"""`boxes` divides each percent into this many units."""


def svg(kind: str, height: float | str, marks: object, description: str = "", *, links: bool = False) -> Markup:
    """A full-width SVG. `description` is for screen readers; "" if nearby text says the same."""
    described = (
        {"role": "group" if links else "img", "aria_label": description} if description else {"aria_hidden": "true"}
    )
    return tag("svg", marks, class_=kind or None, width="100%", height=height, **described)


def rect(kind: str, x: float, y: float, width: float, height: float | str) -> Markup:
    """A rectangle: x and width in percent."""
    high = height if isinstance(height, str) else number(height)
    return Markup(
        f'<rect class="{kind}" x="{number(x)}%" y="{number(y)}" width="{number(max(width, PERCENT_MIN))}%" '
        f'height="{high}"/>'
    )


def boxes(height: int, marks: Iterable[tuple[str, float, float, float, float]]) -> Markup:
    """Draws many rectangles in few bytes, with one path for each kind. A mark is (kind, x, y, width, height)."""
    paths: dict[str, list[str]] = {}
    for kind, x, y, width, high in marks:
        wide = round(max(width, PERCENT_MIN) * FINE)
        paths.setdefault(kind, []).append(f"M{round(x * FINE)} {number(y)}h{wide}v{number(high)}h-{wide}z")
    if not paths:
        return Markup("")
    shapes = "".join(f'<path class="{kind}" d="{"".join(parts)}"/>' for kind, parts in paths.items())
    box = f'viewBox="0 0 {100 * FINE} {height}" width="100%" height="{height}"'
    return Markup(f'<svg {box} preserveAspectRatio="none">{shapes}</svg>')


def line(kind: str, x1: float, y1: float, x2: float, y2: float | str) -> Markup:
    """A line: x in percent."""
    end = y2 if isinstance(y2, str) else number(y2)
    return Markup(f'<line class="{kind}" x1="{number(x1)}%" y1="{number(y1)}" x2="{number(x2)}%" y2="{end}"/>')


def label(kind: str, x: float, y: float, text: str) -> Markup:
    """Text: x in percent."""
    return Markup(f'<text class="{kind}" x="{number(x)}%" y="{number(y)}">{put(text)}</text>')


def number(value: float) -> str:
    """Formats a number with at most two decimals, to stay within the size limit of 100 kB."""
    return f"{value:.2f}".rstrip("0").rstrip(".")


def progress(ran_us: int, usual_us: int) -> Markup:
    """A progress bar for a run, with a mark at the usual duration."""
    full = max(ran_us, usual_us) / 95
    marks = [rect("off", 0, 3, 100, 4), rect("run", 0, 3, ran_us / full, 4), rect("mark", usual_us / full, 0, 0.7, 10)]
    return svg("progress", 10, marks)
