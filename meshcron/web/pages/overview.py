"""The Overview page: shows which jobs need attention and why, running jobs, upcoming ticks, and the day chart."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from typing import ClassVar

from msgspec import Struct, structs

from meshcron.domain.model import DAY_US, MINUTE_US, Execution, Job, Status
from meshcron.domain.pauses import FOR_GOOD_US
from meshcron.domain.results import FAILURES
from meshcron.errors import InvalidRequest
from meshcron.pacing import paced
from meshcron.service.actions.pauses import pause_schedules, resume_schedules
from meshcron.service.cluster_views import ALIVE, FAILED
from meshcron.service.job_cache import JobCache
from meshcron.service.last_success import LastSuccess, last_success
from meshcron.service.reads.day import day_of, jobs_of_day
from meshcron.service.reads.upcoming import Tick, next_ticks
from meshcron.service.sources import JobAttributes
from meshcron.service.timeline import PAST_US, RunSummary, hours_around, is_late, run_of, usual_us
from meshcron.web.page import STATE_HEADER, Page, part
from meshcron.web.widgets import day as pictures
from meshcron.web.widgets import links
from meshcron.web.widgets.markup import Markup
from meshcron.web.widgets.text import Times, end_of_pause

NEEDS_MAX = 10
"""The most failed jobs that are shown in detail. A link leads to the others."""

OPEN_MAX = 200
"""The most executions that are read to find running jobs, and to find late jobs."""

RUNNING_MAX = 8
MENDED_MAX = 200

NEXT_MAX = 10
SAME_JOB_MAX = 3
"""How many of the next ticks may be of the same job."""

TAGS_SLICE = 1000
"""Jobs whose tags are compared in one turn of the loop."""

ROWS_MAX = 60
"""The most rows of the day chart."""


class Need(Struct, frozen=True):
    """A job that needs attention, with its last failed run."""

    facts: JobAttributes
    run: RunSummary | None
    last_success: LastSuccess | None
    """On the machine where that run failed."""


class Running(Struct, frozen=True):
    """An execution under way."""

    name: str
    execution: Execution
    usual_us: int


class Row(Struct, frozen=True):
    """The day of one job."""

    name: str
    state: str
    runs: int
    failed: int
    picture: Markup
    lacks_some: bool
    """Older runs of the day are gone from the history."""


class JobsSummary(Struct, frozen=True, kw_only=True):
    """The page's data about jobs. It is the same for all users."""

    state: str
    """The state of the cluster before this data was collected."""
    job_count: int
    on_count: int
    day_count: int
    needing: Sequence[JobAttributes]
    needs: Sequence[Need]
    late: Mapping[str, Execution]
    mended: Sequence[str]
    nowhere: Sequence[str]
    """Enabled jobs whose tags no living agent has."""
    running: Sequence[Running]
    running_count: int
    coming: Sequence[Tick]
    frequent: bool
    day: Markup


