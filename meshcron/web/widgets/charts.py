"""Draws bar charts of a job's durations, CPU time and peak memory, one bar for each run."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from meshcron.domain.constants import SECOND_US
from meshcron.domain.results import FAILURES
from meshcron.service.cluster_views import MemberView
from meshcron.service.timeline import RunSummary
from meshcron.web.widgets.links import run_url
from meshcron.web.widgets.markup import Markup, join, tag
from meshcron.web.widgets.pictures import boxes, label, line, rect, svg
from meshcron.web.widgets.states import of_run, plain, tone
from meshcron.web.widgets.text import Times, plural, size, span, took

BARS = 30
ROW_BARS = 20
BARS_HEIGHT = 18
CHART_RUNS = 60
BAR_SHARE = 0.78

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


class Measure(NamedTuple):
    """What a chart shows."""

    name: str
    height: int
    scale_min: int
    steps: tuple[int, ...]
    """The possible distances between grid lines."""
    label: Callable[[int], str]
    text: Callable[[int], str]
    """The formats of a grid line and of a run's value."""
    caption: str = ""


def _scale(us: int) -> str:
    """The label of a grid line. Between whole minutes it shows seconds, or `2 min` could appear twice."""
    return span(us) if us < 60 * SECOND_US or us % (60 * SECOND_US) == 0 else took(us)


STEPS_US = tuple(round(seconds * SECOND_US) for seconds in STEPS_SECONDS)
STEPS_BYTES = tuple(2**power for power in range(20, 40))

DURATION = Measure("Durations", 150, SHORT_US, STEPS_US, _scale, span)
CPU = Measure("CPU time", 90, SHORT_US, STEPS_US, _scale, took, "The total of all machines and attempts of a run.")
MEMORY = Measure("Peak memory", 90, STEPS_BYTES[0], STEPS_BYTES, size, size, "The largest process of a run.")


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
    return _chart(runs, DURATION, lambda run: run.took_us(times.now_us), times, usual_us, timeout_us)


def usage(runs: Sequence[RunSummary], times: Times) -> dict[Measure, Markup]:
    """The charts of CPU time and peak memory, if they have figures. A run has the same position as in `durations`."""
    found = {
        CPU: _chart(runs, CPU, lambda run: run.usage.cpu_us if run.usage else None, times),
        MEMORY: _chart(runs, MEMORY, lambda run: (run.usage.peak_memory_bytes or None) if run.usage else None, times),
    }
    return {measure: chart for measure, chart in found.items() if chart}


def _chart(
    runs: Sequence[RunSummary],
    measure: Measure,
    value_of: Callable[[RunSummary], int | None],
    times: Times,
    usual: int = 0,
    timeout_us: int = 0,
) -> Markup:
    """A bar for each run that has a value, and a gap for each other run that has a duration."""
    shown = [run for run in runs[:CHART_RUNS] if run.has_duration][::-1]
    values = {at: value for at, run in enumerate(shown) if (value := value_of(run)) is not None}
    if len(values) < CHART_RUNS_MIN:
        return Markup("")
    top, height = max(*values.values(), measure.scale_min), measure.height
    limit_us = timeout_us if timeout_us < top * TIMEOUT_NEAR else 0
    high = max(top, limit_us) * HEADROOM

    def y(value: float) -> float:
        return height - height * value / high

    step = next((step for step in measure.steps if high / step <= LINES_MAX), high)
    lines = [step * (at + 1) for at in range(int(high / step))]
    behind = [
        join(line("", 0, y(at), 100, y(at)), label("", 0, y(at) - 4, measure.label(int(at))) if at != limit_us else "")
        for at in lines
    ]
    slot = 100 / max(len(shown), BARS)
    found = [
        _bar(shown[at], measure.text(value), (slot * at, y(value) - 2, slot * BAR_SHARE, height), times)
        for at, value in values.items()
    ]
    if usual:
        found.append(line("usual", 0, y(usual), 100, y(usual)))
    if limit_us:
        found += [
            line("limit", 0, y(limit_us), 100, y(limit_us)),
            label("limit", 100, y(limit_us) - 5, f"timeout {span(limit_us)}"),
        ]
    found += _ends(shown, height + 19, times)
    description = f"{measure.name} of the last {plural(len(shown), 'run')}, at most {measure.text(top)}"
    return join(svg("chart", height, behind), svg("chart plot", height + 22, found, description, links=True))


def _ends(shown: Sequence[RunSummary], y: int, times: Times) -> list[Markup]:
    """The time labels of the first run and, if there is room, of the last run."""
    first_us, last_us = shown[0].due_us, shown[-1].due_us
    text = times.clock if times.date(first_us) == times.date(last_us) else times.date
    width = 100 * len(shown) / max(len(shown), BARS)
    return [
        label("", 0, y, text(first_us)),
        *([label("end", width, y, text(last_us))] if width > LABELS_PERCENT else []),
    ]


def _bar(run: RunSummary, value: str, box: tuple[float, float, float, float], times: Times) -> Markup:
    x, top, width, bottom = box
    text = f"{times.stamp(run.due_us)}: {plain(run.status, run.warning_code)}, {value}"
    shape = rect(tone(run.status, resolved=run.resolved), x, top, width, bottom - top)
    if run.warning_code is not None:
        shape = join(shape, line("warned", x + width / 2, bottom + 4, x + width / 2, bottom + 4))
    return tag("a", join(tag("title", text), shape), href=run_url(run.run_id), tabindex=-1)
