"""The History page: lists the runs of all jobs, newest first. It hides routine successes by default."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from heapq import merge
from itertools import count, groupby
from types import MappingProxyType
from typing import ClassVar

from msgspec import Struct

from meshcron.api.schema import fields
from meshcron.domain.model import Execution, Status
from meshcron.domain.results import FAILURES
from meshcron.service.reads.counts import Counting
from meshcron.service.timeline import PAST_US, RunSummary, Window, run_of
from meshcron.web.page import Page
from meshcron.web.widgets import day

ROWS_MAX = 100
LOOKED_MAX = 2000
"""The most runs that are scanned for one page. Then the page ends with a link to the next page."""

BATCH = 100
"""Executions read at once: about 1 ms."""

SLICE = 50
"""Runs looked at in one turn of the loop."""

GROUPS: MappingProxyType[str, tuple[str, frozenset[str]]] = MappingProxyType(
    {
        "": ("All", frozenset()),
        "failed": ("Failed", FAILURES),
        "skipped": ("Skipped", frozenset({"skipped"})),
        "killed": ("Killed", frozenset({"killed"})),
        "running": ("Running", frozenset({"running"})),
        "ok": ("Ok", frozenset({"success"})),
    }
)
"""Filters by result: title, and the results of the runs that it lists.

"Skipped" also lists the skipped part of a run that ran on other machines, because no result reflects that part.
"""


class Event(Struct, frozen=True):
    """A run of the list."""

    name: str
    run: RunSummary


class Listed(Struct):
    """One page of the list."""

    found: list[Event]
    hidden: int = 0
    """Routine successes that were left out."""
    last_us: int = 0
    """The tick of the last run, 0 where the history ends there."""
    at_last: int = 0
    """How many runs of that tick were scanned. Thousands of jobs may share a tick."""


class HistoryPage(Page):
    """`/ui/history?job=&agent=&status=&at=&q=&all=&before=&skip=`. `at` counts half hours since 1970. `before` and
    `skip` say where a page goes on: at which tick, and after how many of its runs."""

    HERE: ClassVar = "History"

    async def get(self) -> None:
        """One page."""
        query, times = self.query, self.times()
        asked = {name: query.text(name) or "" for name in ("job", "agent", "q", "all")}
        asked["status"] = fields.choice(*GROUPS)(query.text("status") or "", "status")
        at = query.whole("at") or 0
        listed = await self._listed(asked, at, times.now_us)
        first_us = ((times.now_us - PAST_US) // day.HALF_HOUR_US + 1) * day.HALF_HOUR_US
        counting = Counting(
            self.context.service, self.context.job_cache.last_runs, Window(first_us, times.now_us), day.HALF_HOUR_US
        )
        self.show_page(
            "history.html",
            "History",
            listed=listed,
            groups=GROUPS,
            asked={**asked, "at": at},
            begin_us=at * day.HALF_HOUR_US,
            agents=[member.name for member in self.context.service.members()],
            axis=day.axis(times),
            grid=day.grid(times),
            counts=day.counts(await counting.count(), {**asked, "at": at}, times),
        )

    async def _listed(self, asked: dict[str, str], at: int, now_us: int) -> Listed:
        """Looks through the history until the page is full."""
        before_us, skip = self.query.whole("before") or 0, self.query.whole("skip") or 0
        with_routine = any(asked[name] for name in ("job", "q", "status", "all")) or at > 0
        listed, looked, words = Listed([], last_us=before_us), 0, asked["q"].casefold()
        states = GROUPS[asked["status"]][1]
        for number, group in enumerate(self._runs(self._filters(asked, at, before_us), states)):
            if len(listed.found) >= ROWS_MAX or looked >= LOOKED_MAX:
                return listed
            if number % SLICE == 0:
                await asyncio.sleep(0)  # the loop also schedules
            due_us = group[0].scheduled_wall_us
            listed.at_last = listed.at_last + 1 if due_us == listed.last_us else 1
            listed.last_us = due_us
            if due_us == before_us and listed.at_last <= skip:
                continue
            looked += 1
            name = self.context.service.job_name(group[0].uid)
            if not with_routine and self._is_routine(name, group):
                listed.hidden += 1
                continue
            is_partial = bool(states - {"skipped"})
            whole = self.job_cache.whole_run(group, asked["agent"]) if is_partial else group
            run = self.job_cache.mended(run_of(whole, now_us), name)
            if (not states or run.status in states) and words in f"{name} {run.telling.last_line}".casefold():
                listed.found.append(Event(name, run))
        listed.last_us = 0
        return listed

    def _filters(self, asked: dict[str, str], at: int, before_us: int) -> dict[str, object]:
        """The filters for `service.history`. Raises UnknownJob."""
        filters: dict[str, object] = {}
        if asked["agent"]:
            filters["agent"] = asked["agent"]
        if asked["job"]:
            filters["uid"] = self.context.service.job(fields.name(asked["job"], "job")).uid
        if at:
            filters |= {"since_wall_us": at * day.HALF_HOUR_US, "until_wall_us": (at + 1) * day.HALF_HOUR_US - 1}
        if before_us:
            filters["until_wall_us"] = before_us
        return filters

    def _runs(self, filters: dict[str, object], states: frozenset[str]) -> Iterator[list[Execution]]:
        """Yields the executions of each run, newest tick first. Reads the history lazily."""
        sources = [filters | {"status": Status(state)} for state in sorted(states)] or [filters]
        executions = merge(*map(self._executions, sources), key=lambda one: -one.scheduled_wall_us)
        for _, tick in groupby(executions, key=lambda one: one.scheduled_wall_us):
            runs: dict[str, list[Execution]] = {}
            for one in tick:
                runs.setdefault(one.run_id, []).append(one)
            yield from runs.values()

    def _executions(self, filters: dict[str, object]) -> Iterator[Execution]:
        for offset in count(0, BATCH):
            batch = self.context.service.history(filters=filters, offset=offset, limit=BATCH)
            yield from batch
            if len(batch) < BATCH:
                return

    def _is_routine(self, name: str, run: list[Execution]) -> bool:
        """Whether this is a successful run of a job that runs every few minutes."""
        facts = self.context.service.job_attributes(name)
        went_well = all(one.status is Status.SUCCESS for one in run)
        return went_well and facts is not None and self.job_cache.is_frequent(facts.job)
