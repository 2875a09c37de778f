"""Pictures as SVG: x in percent, y in pixels. So they fit every width, and need neither styles nor scripts."""

from __future__ import annotations

from collections.abc import Iterable

from meshcron.web.markup import Markup, put, tag

PERCENT_MIN = 0.01

NARROWEST = 0.15
"""The least width of a run in the picture of a day, in percent: 1.5 pixels."""

FINE = 100
"""Units of a percent in which `boxes` draws."""


def svg(kind: str, height: float | str, marks: object, says: str = "", *, links: bool = False) -> Markup:
    """A picture as wide as its place. `says`: the picture in a sentence; "" where the text beside it says the same."""
    described = {"role": "group" if links else "img", "aria_label": says} if says else {"aria_hidden": "true"}
    return tag("svg", marks, class_=kind or None, width="100%", height=height, **described)


def rect(kind: str, x: float, y: float, width: float, height: float | str) -> Markup:
    """A rectangle: x and width in percent."""
    high = height if isinstance(height, str) else number(height)
    return Markup(
        f'<rect class="{kind}" x="{number(x)}%" y="{number(y)}" width="{number(max(width, PERCENT_MIN))}%" '
        f'height="{high}"/>'
    )


def boxes(height: int, marks: Iterable[tuple[str, float, float, float, float]]) -> Markup:
    """Many rectangles in little space, each as (kind, x, y, width, height): those of one kind are one shape."""
    paths: dict[str, list[str]] = {}
    for kind, x, y, width, high in marks:
        wide = round(max(width, NARROWEST) * FINE)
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


def label(kind: str, x: float, y: float, said: str) -> Markup:
    """Text: x in percent."""
    return Markup(f'<text class="{kind}" x="{number(x)}%" y="{number(y)}">{put(said)}</text>')


def number(value: float) -> str:
    """At most two decimals: 100 kB are not much."""
    return f"{value:.2f}".rstrip("0").rstrip(".")


def progress(ran_us: int, usual_us: int) -> Markup:
    """How far a run is, against its usual time (the mark)."""
    full = max(ran_us, usual_us) / 95
    marks = [rect("off", 0, 3, 100, 4), rect("run", 0, 3, ran_us / full, 4), rect("mark", usual_us / full, 0, 0.7, 10)]
    return svg("progress", 10, marks)
