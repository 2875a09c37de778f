"""Draws timelines: an axis, a grid, and a row of runs. By default they show 18 hours back and 6 hours ahead."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from math import inf
from typing import NamedTuple

from meshcron.domain.constants import DAY_US, HOUR_US, MINUTE_US
from meshcron.service.timeline import (
    BAND_RUNS_MIN,
    Mark,
    RunSummary,
    Window,
    bands,
    hours_around,
    marks,
    within,
)
from meshcron.web.widgets.links import run_url
from meshcron.web.widgets.markup import Markup, join, tag
from meshcron.web.widgets.pictures import boxes, label, line, number, rect, svg
from meshcron.web.widgets.states import plain, tone
from meshcron.web.widgets.text import Times, plural, took

ROW_HEIGHT = 18

PERCENT_LAST = 99.6
"""Beyond this position a circle would stick out of the chart."""

CLOSE_PERCENT = 0.76
"""Successful or upcoming runs that are closer than this merge into a band. It is 11 minutes of a day."""

EDGE_PERCENT = 2
NOW_GAP_PERCENT = 5
NARROW_EDGE_PERCENT = 8
NARROW_NOW_GAP_PERCENT = 18
"""A label keeps this distance from the edges and from the label of the present, on wide and on narrow screens."""


class Scale(NamedTuple):
    """The minutes between grid lines, between labels, and between labels on a narrow screen."""

    lines: int
    labels: int
    narrow_labels: int


DAY_MINUTES = 24 * 60

SCALES = (
    (2 * HOUR_US, Scale(5, 5, 20)),
    (12 * HOUR_US, Scale(30, 30, 120)),
    (2 * DAY_US, Scale(60, 120, 360)),
    (inf, Scale(DAY_MINUTES, DAY_MINUTES, 2 * DAY_MINUTES)),
)
"""The scale for windows up to each length."""


def axis(times: Times, window: Window | None = None) -> Markup:
    """The time labels above a timeline."""
    window = window or hours_around(times.now_us)
    scale, now, labels = _scale(window), window.at(times.now_us), []
    for at_us, minutes in _grid_times(window, times):
        x = window.at(at_us)
        edge, gap = min(x, 100 - x), abs(x - now)
        if minutes % scale.labels or edge < EDGE_PERCENT or gap < NOW_GAP_PERCENT:
            continue
        fits_narrow = not minutes % scale.narrow_labels and edge > NARROW_EDGE_PERCENT and gap > NARROW_NOW_GAP_PERCENT
        text = times.clock(at_us) if minutes % DAY_MINUTES else times.date(at_us)[:6].strip()
        labels.append(label("" if fits_narrow else "wide", x, 15, text))
    return svg("axis", 22, [*labels, label("now", now, 15, times.clock(times.now_us))])


def grid(times: Times, window: Window | None = None) -> Markup:
    """The vertical lines behind the rows. The future is shaded."""
    window = window or hours_around(times.now_us)
    now = window.at(times.now_us)
    lines = [
        line("" if minutes % DAY_MINUTES else "day", window.at(at_us), 0, window.at(at_us), "100%")
        for at_us, minutes in _grid_times(window, times)
    ]
    return svg("grid", "100%", [rect("ahead", now, 0, 100 - now, "100%"), *lines, line("now", now, 0, now, "100%")])


def row(
    runs: Sequence[RunSummary],
    ticks: Sequence[int],
    usual_us: int,
    times: Times,
    *,
    kept_from_us: int = 0,
    window: Window | None = None,
    stalled: Container[str] = (),
    unreported_us: int = 0,
) -> Markup:
    """Draws runs with their durations, failures and delays, and upcoming ticks.

    `kept_from_us`: runs before this time were pruned from the history; 0 = none were. `stalled`: the ids of runs whose
    machines are offline. `unreported_us`: a machine has reported no tick since this time; 0 = all have.
    """
    window = window or hours_around(times.now_us)
    close_us = int((window.to_us - window.from_us) * CLOSE_PERCENT / 100)
    runs = within(runs, window, times.now_us)
    found = marks(runs, times.now_us, close_us)
    successes = boxes(ROW_HEIGHT, _successes([mark for mark in found if not mark.run], window))
    others = [_mark(mark, window, times, stalled) for mark in found if mark.run]
    gone = line("gone", 0, ROW_HEIGHT / 2, window.at(kept_from_us), ROW_HEIGHT / 2) if kept_from_us else ""
    since = max(0.0, window.at(unreported_us))
    unknown = rect("stalled", since, ROW_HEIGHT / 2 - 5, window.at(times.now_us) - since, 10) if unreported_us else ""
    upcoming = _upcoming(bands(ticks, close_us), usual_us, window)
    warnings = _warnings(runs, window, times, close_us)
    return svg("row", ROW_HEIGHT, [gone, unknown, successes, *others, *warnings, *upcoming])


def _scale(window: Window) -> Scale:
    return next(scale for length_us, scale in SCALES if window.to_us - window.from_us <= length_us)


def _grid_times(window: Window, times: Times) -> Iterator[tuple[int, int]]:
    """The time of each grid line, also as minutes on the local calendar. A zone's offset may end in :30 or :45."""
    every = _scale(window).lines
    step_us = min(every, 15) * MINUTE_US
    for at_us in range(-(-window.from_us // step_us) * step_us, window.to_us, step_us):
        local = times.local(at_us)
        minutes = local.toordinal() * DAY_MINUTES + local.hour * 60 + local.minute
        if minutes % every == 0:
            yield at_us, minutes


def _mark(mark: Mark, window: Window, times: Times, stalled: Container[str]) -> Markup:
    """Draws a run as a link. A late run gets a line from its due time to its start."""
    y, run = ROW_HEIGHT / 2, mark.run
    assert run is not None  # bands are drawn by _successes
    waited = Markup("")
    if mark.late_from_us:
        due = max(0.0, window.at(mark.late_from_us))
        begun = window.at(run.started_us or times.now_us)
        waited = join(line("late", due, y, begun, y), line("late", due, y - 4, due, y + 4))
    if not run.started_us and run.status in {"waiting", "armed"}:
        return waited
    state = "offline" if run.run_id in stalled else run.status
    duration = f", {took(run.took_us(times.now_us))}" if run.has_duration else ""
    result = run.decisive_part.why if run.until_us else plain(state, run.warning_code)
    title = f"{times.clock(run.due_us)} {result}{duration}"
    kind = "stalled" if state == "offline" else tone(state, resolved=run.resolved)
    from_percent = max(0.0, window.at(mark.from_us))
    shape = rect(kind, from_percent, y - 5, window.at(mark.to_us) - from_percent, 10)
    return join(waited, tag("a", join(tag("title", title), shape), href=run_url(run.run_id), tabindex=-1))


def _successes(found: Iterable[Mark], window: Window) -> Iterator[tuple[str, float, float, float, float]]:
    """Successful runs as boxes. Many that are close together form a thin band."""
    for mark in found:
        x = max(0.0, window.at(mark.from_us))
        top, height = (8.8, 0.4) if mark.runs >= BAND_RUNS_MIN else (6, 6)
        yield "ok", x, top, window.at(mark.to_us) - x, height


def _warnings(runs: Sequence[RunSummary], window: Window, times: Times, close_us: int) -> Iterator[Markup]:
    """Underlines the successes with a warning. Those that are close together share a line, which links to the last."""
    groups: list[list[RunSummary]] = []
    for run in (run for run in runs if run.warning_code is not None):
        if not groups or groups[-1][-1].started_us - run.finished_us >= close_us:
            groups.append([])
        groups[-1].append(run)
    for group in groups:
        last, y = group[0], ROW_HEIGHT - 1
        x, end = max(0.0, window.at(group[-1].started_us)), window.at(last.finished_us)
        title = f"{times.clock(last.due_us)} {plain(last.status, last.warning_code)}, {took(last.took_us(0))}"
        title += f"; {plural(len(group) - 1, 'earlier run')} with a warning" if group[1:] else ""
        shapes = rect("hit", x, 0, end - x, ROW_HEIGHT), line("warned", x, y, end, y)
        yield tag("a", tag("title", title), shapes, href=run_url(last.run_id), tabindex=-1)


def _upcoming(spans: Iterable[tuple[int, int]], usual_us: int, window: Window) -> Iterator[Markup]:
    """Draws upcoming ticks: frequent ticks as a dotted line, others as a hollow circle or a box of the usual length."""
    y = ROW_HEIGHT / 2
    for first, last in spans:
        x = window.at(first)
        if x > PERCENT_LAST:
            return
        if last > first:
            yield line("next", x, y, window.at(last), y)
        elif window.wide(usual_us) > CLOSE_PERCENT:
            yield rect("next", x, y - 3.5, min(window.wide(usual_us), 100 - x), 7)
        else:
            yield Markup(f'<circle class="next" cx="{number(x)}%" cy="{number(y)}" r="2.5"/>')
