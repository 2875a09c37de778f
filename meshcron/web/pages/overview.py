"""The Overview page: counts by status, what needs attention and why, running and upcoming jobs, and the timeline.

Also the full list of upcoming jobs.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import ClassVar

from msgspec import Struct, structs

from meshcron.domain.constants import DAY_US, INDEFINITE_US
from meshcron.domain.model import Execution, Job, Status
from meshcron.domain.pauses import pausing_failures
from meshcron.domain.reasons import reworded, waiting_text
from meshcron.domain.results import FAILURES
from meshcron.errors import InvalidRequest
from meshcron.pacing import paced
from meshcron.service.actions.pauses import pause_schedules, resume_schedules
from meshcron.service.cluster_views import ALIVE, FAILED
from meshcron.service.job_cache import JobCache
from meshcron.service.last_success import LastSuccess, last_success
from meshcron.service.missed_run import MissedRun
from meshcron.service.reads.absences import Absence, absences
from meshcron.service.reads.upcoming import Tick, next_ticks
from meshcron.service.sources import JobAttributes
from meshcron.service.timeline import RunSummary, run_of, usual_us
from meshcron.web.job_status import GROUPS, JobStatus, Statuses, count_groups
from meshcron.web.page import STATE_HEADER, Page, unknown_action
from meshcron.web.timeline import RANGES, Timeline
from meshcron.web.widgets import links, where
from meshcron.web.widgets.markup import Markup
from meshcron.web.widgets.text import end_of_pause, schedule_words

FAILING_MAX = 10
"""How many failing jobs, and how many that missed a run, are shown in detail. A link leads to the others."""

LISTED_MAX = 5
"""The length of the other lists: jobs that cannot run, that wait, that are running and that are upcoming."""

UPCOMING_MAX = 200
"""How many jobs the Upcoming page lists. Jobs, sorted by the next run, has the others."""

FOLLOWERS_MAX = 20
"""How many dependent jobs it names for each. The job's page has the chain."""

FAILURES_READ_MAX = 200
"""How many failed executions of each status are read to find recovered jobs."""


class Failing(Struct, frozen=True):
    """A job that needs attention, with its last failed run."""

    attributes: JobAttributes
    run: RunSummary | None
    last_success: LastSuccess | None
    """On the machine where that run failed."""
    missed: MissedRun | None

    @property
    def paused_after(self) -> str:
        return pausing_failures(self.attributes.job)


class Blocked(Struct, frozen=True):
    """A job that is waiting or cannot run."""

    job: Job
    status: JobStatus
    reason: str
    """Details that the status does not give, such as who holds the lock."""


class Running(Struct, frozen=True):
    """A running execution."""

    name: str
    execution: Execution
    usual_us: int
    is_offline: bool
    """Its machine is offline, so nobody knows whether it is still running."""


class Due(Struct, frozen=True):
    """A job on the Upcoming page."""

    at_us: int
    job: Job
    schedule: str
    followers: Sequence[str]
    """Its enabled children, their children, and so on."""


class JobsSummary(Struct, frozen=True, kw_only=True):
    """The page's data about jobs. It is the same for all users."""

    state: str
    """The state of the cluster before this data was collected."""
    job_count: int
    counts: Mapping[str, int]
    """The number of jobs in each of GROUPS."""
    failing: Sequence[Failing]
    missing: Sequence[tuple[JobAttributes, MissedRun, LastSuccess, Sequence[Absence]]]
    """The jobs that need attention only because of a missed run, each with its last success on that machine."""
    blocked: Mapping[str, Sequence[Blocked]]
    recovered: Sequence[str]
    running: Sequence[Running]
    running_count: int
    upcoming: Sequence[Tick]
    hides_frequent: bool
    timeline: Markup


