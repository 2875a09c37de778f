"""Serves `GET /v1/history/counts`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated, TypedDict

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import Parameter
from meshcron.domain.constants import DAY_US, SECOND_US
from meshcron.errors import InvalidRequest
from meshcron.pacing import batches
from meshcron.service.reads.counts import Count, Counting
from meshcron.service.schema import fields
from meshcron.service.schema.json_types import Duration, From, Time, about
from meshcron.service.schema.query import Query
from meshcron.service.timeline import Window
from meshcron.text.durations import go_format
from meshcron.text.times import instant_text

STEP_DEFAULT = "30m"

ROWS_MAX = 1000
DAYS_MAX = 90


SINCE = Parameter("since", Time)
UNTIL = Parameter("until", Time)
STEP = Parameter("step", Annotated[Duration, about("The length of one interval.")])


class CountErrors(TypedDict, total=False):
    errors: Annotated[dict[str, str], about("By job, an internal error that leaves its recovery unknown.")]


class Outcomes(CountErrors):
    success: int
    failed: int
    mended: Annotated[int, about("Failures from which the job has recovered.")]
    skipped: int


class CountJson(From, Outcomes):
    """The executions that were due in one interval."""


class CountsHandler(Handler):
    @operation(Section.EXECUTIONS, "viewer", "Count executions by result", STEP, SINCE, UNTIL)
    async def get(self) -> Listing[CountJson]:
        """Answers with the counts, by default for the last day in half hours."""
        window, step_us = _parse_query(self.query, self.context.wall_clock_us())
        found = await Counting(self.context.service, self.context.job_cache.last_runs, window, step_us).count()
        rows: Iterator[CountJson] = ({"from": instant_text(count.from_us), **outcomes([count])} for count in found)
        return Listing(batches(rows))


def outcomes(counts: Sequence[Count]) -> Outcomes:
    """The sums of several intervals."""
    sums: Outcomes = {
        "success": sum(count.success for count in counts),
        "failed": sum(count.failed for count in counts),
        "mended": sum(count.resolved for count in counts),
        "skipped": sum(count.skipped for count in counts),
    }
    if errors := {name: cause for count in counts for name, cause in count.errors.items()}:
        sums["errors"] = errors
    return sums


def _parse_query(query: Query, now_us: int) -> tuple[Window, int]:
    """The requested window and step. Raises InvalidRequest."""
    until_us = query.instant("until") or now_us
    since_us = query.instant("since") or max(0, until_us - DAY_US)
    step_us = fields.duration(query.text("step") or STEP_DEFAULT, "step")
    if since_us >= until_us:
        raise InvalidRequest("since", "is not before until", f"choose a time before {instant_text(until_us)}")
    if until_us - since_us > DAYS_MAX * DAY_US:
        first = instant_text(until_us - DAYS_MAX * DAY_US)
        raise InvalidRequest("since", f"is more than {DAYS_MAX} days before until", f"choose {first} or later")
    least_us = -(-(until_us - since_us) // (ROWS_MAX - 1) // SECOND_US) * SECOND_US
    if step_us < least_us:
        why = f"is too short: the response would have more than {ROWS_MAX} rows"
        raise InvalidRequest("step", why, f"use {go_format(least_us)} or longer, or choose a later since")
    return Window(since_us, until_us), step_us
