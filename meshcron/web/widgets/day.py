"""Draws the day charts: 18 hours back and 6 ahead, with the current time always at the same position."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from math import sqrt

from meshcron.domain.model import HOUR_US, MINUTE_US
from meshcron.service.sources import JobAttributes
from meshcron.service.timeline import (
    BAND_RUNS_MIN,
    PAST_US,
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
from meshcron.web.widgets.pictures import NARROWEST, boxes, label, line, number, rect, svg
from meshcron.web.widgets.states import WORDS, tone
from meshcron.web.widgets.text import Times, span

ROW_HEIGHT = 18
RULER_HEIGHT = 28
BUSY_HEIGHT = 13
"""The height of the busiest quarter of an hour, in pixels."""

LONG_RUN_US = 5 * MINUTE_US
"""If a job usually takes longer than this, its upcoming ticks are drawn with that duration."""

PERCENT_LAST = 99.6
"""Beyond this position a circle would stick out of the chart."""

DATE_GAP_US = 80 * MINUTE_US
LABEL_GAP_US = 40 * MINUTE_US
"""Hours this close to now have no label: they would touch the time."""

END_GAP_US = 20 * MINUTE_US
"""Hours this close to the right edge have no label: it would stick out of the chart."""


def axis(times: Times) -> Markup:
    """The hour labels above a day chart."""
    window, now_us = hours_around(times.now_us), times.now_us
    shown = [
        label(
            "day" if not hour else "" if hour % 3 == 0 and abs(at - now_us) >= 3 * HOUR_US else "fine",
            window.at(at),
            15,
            f"{hour:02d}" if hour else times.date(at)[:6].strip(),
        )
        for at, hour in _hours(window, times)
        if abs(at - now_us) > (LABEL_GAP_US if hour else DATE_GAP_US) and at < window.to_us - END_GAP_US
    ]
    return svg("axis", 22, [*shown, label("now", window.at(now_us), 15, times.clock(now_us))])


def grid(times: Times) -> Markup:
    """A line for each hour, behind the rows. The future is shaded."""
    window, now_us = hours_around(times.now_us), times.now_us
    ahead = rect("ahead", window.at(now_us), 0, window.wide(window.to_us - now_us), "100%")
    lines = [line("" if hour else "day", window.at(at), 0, window.at(at), "100%") for at, hour in _hours(window, times)]
    return svg("grid", "100%", [ahead, *lines, line("now", window.at(now_us), 0, window.at(now_us), "100%")])


def row(
    runs: Sequence[RunSummary], ticks: Sequence[int], usual_us: int, times: Times, *, kept_from_us: int = 0
) -> Markup:
    """Draws the day of one job: its runs with their durations, failures and delays, and its upcoming ticks.
    `kept_from_us`: runs before this time were pruned from the history; 0 = none were."""
    window = hours_around(times.now_us)
    found = marks(within(runs, window, times.now_us), times.now_us)
    good = boxes(ROW_HEIGHT, _good([mark for mark in found if not mark.run], window))
    others = [_mark(mark, window, times) for mark in found if mark.run]
    gone = line("gone", 0, ROW_HEIGHT / 2, window.at(kept_from_us), ROW_HEIGHT / 2) if kept_from_us else ""
    return svg("row", ROW_HEIGHT, [gone, good, *others, *_coming(ticks, usual_us, window)])


def pulse(quarters: Sequence[int], needing: Iterable[JobAttributes], times: Times) -> Markup:
    """Draws the day of all jobs in one row: executions per quarter hour, and the failures that need attention."""
    window, now_us = hours_around(times.now_us), times.now_us
    quarters = quarters[-(PAST_US // (15 * MINUTE_US) + 1) :]
    width = window.wide(15 * MINUTE_US)
    begin = window.at(now_us // (15 * MINUTE_US) * 15 * MINUTE_US) - width * (len(quarters) - 1)
    top = max(quarters, default=0) or 1
    heights = [1 + BUSY_HEIGHT * sqrt(count / top) if count else 0 for count in quarters]
    busy = [
        rect("busy", max(0, begin + at * width), RULER_HEIGHT - high, width, high)
        for at, high in enumerate(heights)
        if high
    ]
    failed = [
        rect("act", window.at(facts.last_error_wall_us), RULER_HEIGHT / 2, NARROWEST, RULER_HEIGHT / 2)
        for facts in needing
        if facts.last_error_wall_us > window.from_us
    ]
    hours = [
        label("", window.at(at) + 0.4, 11, f"{hour:02d}")
        for at, hour in _hours(window, times)
        if hour % 3 == 0 and abs(at - now_us) > HOUR_US and at < window.to_us - 2 * HOUR_US
    ]
    return join(grid(times), svg("row", RULER_HEIGHT, [*busy, *failed, *hours]))


def _hours(window: Window, times: Times) -> Iterator[tuple[int, int]]:
    """The time and number of each full local hour. The offset of a zone may end in :30 or :45."""
    quarter_us = HOUR_US // 4
    for at in range(-(-window.from_us // quarter_us) * quarter_us, window.to_us, quarter_us):
        local = times.local(at)
        if local.minute == 0:
            yield at, local.hour


def _mark(mark: Mark, window: Window, times: Times) -> Markup:
    """Draws a run as a link. A late run gets a line from its due time to its start."""
    y, run = ROW_HEIGHT / 2, mark.run
    assert run is not None  # bands are drawn by _good
    waited = Markup("")
    if mark.late_from_us:
        due = max(0.0, window.at(mark.late_from_us))
        begun = window.at(run.started_us or times.now_us)
        waited = join(line("late", due, y, begun, y), line("late", due, y - 4, due, y + 4))
    if not run.started_us and run.status in {"waiting", "armed"}:
        return waited
    said = f"{times.clock(run.due_us)} {WORDS.get(run.status, run.status)}, {span(run.took_us(times.now_us))}"
    from_percent = max(0.0, window.at(mark.from_us))
    shape = rect(tone(run.status, mended=run.mended), from_percent, y - 6, window.at(mark.to_us) - from_percent, 12)
    return join(waited, tag("a", join(tag("title", said), shape), href=run_url(run.run_id), tabindex=-1))


def _good(found: Iterable[Mark], window: Window) -> Iterator[tuple[str, float, float, float, float]]:
    """Good runs as boxes. Many that lie close together are a thin band."""
    for mark in found:
        x = max(0.0, window.at(mark.from_us))
        top, height = (8, 2) if mark.runs >= BAND_RUNS_MIN else (5, 8)
        yield "ok", x, top, window.at(mark.to_us) - x, height


def _coming(ticks: Sequence[int], usual_us: int, window: Window) -> Iterator[Markup]:
    """Draws upcoming ticks: frequent ticks as a dotted line, others as a hollow circle or a box of the usual length."""
    y = ROW_HEIGHT / 2
    for first, last in bands(ticks):
        x = window.at(first)
        if x > PERCENT_LAST:
            return
        if last > first:
            yield line("next", x, y, window.at(last), y)
        elif usual_us > LONG_RUN_US:
            yield rect("next", x, y - 3.5, min(window.wide(usual_us), 100 - x), 7)
        else:
            yield Markup(f'<circle class="next" cx="{number(x)}%" cy="{number(y)}" r="2.5"/>')
