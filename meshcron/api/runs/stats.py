"""`GET /v1/stats` and `/v1/stats/health`: summaries of the cluster in a few numbers."""

from __future__ import annotations

from datetime import datetime, time
from typing import Annotated, TypedDict

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Section, operation
from meshcron.api.base.parameters import Parameter
from meshcron.api.runs.counts import DAYS_MAX, Outcomes, outcomes
from meshcron.domain.constants import DAY_US, MINUTE_US, SECOND_US
from meshcron.domain.model import Status
from meshcron.domain.moments import moment_of, unix_seconds_of
from meshcron.pacing import batches, paced
from meshcron.service.cluster_views import ALIVE
from meshcron.service.health.status import JobStatus
from meshcron.service.health.words import WORDS
from meshcron.service.reads.counts import Counting
from meshcron.service.schema import views
from meshcron.service.schema.execution_json import JobTickJson
from meshcron.service.schema.job_schema import JobHealthJson
from meshcron.service.schema.json_types import Time, about
from meshcron.service.sources import JobAttributes
from meshcron.service.timeline import Window
from meshcron.text.times import instant_text

QUARTER_US = 15 * MINUTE_US
"""Midnight falls on a full quarter hour in every time zone."""

DAYS_DEFAULT = 30

URGENT_MAX = 10
"""How many jobs with a warning the summary of health names."""


class JobCountsJson(TypedDict):
    total: int
    disabled: int
    failed: int
    missed: int
    needs_attention: int


class MemberCountsJson(TypedDict):
    total: int
    alive: int
    voters: int


class TodayJson(Outcomes):
    since: Time


class DayCountsJson(TypedDict):
    date: Annotated[Time, about("Midnight in UTC.")]
    success_count: int
    failed_count: int


class StatsJson(TypedDict):
    jobs: JobCountsJson
    running: int
    today: TodayJson
    next: JobTickJson | None
    members: MemberCountsJson
    paused: bool
    stats: Annotated[list[DayCountsJson], about("The executions of each day, oldest first.")]


class UrgentJobJson(TypedDict):
    name: str
    health: JobHealthJson


class WarningCodeJson(TypedDict):
    name: str
    warning_exit_code: int


class FailureGroupJson(TypedDict):
    status: Annotated[str, about("failed, timeout or lost.")]
    exit_code: Annotated[int | None, about("null if the jobs have none, or different ones.")]
    error: Annotated[str, about("The error line of one of the jobs, with secrets masked.")]
    jobs: list[str]


class HealthStatsJson(TypedDict):
    total: int
    ok: Annotated[int, about("Jobs that are ok, or that run again after a success.")]
    others: Annotated[dict[str, int], about("The remaining jobs by their health.status, the most urgent first.")]
    needs_attention: int
    warnings: Annotated[int, about("Jobs with health.warning. This includes those that need attention.")]
    urgent: Annotated[list[UrgentJobJson], about(f"The {URGENT_MAX} most urgent jobs with a warning.")]
    groups: Annotated[list[FailureGroupJson], about("Three or more failed jobs with the same error, largest first.")]
    ungrouped: Annotated[list[UrgentJobJson], about("Like urgent, but among the jobs that are in no group.")]
    ok_with_warning: Annotated[int, about("Those of the ok jobs that have health.warning_exit_code.")]
    warning_exit_codes: Annotated[list[WarningCodeJson], about(f"The first {URGENT_MAX} of them.")]


