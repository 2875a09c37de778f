"""Draws bar charts of a job's run durations, one bar for each run."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from meshcron.domain.constants import SECOND_US
from meshcron.domain.results import FAILURES
from meshcron.service.cluster_views import MemberView
from meshcron.service.timeline import RunSummary
from meshcron.web.widgets.links import run_url
from meshcron.web.widgets.markup import Markup, join, tag
from meshcron.web.widgets.pictures import boxes, label, line, rect, svg
from meshcron.web.widgets.states import of_run, plain, tone
from meshcron.web.widgets.text import Times, plural, span, took

BARS = 30
ROW_BARS = 20
BARS_HEIGHT = 18
CHART_RUNS = 60
CHART_HEIGHT = 150

STEPS_SECONDS = (
    *(0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 15, 30),
    *(60, 120, 300, 600, 900, 1800, 3600, 7200, 14400, 43200, 86400),
)
"""The possible distances between grid lines. Each gives round labels."""

LINES_MAX = 4.5

SHORT_US = SECOND_US // 20
"""The scale covers at least this duration, because shorter runs differ only by chance."""

TIMEOUT_NEAR = 2.5
"""The timeout is drawn only if it is under this many times the longest run. Otherwise all bars would be flat."""

HEADROOM = 1.08

CHART_RUNS_MIN = 2
"""A single run shows no trend."""

LABELS_PERCENT = 50
"""Below this width two dates would touch on a phone."""


def bars(runs: Sequence[RunSummary], now_us: int, offline: Mapping[str, MemberView]) -> Markup:
    """A small chart of the last runs for a table row. Heights are relative to the longest run.

    `runs`: newest first. `offline`: the offline machines by their node ids.
    """
    shown = runs[:ROW_BARS]
    top = max([run.took_us(now_us) for run in shown], default=0) or 1
    found = []
    for at, run in enumerate(shown):
        kind = tone(of_run(run.status, run.parts, offline), resolved=run.resolved)
        height = 2 if kind == "off" else 4 + 13 * run.took_us(now_us) / top
        found.append((kind, (ROW_BARS - 1 - at) * 100 / ROW_BARS, BARS_HEIGHT - height, 3.75, height))
    bad = sum(run.status in FAILURES for run in shown)
    warned = sum(run.warning_code is not None for run in shown)
    description = f"{plural(len(shown), 'run')}, {bad} failed{f', {warned} with a warning' if warned else ''}"
    return svg("bars", BARS_HEIGHT, boxes(BARS_HEIGHT, found), description)


def durations(runs: Sequence[RunSummary], usual_us: int, timeout_us: int, times: Times) -> Markup:
    """A bar for the duration of each run, with the usual duration and the timeout. `runs`: newest first."""
    shown = [run for run in runs[:CHART_RUNS] if run.has_duration][::-1]
    if len(shown) < CHART_RUNS_MIN:
        return Markup("")
    now_us = times.now_us
    top = max(*(run.took_us(now_us) for run in shown), SHORT_US)
    limit_us = timeout_us if timeout_us < top * TIMEOUT_NEAR else 0
    high = max(top, limit_us) * HEADROOM

    def y(us: float) -> float:
        return CHART_HEIGHT - CHART_HEIGHT * us / high

    step = next((each for each in STEPS_SECONDS if high / SECOND_US / each <= LINES_MAX), high / SECOND_US) * SECOND_US
    lines = [step * (at + 1) for at in range(int(high / step))]
    behind = [
        join(line("", 0, y(us), 100, y(us)), label("", 0, y(us) - 4, _scale(int(us))) if us != limit_us else "")
        for us in lines
    ]
    found = [_bar(run, at, len(shown), y, times) for at, run in enumerate(shown)]
    if usual_us:
        found.append(line("usual", 0, y(usual_us), 100, y(usual_us)))
    if limit_us:
        found += [
            line("limit", 0, y(limit_us), 100, y(limit_us)),
            label("limit", 100, y(limit_us) - 5, f"timeout {span(limit_us)}"),
        ]
    found += _ends(shown, times)
    description = f"Durations of the last {plural(len(shown), 'run')}, at most {span(top)}"
    return join(
        svg("chart", CHART_HEIGHT, behind), svg("chart plot", CHART_HEIGHT + 22, found, description, links=True)
    )


def _ends(shown: Sequence[RunSummary], times: Times) -> list[Markup]:
    """The time labels of the first run and, if there is room, of the last run."""
    first_us, last_us, y = shown[0].due_us, shown[-1].due_us, CHART_HEIGHT + 19
    text = times.clock if times.date(first_us) == times.date(last_us) else times.date
    width = 100 * len(shown) / max(len(shown), BARS)
    return [
        label("", 0, y, text(first_us)),
        *([label("end", width, y, text(last_us))] if width > LABELS_PERCENT else []),
    ]


def _scale(us: int) -> str:
    """The label of a grid line. Between whole minutes it shows seconds, or `2 min` could appear twice."""
    return span(us) if us < 60 * SECOND_US or us % (60 * SECOND_US) == 0 else took(us)


def _bar(run: RunSummary, at: int, count: int, y: Callable[[float], float], times: Times) -> Markup:
    took_us = run.took_us(times.now_us)
    text = f"{times.stamp(run.due_us)}: {plain(run.status, run.warning_code)}, {span(took_us)}"
    width = 78 / max(count, BARS)
    x, top = 100 * at / max(count, BARS), y(took_us) - 2
    shape = rect(tone(run.status, resolved=run.resolved), x, top, width, CHART_HEIGHT - top)
    if run.warning_code is not None:
        shape = join(shape, line("warned", x + width / 2, CHART_HEIGHT + 4, x + width / 2, CHART_HEIGHT + 4))
    return tag("a", join(tag("title", text), shape), href=run_url(run.run_id), tabindex=-1)