class OverviewPage(Page):
    """`GET /ui/`."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "operator"}
    HERE = "Overview"

    async def get(self) -> None:
        """Everything on one page."""
        renews_itself = STATE_HEADER in self.request.headers
        jobs = await self.context.shared.get("overview", self._jobs, anew=not renews_itself)
        self.made_of = jobs.state
        service = self.context.service
        members = service.members()
        whole, tags = service.pauses()
        voters = [member for member in members if member.voter]
        self.show_page(
            "overview.html",
            "Overview",
            members=members,
            alive=[member for member in members if member.status == ALIVE],
            missing=[member for member in members if member.status == FAILED],
            voters=voters,
            votes=sum(member.status == ALIVE for member in voters),
            needed=len(voters) // 2 + 1,
            why_not=service.why_not_ready(),
            paused=[one for one in [whole, *tags] if one and one.covers(self.context.wall_clock_us())],
            **structs.asdict(jobs),
        )

    async def _jobs(self) -> JobsSummary:
        """Collects the summary step by step, so that the loop can schedule in between."""
        service, job_cache, times = self.context.service, self.job_cache, self.times()
        state, now_us, needing, jobs = self.made_of, times.now_us, job_cache.needing(), job_cache.jobs()
        running = self._open(Status.RUNNING)
        late = {service.job_name(one.uid): one for one in self._open(Status.ARMED) if is_late(one, now_us)}
        await asyncio.sleep(0)
        day = await self._day(jobs, late.keys(), times)
        coming, frequent = await _next(job_cache, now_us)
        needs = [self._need(facts, now_us) for facts in needing[:NEEDS_MAX]]
        await asyncio.sleep(0)
        mended = await self._mended(now_us)
        return JobsSummary(
            state=state,
            job_count=len(jobs),
            on_count=sum(not facts.job.disabled for facts in jobs),
            day_count=sum(job_cache.quarters(now_us)),
            needing=needing,
            needs=needs,
            late=late,
            mended=mended,
            nowhere=await self._nowhere(jobs),
            running=[self._running(one, now_us) for one in running[:RUNNING_MAX]],
            running_count=len(running),
            coming=coming,
            frequent=frequent,
            day=day,
        )

    async def post(self) -> None:
        """Pauses all schedules, or ends a pause."""
        form = self.form()
        tag, pauses = form.get("tag", ""), form.get("do") == "pause"
        if not pauses and form.get("do") != "resume":
            raise InvalidRequest("do", "is not a button of this page")
        if pauses:
            end_us = end_of_pause(form.get("until", ""), self.times())
            await pause_schedules(self.context.service, self.caller, 0 if end_us == FOR_GOOD_US else end_us, tag=tag)
        else:
            await resume_schedules(self.context.service, self.caller, tag=tag)
        self.go(links.HOME)

    async def _nowhere(self, jobs: Sequence[JobAttributes]) -> list[str]:
        can_run, names = self.context.service.runnable(), list[str]()
        tagged = [facts.job for facts in jobs if facts.job.tags and not facts.job.disabled]
        for at in range(0, len(tagged), TAGS_SLICE):
            names += [job.name for job in tagged[at : at + TAGS_SLICE] if not can_run(job)]
            await asyncio.sleep(0)
        return names

    def _open(self, status: Status) -> list[Execution]:
        return self.context.service.history(filters={"status": status}, limit=OPEN_MAX)

    def _need(self, facts: JobAttributes, now_us: int) -> Need:
        """A job with its last failed run; another run may have begun since."""
        run = next((run for run in self.job_cache.runs(facts, now_us) if run.status in FAILURES), None)
        if run is None:
            return Need(facts, None, None)
        return Need(facts, run, last_success(self.context.service, facts, run.telling.agent, run.run_id, run.due_us))

    def _running(self, one: Execution, now_us: int) -> Running:
        name = self.context.service.job_name(one.uid)
        facts = self.context.service.job_attributes(name)
        return Running(name, one, usual_us(self.job_cache.runs(facts, now_us)) if facts else 0)

    async def _mended(self, now_us: int) -> list[str]:
        """The jobs with a failed run within PAST_US whose last run succeeded. A retried attempt is no failed run."""
        service, job_cache, names = self.context.service, self.job_cache, set[str]()
        for status in FAILURES:
            filters = {"status": Status(status), "since_wall_us": now_us - PAST_US}
            for one in service.history(filters=filters, limit=MENDED_MAX):
                facts = service.job_attributes(service.job_name(one.uid))
                if not facts or not facts.error_count or facts.job.name in names:
                    continue
                if job_cache.result(facts) == "success":
                    if run_of(job_cache.whole_run([one]), now_us).status in FAILURES:
                        names.add(facts.job.name)
                    await asyncio.sleep(0)
            await asyncio.sleep(0)
        return sorted(names)

    async def _day(self, jobs: Sequence[JobAttributes], late: Collection[str], times: Times) -> Markup:
        """A row for each of the most important jobs, and the names of the others where they are few."""
        rows = await self._rows(late, times)
        shown = {row.name for row in rows}
        idle = [facts for facts in jobs if facts.job.name not in shown] if len(jobs) <= ROWS_MAX else []
        return part(
            "overview_day.html",
            times,
            job_count=len(jobs),
            members=self.context.service.members(),
            rows=rows,
            idle=idle,
            more=len(jobs) - len(rows) - len(idle),
            axis=pictures.axis(times),
            grid=pictures.grid(times),
        )

    async def _rows(self, late: Collection[str], times: Times) -> list[Row]:
        """The rows of the day chart. Jobs that need attention or run now come first. The jobs that ran most recently
        follow, sorted by name."""
        job_cache, now_us = self.job_cache, times.now_us
        window = hours_around(now_us)
        first, others = jobs_of_day(job_cache, window)
        chosen = others[: max(0, ROWS_MAX - len(first))]
        rows = []
        async for facts in paced([*first[:ROWS_MAX], *sorted(chosen, key=lambda facts: facts.job.name)]):
            found = await day_of(job_cache, facts, window, now_us)
            bad = sum(run.status in FAILURES for run in found.runs)
            made_of = now_us // MINUTE_US, found  # a minute is less than a pixel
            picture = job_cache.pictures.get(facts.job.name, made_of) or job_cache.pictures.put(
                facts.job.name,
                made_of,
                pictures.row(found.runs, found.ticks, found.usual_us, times, kept_from_us=found.kept_from_us),
            )
            state = "late" if facts.job.name in late else job_cache.state(facts)
            rows.append(Row(facts.job.name, state, len(found.runs), bad, Markup(picture), found.kept_from_us > 0))
        return rows


async def _next(job_cache: JobCache, now_us: int) -> tuple[list[Tick], bool]:
    """The next ticks, without jobs that run every few minutes. Also returns whether it left out such a job."""
    frequent = set[str]()

    def is_rare(job: Job) -> bool:
        if job_cache.is_frequent(job):
            frequent.add(job.name)
        return job.name not in frequent

    until_us = now_us + DAY_US
    found = await next_ticks(job_cache, now_us, until_us, NEXT_MAX, same_job_max=SAME_JOB_MAX, wanted=is_rare)
    return found, bool(frequent)