class HealthStatsHandler(Handler):
    @operation(Section.MONITORING, "viewer", "Count the jobs by their status, and name the most urgent")
    async def get(self) -> HealthStatsJson:
        job_cache = self.context.job_cache
        statuses, counts = job_cache.statuses(self.context.wall_clock_us()), dict.fromkeys(WORDS, 0)
        warnings: list[tuple[JobAttributes, JobStatus]] = []
        codes: list[WarningCodeJson] = []
        async for batch in paced(batches((attrs, statuses.of(attrs)) for attrs in job_cache.jobs())):
            for attrs, job_status in batch:
                is_ok = (
                    job_status.status == "running" and job_status.result == Status.SUCCESS and not job_status.problems
                )
                counts["ok" if is_ok else job_status.status] += 1
                if job_status.is_warning:
                    warnings.append((attrs, job_status))
                if job_status.warning_code is not None and (is_ok or job_status.status == "ok"):
                    codes.append({"name": attrs.job.name, "warning_exit_code": job_status.warning_code})
        warnings.sort(key=lambda pair: (not pair[1].needs_attention, WORDS.index(pair[1].status)))
        groups = await job_cache.groups.of(warnings, statuses.errors)
        if statuses.errors:
            warnings = [(attrs, statuses.of(attrs)) for attrs, _ in warnings]
        in_groups = {name for group in groups for name in group.jobs}
        return {
            "total": sum(counts.values()),
            "ok": counts.pop("ok"),
            "others": {word: count for word, count in counts.items() if count},
            "needs_attention": sum(job_status.needs_attention for _, job_status in warnings),
            "warnings": len(warnings),
            "urgent": _urgent(warnings),
            "groups": [
                {"status": status, "exit_code": exit_code, "error": error, "jobs": list(jobs)}
                for (status, exit_code, error, _), jobs in ((group.cause, group.jobs) for group in groups)
            ],
            "ungrouped": _urgent([pair for pair in warnings if pair[0].job.name not in in_groups]),
            "ok_with_warning": len(codes),
            "warning_exit_codes": codes[:URGENT_MAX],
        }


def _urgent(jobs: list[tuple[JobAttributes, JobStatus]]) -> list[UrgentJobJson]:
    return [{"name": attrs.job.name, "health": views.health(job_status)} for attrs, job_status in jobs[:URGENT_MAX]]


class StatsHandler(Handler):
    @operation(
        Section.MONITORING,
        "viewer",
        "Show summary statistics of the cluster",
        Parameter("days", Annotated[int, about("How many days to count, including today.", 1, DAYS_MAX)]),
    )
    async def get(self) -> StatsJson:
        days = self.query.whole("days", 1, DAYS_MAX) or DAYS_DEFAULT
        context, now_us = self.context, self.context.wall_clock_us()
        service, jobs, members = context.service, context.job_cache.jobs(), context.service.cluster.member_views()
        return {
            "jobs": {
                "total": len(jobs),
                "disabled": sum(attrs.job.disabled for attrs in jobs),
                "failed": len(context.job_cache.failing()),
                "missed": len(context.job_cache.missing()),
                "needs_attention": len(context.job_cache.needing_attention()),
            },
            "running": sum(execution.status is Status.RUNNING for execution in service.open_executions()),
            "today": await self._today(now_us),
            "next": self._next(now_us),
            "members": {
                "total": len(members),
                "alive": sum(member.status == ALIVE for member in members),
                "voters": sum(member.voter for member in members),
            },
            "paused": service.cluster.agent_view().paused,
            "stats": await self._by_day(days, now_us),
        }

    async def _today(self, now_us: int) -> TodayJson:
        since_us = midnight_us(now_us)
        found = await Counting(
            self.context.service, self.context.job_cache.last_runs, Window(since_us, now_us + 1), QUARTER_US
        ).count()
        return {"since": instant_text(since_us), **outcomes(found)}

    async def _by_day(self, days: int, now_us: int) -> list[DayCountsJson]:
        """The counts of the last days in UTC, in the format of Dkron."""
        since_us = (now_us // DAY_US - days + 1) * DAY_US
        window = Window(since_us, now_us + 1)
        found = await Counting(self.context.service, self.context.job_cache.last_runs, window, DAY_US).count()
        return [
            {"date": instant_text(day.from_us), "success_count": day.success, "failed_count": day.failed + day.resolved}
            for day in found
        ]

    def _next(self, now_us: int) -> JobTickJson | None:
        """The job that is due next, or None."""
        due = [
            (attrs.next_wall_us, attrs.job.name)
            for attrs in self.context.job_cache.jobs()
            if attrs.next_wall_us and attrs.next_wall_us > now_us and not attrs.job.disabled
        ]
        if not due:
            return None
        at_us, name = min(due)
        return {"job": name, "at": instant_text(at_us)}


def midnight_us(now_us: int) -> int:
    """When the day began, in the time zone of this machine."""
    today = moment_of(now_us // SECOND_US, None).date()
    return unix_seconds_of(datetime.combine(today, time())) * SECOND_US
