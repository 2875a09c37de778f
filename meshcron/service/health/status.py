"""Decides the status of a job. Every surface shows this result, and decides nothing itself."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from meshcron.domain.health import UNREPORTED, Health, Problem, RunWarning, overdue_words, problems_of
from meshcron.domain.model import Job, Status
from meshcron.domain.pauses import of_job, pausing_failures, time_words
from meshcron.domain.reasons import (
    WAITING,
    names,
    reworded,
    sleep_words,
)
from meshcron.domain.results import FAILURES, warning_words, worst
from meshcron.service.cluster_views import MemberView
from meshcron.service.health.holds import Hold, Holds
from meshcron.service.health.words import Word
from meshcron.service.seen import covers
from meshcron.service.sources import CatalogSource, JobAttributes
from meshcron.service.standalone import Note

Sentence = tuple[str | int, ...]
"""Text and wall times, which each surface shows in its own zone."""

_FAILED = {"failed": "failed", "timeout": "timed out", "lost": "was lost"}

_RESULTS: Mapping[str, tuple[Word, str]] = {
    "success": ("ok", "The last run succeeded."),
    "killed": ("killed", "The last run was killed."),
    "skipped": ("skipped", "The last run was skipped."),
    "": ("new", "The job has not run yet."),
}


class JobStatus(Struct, frozen=True):
    """The status of a job, and why it has that status."""

    status: Word
    why: Sentence
    result: str = ""
    """The worst last result among its machines, such as `success` or `timeout`; "" = none."""
    needs_attention: bool = False
    """True if it has failed, is overdue, has missed a run or is unreported, and nobody has acknowledged that."""
    is_running: bool = False
    note: str = ""
    """What keeps it from running, in a few words. A wait for a sleeping machine is only noted here."""
    asleep: tuple[str, ...] = ()
    """Its machines, and those that it needs, that are asleep."""
    problems: tuple[Problem, ...] = ()
    """Its failed and missed runs that no later run has replaced, including acknowledged ones; newest first."""
    overdue_wall_us: int = 0
    """Since when it has been overdue, whatever its status; 0 = it is not."""
    unreported_wall_us: int = 0
    """The oldest scheduled time that a machine of a standalone job has not reported; 0 = none."""
    blocking_run_id: str = ""
    """The run that is in the way of an overdue job, if that is known."""
    is_expected_wait: bool = False
    """True if it is `waiting` as a user asked, and has plenty of time left."""
    warning_code: int | None = None
    """The exit code, if the last success on one of its machines had a warning. That is no reason for `is_warning`."""

    @property
    def is_warning(self) -> bool:
        """Whether the job needs attention, or probably will if nothing changes."""
        is_held = self.status in ("unrunnable", "no_report", "waiting")
        return self.needs_attention or (is_held and not self.is_expected_wait)

    def reason(self, time: Callable[[int], str] = time_words) -> str:
        """The sentence that says why, with its times formatted by `time`."""
        return "".join(one if isinstance(one, str) else time(one) for one in self.why)


class _Verdict(NamedTuple):
    """A status and its reason, with the run that is in the way of an overdue job."""

    status: Word
    why: Sentence
    run_id: str = ""


class Statuses:
    """Finds the status of jobs at one moment, from memory alone.

    `notes` are those of the standalone jobs. `from_history` replaces the health records until the cluster has them.
    """

    def __init__(
        self,
        catalog: CatalogSource,
        members: Sequence[MemberView],
        now_us: int,
        notes: Callable[[int], Sequence[Note]] = lambda _: (),
        from_history: Callable[[JobAttributes], Health] | None = None,
        is_blacked_out: Callable[[Job], bool] = lambda _: False,
    ) -> None:
        self._catalog, self._now_us = catalog, now_us
        self._from_history = None if catalog.health.is_derived else from_history
        self._holds = Holds(catalog, members, now_us, notes, is_blacked_out, shows_retries=not self._from_history)
        self._plain: dict[object, JobStatus] = {}

    def of(self, attrs: JobAttributes) -> JobStatus:
        """The status of a job.

        That of most jobs follows from their last result and their machines alone, so such jobs share one status. The
        Overview calls this for every job, so the usual path makes few calls.
        """
        job, uid, catalog = attrs.job, attrs.uid, self._catalog
        records: Collection[Health] = ()
        if self._from_history:
            records = (self._from_history(attrs),)
        elif job.listed and (by_machine := catalog.health.by_job.get(uid)):
            records = by_machine.values()
        result = ""
        for one in records:
            if one.problems or one.overdue or one.warning:
                return self._status(attrs, records, _result(attrs, records))
            result = one.result
        if len(records) > 1 or not result or result in FAILURES:  # otherwise the only record has the result
            result = _result(attrs, records)
        if (
            attrs.open_ids
            or job.disabled
            or job.paused_until
            or uid in catalog.pending
            or uid in catalog.holders.by_job
            or (job.parent_jobs and self._holds.pause_by_parents(attrs))
            or (job.blackout and self._holds.is_blacked_out(job))
        ):
            return self._status(attrs, records, result)
        key: object = result
        if job.tags or job.needs or self._holds.has_unavailable_machines:
            tags = tuple(job.tags.items()) if job.tags else ()
            key = result, job.executor, job.container, job.on_parent, job.needs, tags
        return self._plain.get(key) or self._plain.setdefault(key, self._status(attrs, records, result))

    def _status(self, attrs: JobAttributes, records: Collection[Health], result: str) -> JobStatus:
        job, hold, asleep = attrs.job, self._holds.of(attrs), self._holds.asleep_machines(attrs.job)
        is_running = any(
            one.status is Status.RUNNING and one.node_id not in self._holds.offline for one in self._holds.open(attrs)
        )
        problems = sorted((one for health in records for one in problems_of(job, health)), key=_newest_first)
        if failures := [one.status for one in problems if one.status in FAILURES]:
            result = worst(failures)
        trouble = None if job.disabled else self._trouble(attrs, records, problems, is_acknowledged=False)
        known = trouble or (None if job.disabled else self._trouble(attrs, records, problems, is_acknowledged=True))
        status, why = trouble[:2] if trouble else self._without_trouble(job, known, result, hold, is_running=is_running)
        if status == "new" and any(one.status is Status.RUNNING for one in self._holds.open(attrs)):
            why = ("The first run has not finished.",)
        warnings = sorted((one.warning for one in records if one.warning), key=lambda one: one.machine)
        if status == "ok" and warnings:
            why = (f"The last run succeeded {', and '.join(_warning_clauses(warnings))}.",)
        if asleep and status in ("ok", "new", "skipped", "killed"):
            why = *why, f" {_sentence(hold.note if hold else sleep_words(asleep))}"
        return JobStatus(
            status,
            why,
            result,
            needs_attention=trouble is not None,
            is_running=is_running,
            note="paused" if trouble and pausing_failures(job) else hold.note if hold else "",
            asleep=asleep,
            problems=tuple(problems),
            overdue_wall_us=min((one.overdue.since_wall_us for one in records if one.overdue), default=0),
            unreported_wall_us=min(
                (one.since_wall_us for one in self._holds.notes_of(attrs.uid) if one.kind == "no_report"), default=0
            ),
            blocking_run_id=known.run_id if known else "",
            is_expected_wait=status == "waiting" and hold is not None and hold.is_expected,
            warning_code=warnings[0].exit_code if warnings else None,
        )

    # Problems

    def _trouble(
        self, attrs: JobAttributes, records: Collection[Health], problems: Sequence[Problem], *, is_acknowledged: bool
    ) -> _Verdict | None:
        """The status and its reason, if the job has problems. With `is_acknowledged`, acknowledged ones count too."""
        whole = any(problems_of(attrs.job, one) for one in records if not one.node_id)
        overdue = [
            one
            for one in records
            if one.overdue
            and (one.overdue.is_reported or not (whole or one.problems))  # otherwise those problems describe it
            and (is_acknowledged or not covers(attrs, one.overdue))
        ]
        found = [one for one in problems if is_acknowledged or not covers(attrs, one)]
        failed = [one for one in found if one.status in FAILURES]
        newest = max((one.overdue.index for one in overdue if one.overdue), default=-1)
        if failed and max(one.index for one in failed) > newest:
            alike = [one for one in failed if one.status == failed[0].status]
            return _Verdict("failed", _problem_words(f"The last run {_FAILED[failed[0].status]}", alike))
        if overdue:
            first = min(overdue, key=lambda one: (one.success_wall_us, one.machine))
            subject = f"On {names(one.machine for one in overdue)}, the job" if first.machine else "The job"
            obstacle = self._catalog.obstacle(attrs.uid, first.node_id, self._now_us)
            success_us = max(one.success_wall_us for one in overdue)  # the sentence must hold for all of them
            return _Verdict("overdue", overdue_words(subject, success_us, obstacle), obstacle.run_id)
        if missed := [one for one in found if one.status != UNREPORTED]:
            return _Verdict("missed", ("The run of ", missed[0].due_wall_us, *_problem_words(" did not start", missed)))
        if found:
            machines, since_us = names(one.machine for one in found), min(one.due_wall_us for one in found)
            return _Verdict(
                "no_report", (f"No report from {machines} since ", since_us, ". The job may have run there.")
            )
        return None

    def _without_trouble(
        self, job: Job, known: _Verdict | None, result: str, hold: Hold | None, *, is_running: bool
    ) -> tuple[Word, Sentence]:
        """The status of a job that needs no attention. `known` describes its acknowledged problems."""
        pause = of_job(job)
        acknowledged: tuple[Word, Sentence] | None = (
            ("acknowledged", (*known.why, " This was acknowledged.")) if known else None
        )
        if acknowledged and known and known.status == "overdue":  # a run that hangs must not look normal
            return acknowledged
        if is_running and not (hold and hold.status == "no_report"):
            return "running", ("The job is running.",)
        if hold and hold.status and hold.status != "paused":
            since = (" since ", hold.since_wall_us) if hold.since_wall_us else ()
            return hold.status, (_sentence(hold.note)[:-1], *since, ".")
        if job.disabled:
            return "disabled", ("The job is disabled.",)
        if pause and pause.covers(self._now_us):
            return "paused", (
                "The job is paused",
                *((" until ", pause.until_wall_us) if pause.until_wall_us else ()),
                ".",
            )
        if hold and hold.pause:
            until = (" until ", hold.pause.until_wall_us) if hold.pause.until_wall_us else ()
            return "paused", (_sentence(hold.note)[:-1], *until, ".")
        if acknowledged:
            return acknowledged
        if hold and hold.status:
            return hold.status, (_sentence(hold.note),)
        status, why = _RESULTS[result]
        return status, (why,)


def _result(attrs: JobAttributes, records: Collection[Health]) -> str:
    """The last result of a job, apart from its problems. That of its machines comes before that of the whole job."""
    as_a_whole = on_machines = ""
    for one in records:
        if (result := one.result) == "skipped":
            return "skipped"
        if not one.node_id:
            as_a_whole = result
        elif on_machines != "killed" and (result == "killed" or result > on_machines):
            on_machines = result
    found = on_machines or as_a_whole or attrs.last_status
    if found in FAILURES:  # the problems decide whether it still counts
        return Status.SUCCESS.value if attrs.last_success_wall_us else Status.SKIPPED.value
    return found


def _warning_clauses(warnings: Sequence[RunWarning]) -> Iterable[str]:
    """For each exit code, the words for its warning and its machines."""
    for code in dict.fromkeys(one.exit_code for one in warnings):
        where = names(one.machine for one in warnings if one.machine and one.exit_code == code)
        yield f"{warning_words(code)}{f' on {where}' if where else ''}"


def _newest_first(problem: Problem) -> tuple[int, int, str]:
    return -problem.index, -problem.due_wall_us, problem.machine


def _problem_words(what: str, problems: Sequence[Problem]) -> Sentence:
    where, reason = names(one.machine for one in problems if one.machine), reworded(problems[0].reason)
    return (f"{what}{f' on {where}' if where else ''}{f': {reason}' if reason else ''}.",)


def _sentence(note: str) -> str:
    """A note as a sentence. One that begins with the name of a machine keeps its case."""
    return (
        f"{note[:1].upper() if note.startswith((WAITING, 'no ', 'paused ', 'the ', 'its ')) else note[:1]}{note[1:]}."
    )
