"""Decides the status of each job. The counts on the Overview and the filters of the Jobs page both use it."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple

from meshcron.domain.model import Execution, Job, Status, has_tags, without_counts
from meshcron.domain.pauses import of_job, pausing_failures
from meshcron.domain.reasons import WAITING, Reason, reason_of
from meshcron.domain.results import FAILURES
from meshcron.pacing import paced
from meshcron.service.cluster_views import MemberView
from meshcron.service.job_cache import JobCache
from meshcron.service.seen import seen_missed
from meshcron.service.sources import JobAttributes
from meshcron.service.standalone import MachineNotes
from meshcron.service.timeline import is_late
from meshcron.web.widgets import where
from meshcron.web.widgets.states import WORDS
from meshcron.web.widgets.text import Times, span

GROUPS = MappingProxyType(
    {
        "failed": "Failing",
        "missed": "Missed",
        "unrunnable": "Cannot run",
        "no_report": "No report",
        "late": "Waiting",
        "running": "Running",
        "acknowledged": "Acknowledged",
        "ok": "OK",
        "killed": "Killed",
        "skipped": "Skipped",
        "new": "Not run yet",
        "paused": "Paused",
        "disabled": "Disabled",
    }
)
"""The label of each value of `/ui/jobs?status=`, most urgent first."""

RANKS = MappingProxyType({group: rank for rank, group in enumerate(GROUPS)})

NOTED = MappingProxyType(
    {"no_report": ("no_report", "no_report"), "waiting": ("late", "waiting"), "paused": ("paused", "paused")}
)
"""The group and the state of a standalone job whose last result does not describe one of its machines."""

AWAITED_MAX = 1000
"""How many due executions are read for each offline machine."""

SLICE = 100

OFFLINE_REASONS = frozenset({Reason.AGENT_DOWN, Reason.AGENT_DOWN_SUPERSEDED})


class JobStatus(NamedTuple):
    """What the lists show as the status of a job."""

    group: str
    """A key of GROUPS."""
    state: str
    """A state of widgets/states.py."""
    note: str = ""
    """What keeps the job from running, or that a failing job is running again."""
    is_running: bool = False
    unreported_us: int = 0
    """The oldest tick that a machine of a standalone job has not reported; 0 = none."""

    @property
    def needs_attention(self) -> bool:
        return self.group in {"failed", "missed"}

    def is_in(self, group: str) -> bool:
        """A failing job that runs again is in both lists."""
        return self.group == group or (self.is_running and group == "running")


OK = JobStatus("ok", "success")


def in_slices(jobs: Sequence[JobAttributes]) -> AsyncIterator[Sequence[JobAttributes]]:
    """Like `paced`, for work that costs less for each job than pacing that job would."""
    return paced(jobs[at : at + SLICE] for at in range(0, len(jobs), SLICE))


def count_groups(statuses: Collection[JobStatus]) -> Counter[str]:
    """How many jobs `is_in` finds for each group."""
    distinct = Counter(statuses)
    return Counter({group: sum(n for status, n in distinct.items() if status.is_in(group)) for group in GROUPS})


class Statuses:
    """Finds the status of jobs at one moment."""

    def __init__(self, job_cache: JobCache, now_us: int) -> None:
        service = job_cache.service
        self._service, self._job_cache, self._now_us = service, job_cache, now_us
        self._can_run = service.runnable()
        self.offline: Mapping[str, MemberView] = service.offline()
        """The offline machines, by node id."""
        self.stalled_runs: set[str] = set()
        """The runs that are running only on offline machines, so their state is unknown. Set by `of_all`."""
        self._missed = job_cache.missed()
        self._notes = MachineNotes(service).all()
        self._running: set[int] = set()
        self._late: dict[int, Execution] = {}
        self._stalled: defaultdict[int, set[str]] = defaultdict(set)
        self._awaited: defaultdict[int, set[str]] = defaultdict(set)

    async def of_all(self, jobs: Sequence[JobAttributes]) -> dict[int, JobStatus]:
        """The status of each job, by its uid."""
        live_runs = set[str]()
        async for one in paced(list(self._service.open_executions())):
            if one.status is Status.RUNNING and one.node_id in self.offline:
                self._stalled[one.uid].add(one.agent)
                self.stalled_runs.add(one.run_id)
            elif one.status is Status.RUNNING:
                self._running.add(one.uid)
                live_runs.add(one.run_id)
            elif is_late(one, self._now_us):
                self._late.setdefault(one.uid, one)
        self.stalled_runs -= live_runs
        async for member in paced(self.offline.values()):
            for uid in self._awaited_on(member):
                self._awaited[uid].add(member.name)
        busy = {*self._running, *self._late, *self._stalled, *self._awaited, *self._missed, *self._notes}
        statuses: dict[int, JobStatus] = {}
        async for some in in_slices(jobs):
            for attrs in some:
                job = attrs.job
                # A fast path for most jobs.
                is_plain = not (attrs.uid in busy or job.lock or job.has_conditions or job.disabled or job.paused_until)
                is_ok = is_plain and self._job_cache.result(attrs) == "success" and (not job.tags or self._can_run(job))
                statuses[attrs.uid] = OK if is_ok else self._with_notes(self._status(attrs), attrs.uid)
        return statuses

    def _with_notes(self, status: JobStatus, uid: int) -> JobStatus:
        """Adds what the results of a standalone job do not show. Only a failure or a missed run is more urgent."""
        if uid not in self._notes:
            return status
        first = self._notes[uid][0]
        alike = [one for one in self._notes[uid] if one.kind == first.kind]
        text = first.words(Times(self._now_us).recent) + (f" (and {len(alike) - 1} more)" if alike[1:] else "")
        status = status._replace(note=text, unreported_us=min(one.since_wall_us for one in alike))
        if status.needs_attention or first.kind not in NOTED:
            return status
        group, state = NOTED[first.kind]
        return (
            status._replace(group=group, state=state)
            if RANKS[group] < RANKS[status.group] or status.group == "ok"
            else status
        )

    def _status(self, attributes: JobAttributes) -> JobStatus:
        """The most urgent status that applies to a job."""
        job, is_running = attributes.job, attributes.uid in self._running
        result, blocked = self._job_cache.result(attributes) or "new", self._blocked(attributes)
        note = blocked.note if blocked else ""
        if result in FAILURES and self._job_cache.is_failing(attributes):
            note = "paused" if pausing_failures(job) else note
            return JobStatus("failed", result, "running again" if is_running else note, is_running)
        missed = self._missed.get(attributes.uid)
        if missed and not seen_missed(job, missed.due_us):
            return JobStatus("missed", "missed", "running again" if is_running else note, is_running)
        if is_running:
            return JobStatus("running", "running", note, is_running)
        if blocked:
            return blocked
        if job.disabled:
            return JobStatus("disabled", "disabled")
        if (pause := of_job(job)) and pause.covers(self._now_us):
            return JobStatus("paused", "paused")
        if missed and result not in FAILURES:
            return JobStatus("acknowledged", "missed")
        return JobStatus("acknowledged" if result in FAILURES else "ok" if result == "success" else result, result)

    def _blocked(self, attributes: JobAttributes) -> JobStatus | None:
        """The status of a job that waits or cannot run."""
        job, uid = attributes.job, attributes.uid
        if uid in self._stalled:
            return JobStatus("late", "offline", f"{where.named(self._stalled[uid])} went offline")
        if job.disabled:
            return None
        if uid in self._awaited:
            return JobStatus("late", "waiting", where.waiting_for(self._awaited[uid]))
        if (job.lock or job.has_conditions) and (reason := self._service.wait_reason(uid)):
            return JobStatus(
                "late", "waiting", reason if reason.startswith(WAITING) else f"waiting for lock {job.lock}"
            )
        if late := self._late.get(uid):
            return JobStatus("late", "late", f"{span(self._now_us - late.scheduled_wall_us)} late on {late.agent}")
        if not job.tags or self._can_run(job):
            return None
        note = where.waiting_for(self._offline_matches(job))
        return (
            JobStatus("late", "waiting", note) if note else JobStatus("unrunnable", "unrunnable", WORDS["unrunnable"])
        )

    def _offline_matches(self, job: Job) -> Collection[str]:
        wanted = without_counts(job.tags)
        return [one.name for one in self.offline.values() if has_tags(wanted, one.tags, one.facts)]

    def _awaited_on(self, member: MemberView) -> set[int]:
        """The uids of the jobs that were due on an offline machine. Editing a job outdates its skipped runs."""
        service, due = self._service, {"agent": member.name, "until_wall_us": self._now_us}
        since_us = 0 if member.silent_us is None else self._now_us - member.silent_us
        armed = service.history(filters=due | {"status": Status.ARMED}, limit=AWAITED_MAX)
        skipped = service.history(
            filters=due | {"status": Status.SKIPPED, "since_wall_us": since_us}, limit=AWAITED_MAX
        )
        missed = {(one.uid, one.revision) for one in skipped if reason_of(one.reason) in OFFLINE_REASONS}
        return {one.uid for one in armed} | {
            uid
            for uid, revision in missed
            if any(view.revision == revision for view in service.jobs([service.job_name(uid)]))
        }