class OverviewPage(Page):
    """`/ui/?range=&rows=all`."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "operator"}
    HERE = "Overview"

    async def get(self) -> None:
        """Shows the page. Open pages that refresh within the same second share one summary."""
        asked, expanded = self.query.text("range") or "", self.query.text("rows") == "all"
        if asked and asked not in RANGES:
            raise InvalidRequest("range", "is not a range of the timeline", ", ".join(RANGES))
        summary = await self.context.shared.get(
            f"overview {asked} {expanded}",
            lambda: self._summary(asked, expanded=expanded),
            anew=STATE_HEADER not in self.request.headers,
        )
        self.made_of = summary.state
        service = self.context.service
        members = service.cluster.member_views()
        whole, tags = service.pauses()
        voters = [member for member in members if member.voter]
        is_at_quorum = sum(one.status == ALIVE for one in voters) == len(voters) // 2 + 1 < len(voters)
        self.show_page(
            "overview.html",
            "Overview",
            groups=GROUPS,
            members=members,
            online=sum(member.status == ALIVE for member in members),
            offline=[member for member in members if member.status == FAILED],
            is_at_quorum=is_at_quorum and service.cluster.agent_view().ledger != "etcd",
            why_not=(why_not := service.cluster.why_not_ready()),
            local_jobs=[one for one in service.cluster.local_jobs() if not one.job.disabled] if why_not else [],
            local_shown=FAILING_MAX,
            paused=[one for one in [whole, *tags] if one and one.covers(self.context.wall_clock_us())],
            where=where,
            reworded=reworded,
            **structs.asdict(summary),
        )

    async def post(self) -> None:
        """Pauses all schedules, or ends a pause."""
        form, service = self.form(), self.context.service
        match form.get("do"):
            case "pause":
                end_us = end_of_pause(form.get("until", ""), self.times())
                await pause_schedules(
                    service, self.caller, 0 if end_us == INDEFINITE_US else end_us, tag=form.get("tag", "")
                )
            case "resume":
                await resume_schedules(service, self.caller, tag=form.get("tag", ""))
            case _:
                raise unknown_action()
        self.go(links.HOME)

    async def _summary(self, asked: str, *, expanded: bool) -> JobsSummary:
        service, job_cache, times = self.context.service, self.job_cache, self.times()
        state, now_us, jobs = self.made_of, times.now_us, job_cache.jobs()
        statuses = Statuses(job_cache, now_us)
        failing = [self._failing(one, now_us) for one in job_cache.failing()[:FAILING_MAX]]
        missed = [(one, job_cache.missed()[one.uid]) for one in job_cache.missing()[:FAILING_MAX]]
        running = [one for one in service.open_executions() if one.status is Status.RUNNING]
        running.sort(key=lambda one: (one.node_id not in statuses.offline, one.started_wall_us))
        shown = [self._running(one, statuses, now_us) for one in running[:LISTED_MAX]]
        by_uid = await statuses.of_all(jobs)
        counts = count_groups(by_uid.values())
        blocked = {
            group: [
                self._blocked(one, by_uid[one.uid], now_us)
                for one in [one for one in jobs if by_uid[one.uid].group == group][:LISTED_MAX]
            ]
            for group in ("unrunnable", "no_report", "late")
            if counts[group]
        }
        missing = [await self._missing(one, run) for one, run in missed]
        upcoming, hides_frequent = await _upcoming(job_cache, now_us)
        recovered = await self._recovered(now_us)
        timeline = Timeline(job_cache, times, by_uid, statuses.stalled_runs)
        return JobsSummary(
            state=state,
            job_count=len(jobs),
            counts=counts,
            failing=failing,
            missing=missing,
            blocked=blocked,
            recovered=sorted(recovered),
            running=shown,
            running_count=len(running),
            upcoming=upcoming,
            hides_frequent=hides_frequent,
            timeline=await timeline.render(jobs, asked, recovered, expanded=expanded) if jobs else Markup(""),
        )

    def _failing(self, attributes: JobAttributes, now_us: int) -> Failing:
        """Finds the last failed run. Another run may have started since."""
        run = self.job_cache.last_failed(attributes, now_us)
        missed = self.job_cache.missed().get(attributes.uid)
        if run is None:
            return Failing(attributes, None, None, missed)
        found = last_success(self.context.service, attributes, run.decisive_part.agent, run.run_id, run.due_us)
        return Failing(attributes, run, found, missed)

    async def _missing(
        self, attributes: JobAttributes, run: MissedRun
    ) -> tuple[JobAttributes, MissedRun, LastSuccess, Sequence[Absence]]:
        service = self.context.service
        last = last_success(service, attributes, next(iter(run.agents), ""), run.run_id, run.due_us)
        return attributes, run, last, await absences(service, attributes.job, run.reason, run.agents, run.due_us)

    def _blocked(self, attributes: JobAttributes, status: JobStatus, now_us: int) -> Blocked:
        service = self.context.service
        reason = service.wait_reason(attributes.uid)
        if not reason and status.state == "late" and service.catalog.named(attributes.job.name):
            runs = self.job_cache.runs(attributes, now_us)
            reason = next((run.decisive_part.last_line for run in runs if run.status == "waiting"), "")
        return Blocked(attributes.job, status, reason and waiting_text(reason))

    def _running(self, one: Execution, statuses: Statuses, now_us: int) -> Running:
        name = self.context.service.job_name(one.uid)
        attributes = self.context.service.catalog.named(name)
        usual = usual_us(self.job_cache.runs(attributes, now_us)) if attributes else 0
        return Running(name, one, usual, one.node_id in statuses.offline)

    async def _recovered(self, now_us: int) -> set[str]:
        """The jobs that failed in the last 24 hours and whose last run succeeded. A retried attempt does not count."""
        service, job_cache, names = self.context.service, self.job_cache, set[str]()
        async for status in paced(FAILURES):
            filters = {"status": Status(status), "since_wall_us": now_us - DAY_US}
            async for one in paced(service.history(filters=filters, limit=FAILURES_READ_MAX)):
                found = service.catalog.named(service.job_name(one.uid))
                if not found or not found.error_count or found.job.name in names:
                    continue
                if (
                    job_cache.result(found) == "success"
                    and found.uid not in job_cache.missed()
                    and run_of(job_cache.whole_run([one]), now_us).status in FAILURES
                ):
                    names.add(found.job.name)
        return names


class UpcomingPage(Page):
    """`/ui/upcoming`."""

    NEEDS: ClassVar = {"GET": "viewer"}
    HERE = "Overview"

    async def get(self) -> None:
        """Lists each job once, so that one that runs every second does not hide the others."""
        service, job_cache, now_us = self.context.service, self.job_cache, self.context.wall_clock_us()
        ticks = await next_ticks(job_cache, now_us, now_us + DAY_US, UPCOMING_MAX + 1, same_job_max=1)
        rows = []
        async for tick in paced(ticks[:UPCOMING_MAX]):
            if view := service.catalog.job_view(tick.name):  # it may have been deleted meanwhile
                schedule = schedule_words(job_cache.ahead(view.job, 0).words, view.job)
                rows.append(Due(tick.at_us, view.job, schedule, self._followers(view.dependents)))
        self.show_page(
            "upcoming.html",
            "Upcoming",
            rows=rows,
            has_more=len(ticks) > UPCOMING_MAX,
            why_not=service.cluster.why_not_ready(),
            where=where,
        )

    def _followers(self, children: Sequence[str]) -> list[str]:
        found, waiting = list[str](), list(children)
        while waiting and len(found) < FOLLOWERS_MAX:
            view = self.context.service.catalog.job_view(waiting.pop(0))
            if view and not view.job.disabled and view.job.name not in found:
                found.append(view.job.name)
                waiting += view.dependents
        return found


async def _upcoming(job_cache: JobCache, now_us: int) -> tuple[list[Tick], bool]:
    """The next run of the jobs that are due first, except those that run every few minutes, and whether any do."""
    frequent = set[str]()

    def is_rare(job: Job) -> bool:
        if job_cache.is_frequent(job):
            frequent.add(job.name)
        return job.name not in frequent

    found = await next_ticks(job_cache, now_us, now_us + DAY_US, LISTED_MAX, same_job_max=1, wanted=is_rare)
    return found, bool(frequent)
