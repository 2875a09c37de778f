"""Decides whether a scheduled time is done: it has succeeded on all machines, and in all descendants that were due."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import Literal, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from meshcron.domain.constants import DAY_US, HOUR_US, SECOND_US
from meshcron.domain.env_digest import env_digest
from meshcron.domain.model import (
    Execution,
    Job,
    Status,
    has_tags,
    is_manual_run,
    is_named_run,
    is_scheduled_run,
    lowest_count,
    runs_anywhere,
    without_counts,
)
from meshcron.domain.reasons import NOT_NEEDED, PARENT_FAILED, PARENT_NOT_NEEDED, SEVERAL_PARENTS, Reason, reason_of
from meshcron.domain.results import FAILURES, Attempt, last_attempts
from meshcron.domain.run_marks import is_custom_run
from meshcron.domain.run_variables import LOGICAL_TIME, as_of_us, given, inherited, logical_in, logical_us
from meshcron.service.reads.descendants import follows
from meshcron.service.reads.job_records import JobRecords, Record, is_range, missed_machines, parent_run_of
from meshcron.service.service import Service
from meshcron.service.sources import RoundSource
from meshcron.service.timeline import run_of

State = Literal["done", "open", "partial", "gap"]
Jobs = Mapping[str, JobRecords]


class Repeat(NamedTuple):
    """The run whose repeat would complete a job's work."""

    run_id: str
    """It is "" if no run can be repeated."""
    only_failed: bool
    """Whether it needs a repeat only on the machines where it failed."""


class MissingTime(NamedTuple):
    """A scheduled time of another job, which a descendant needs for a round."""

    at_us: int
    has_yet_to_succeed: bool


class PastTime(Struct):
    """A scheduled time of a job, and what has become of it."""

    at_us: int
    logical_us: int
    logical_text: str
    date: str
    is_daily: bool
    """Whether it is the only scheduled time of its logical date."""
    is_rescheduled: bool = False
    """Whether a run of an earlier schedule may have done the work of this gap."""
    state: State = "done"
    has_success: bool = False
    """Whether any run of the job itself has succeeded for it, with any variables."""
    repeats: dict[str, Repeat] = {}
    """What would complete it if it is partly done, by job."""
    missing: dict[str, MissingTime] = {}
    """What a descendant needs from other jobs for this round, by job."""
    history_from_us: int = 0
    """Set if its state is uncertain, because its records may have been pruned: the time from which none were."""


class _Work(NamedTuple):
    """What one job has done for the time that is being decided."""

    job: JobRecords
    records: list[Record]
    """Its executions and waiting runs for that time."""
    due_us: int
    """The scheduled time. For a descendant, the end of its parent's first success."""


def past_time(service: Service, job: Job, at_us: int) -> PastTime:
    """A scheduled time whose state is yet to be decided."""
    text, plain = service.schedules.logical_text(job, at_us), replace(job, jitter=0)
    time_us, date = logical_in({LOGICAL_TIME: text}), text.partition("T")[0]
    next_us = next(filter(None, service.schedules.between(plain, time_us + SECOND_US, time_us + DAY_US)), 0)
    midnight_us = logical_in({LOGICAL_TIME: f"{date}T00:00:00{text[19:]}"}) - HOUR_US  # summer time may have ended
    others = filter(None, chain([next_us], service.schedules.between(plain, midnight_us, time_us - 1)))
    is_daily = not any(service.schedules.logical_text(plain, other_us).startswith(date) for other_us in others)
    return PastTime(at_us, time_us, text, date, is_daily)


def decide(service: Service, jobs: Jobs, name: str, time: PastTime, digest: str) -> None:
    """Sets the state of a time of the job `name`, and what would complete it. The first state that applies wins:

    - open: the job or a descendant has an unfinished run for it, or a standalone job's machine has yet to report it.
    - gap: the job has succeeded on no machine.
    - partial: the job has succeeded on only some of its machines. Or a descendant has failed, was skipped with work
      left, lacks the run of another parent, or may have lost its records to pruning.
    - done: otherwise, also if a child was never triggered. This is the state with which `time` arrives.

    `jobs` has the job, its descendants and their parents. Only the job's runs with the variables `digest` count
    ("" = without variables), so a run with DRY_RUN=1 fills no gap. It does set `has_success`.
    """
    root = jobs[name]
    records = _of_root(root, time)
    time.has_success = _has_successful_run(records, time)

    records += root.covering(time.at_us)  # such as one skip for all times of a pause
    records = [record for record in records if env_digest(given(record.env)) == digest]
    records = [record for record in records if digest or not is_custom_run(record.run_id)]  # a dry run's descendant
    is_unreported = not digest and _is_unreported(service, root, time)
    # This sets `gap` or `partial`, and fills `repeats` and `missing`.
    has_open_run = _check_family(service, jobs, _Work(root, records, time.at_us), time)

    # A diamond: `dump` triggers `left` and `right`, which are the parents of `report`. If `right` has failed, `report`
    # seems to lack a success of `dump` itself. But the remedy is to repeat `right`, which is among the repeats.
    if name in time.missing and time.missing[name].has_yet_to_succeed:
        del time.missing[name]

    if has_open_run or is_unreported:
        time.state = "open"
    elif time.repeats or time.missing:
        time.state = "partial"


def _check_family(service: Service, jobs: Jobs, root: _Work, time: PastTime) -> bool:
    """Notes in `time` what a job and its descendants have left undone. Returns whether one of them has an open run.

    The children of a job are checked only if it is complete, and has no open run. So if `dump` triggers `load`, which
    triggers `report`, and `load` has failed, only `load` needs a repeat.
    """
    has_open_run = False
    complete_jobs = set[str]()
    queue = [root]
    for work in queue:  # it grows by the children; a job with several parents can be in it once for each
        job = work.job.view.job
        if job.name in complete_jobs:
            continue
        ended = _ended(work.records)
        is_complete = _is_complete(service, job, ended)
        if _is_uncertain(work, ended, is_complete=is_complete):
            time.history_from_us = max(time.history_from_us, work.job.complete_from_us)

        if len(ended) < len(work.records):
            has_open_run = True
        elif is_complete:
            complete_jobs.add(job.name)
            time.repeats.pop(job.name, None)  # the records found through another parent may have lacked the success
            queue += _children(service, jobs, work.job, ended, time)
        elif work is root and not any(map(_is_success, ended)):
            time.state = "gap"
        elif not ended:
            # A child that was never triggered leaves the time done, unless its record may have been pruned.
            if _may_be_pruned(work):
                time.state = "partial"
        elif not all(map(_was_not_due, ended)):
            # It has failed or was skipped, on some machines or on all. A skip such as "not needed" needs no repeat.
            time.repeats[job.name] = _repeat(service, work.job, ended)
    return has_open_run


def _may_be_pruned(work: _Work) -> bool:
    """Whether the work was due before the time from which the job's history is complete."""
    return work.due_us < work.job.complete_from_us


def _is_uncertain(work: _Work, ended: Sequence[Execution], *, is_complete: bool) -> bool:
    """Whether pruned records could change the conclusion about a job."""
    if not _may_be_pruned(work):
        return False
    if not is_complete:
        return True  # a failure is kept longer than its successful repeat
    # A run on web1 and web2 looks complete if only the success on web1 is left.
    return any(execution.run_id == work.job.cut_run for execution in ended)


def _is_unreported(service: Service, job: JobRecords, time: PastTime) -> bool:
    """Whether a machine of a standalone job may have run this time, but has not reported that far."""
    holders = service.catalog.holders.of(job.view.uid)
    return any(0 < holder.due_wall_us <= time.at_us for holder in holders)


def _has_successful_run(records: Sequence[Record], time: PastTime) -> bool:
    """Whether a run has succeeded as a whole. Of its attempts on a machine, only the last one counts."""
    executions = [record for record in records if isinstance(record, Execution)]
    return any(run_of(run, time.at_us).status == "success" for run in _runs(executions).values())


def _of_root(root: JobRecords, time: PastTime) -> list[Record]:
    """The records of the scheduled job for a time, with any variables, except for those that cover several times."""
    records: list[Record] = []
    for at_us in {time.at_us, time.logical_us}:  # with and without jitter; a record of protocol 8 has only the first
        records += root.by_time.get(at_us, ())
    return records + _of_date(root, records, time)


def _of_date(job: JobRecords, own: Sequence[Record], time: PastTime) -> list[Record]:
    """The other runs that can do the work of a daily time, such as a manual repair or a run of an earlier schedule."""
    scheduled = [record for record in (*own, *job.covering(time.at_us)) if is_scheduled_run(record.run_id)]
    start_us = min(
        (execution.started_wall_us for execution in _ended(scheduled) if execution.started_wall_us), default=time.at_us
    )
    found = []
    for record in job.by_date[time.date] if time.is_daily else ():
        is_plain = is_manual_run(record.run_id) and not as_of_us(record.env)
        is_early = (scheduled or is_plain) and record.scheduled_wall_us < start_us
        if not is_early and record not in own:
            found.append(record)
    return found


def _children(
    service: Service, jobs: Jobs, parent: JobRecords, ended: Sequence[Execution], time: PastTime
) -> Iterator[_Work]:
    """Yields the work of each child of a complete job. `ended` has the job's executions, at least one a success.

    A child with several parents runs once for each round, such as a day with `dump` at 10:00 and `sync` at 10:30. If
    it still waits for another parent, this notes that parent in `time.missing`, or yields that parent's open records.
    """
    successes = [execution for execution in ended if _is_success(execution)]
    first_success = min(successes, key=lambda execution: execution.index)
    last_end_us = max(execution.finished_wall_us for execution in successes)

    for name in parent.view.dependents:
        child = jobs.get(name)
        if not child or not follows(child.view, "success"):
            continue  # it is disabled, or runs only after a failure
        if child.view.job.has_several_parents and is_custom_run(first_success.run_id):
            continue

        # `rounds` is None for a child with one parent. `period` has the logical times of the round. It is also None
        # if this parent has no run for each round, such as an hourly one beside a daily one.
        rounds = service.schedules.rounds(child.view.job)
        period = rounds.period(parent.view.uid, time.logical_us) if rounds else None
        span = _round_span(time, first_success, period)
        of_round = child.within(span, rounds, parent.view.uid) if child.view.job.has_several_parents else []

        records = _of_child(child, ended, first_success, time, of_round)
        if rounds and period:
            records = [record for record in records if not _is_for_other_round(record, rounds, parent, span)]
        if not records and child.view.created_wall_us > last_end_us:
            continue  # a child that was added on Tuesday was not due on Monday

        if rounds and period and _has_not_run(records):
            if records or _awaits_other_parents(rounds, period, parent, successes):
                records = _check_open_round(service, jobs, rounds, period, records, time)
        elif rounds:
            # The skip "parent failed" is no work of its own, because the next complete round starts the child.
            records = [record for record in records if not record.reason.startswith(PARENT_FAILED)]
        yield _Work(child, records, first_success.finished_wall_us)


def _is_for_other_round(record: Record, rounds: RoundSource, parent: JobRecords, span: range) -> bool:
    """Whether a user has requested this run of a child for a time of another round.

    With parents at 23:00 and 00:00, a run for Tuesday 00:00 has the date of Tuesday's first parent, but does the work
    of the night before.
    """
    is_requested = as_of_us(record.env) and not parent_run_of(record)
    return bool(is_requested) and rounds.time_us(parent.view.uid, record) not in span


def _has_not_run(records: Sequence[Record]) -> bool:
    """Whether a child has no records, or only skips that its parents have caused."""
    return all(record.reason.startswith((PARENT_FAILED, SEVERAL_PARENTS)) for record in records)


def _awaits_other_parents(
    rounds: RoundSource, period: range, parent: JobRecords, successes: Sequence[Execution]
) -> bool:
    """Whether a child without records for a round is held up by its other parents. Otherwise it was never triggered.

    That is so if this parent's result still waits for theirs, or if this parent was run for a past time.
    """
    parents_without_unused_result = rounds.missing(period.start)
    is_waiting = parent.view.job.name not in parents_without_unused_result
    is_repeated = any(as_of_us(execution.env) for execution in successes)
    return is_waiting or is_repeated


def _round_span(time: PastTime, first_success: Execution, period: range | None) -> range:
    """The logical times that the run of a child with several parents can have, if it follows this time of a parent."""
    # If this parent has no run for each round, only its own time counts.
    span = period or range(time.logical_us, time.logical_us + 1)

    # The parent may have run by an earlier schedule. If the span begins at 11:00, but the parent's success for that
    # date has the time 10:00, the whole span moves back by an hour. It never moves forward.
    moved_us = max(0, span.start - logical_us(first_success))
    return range(span.start - moved_us, span.stop - moved_us)


def _of_child(
    child: JobRecords,
    parent_executions: Sequence[Execution],
    first_success: Execution,
    time: PastTime,
    of_round: list[Record],
) -> list[Record]:
    """The records of a child for a time: those that its parent's runs have triggered, and others for the same work.

    `first_success` is the parent's first success for the time. `of_round` has the child's records in the time's round,
    if it has several parents. A record can occur twice in the result.
    """
    triggered = _triggered_by(child, parent_executions)
    others = _for_same_time(child, time, of_round)
    if time.is_daily and (triggered or others):
        # `load` has failed after Saturday's `dump`. A plain `meshcron run load` later that Saturday repairs it.
        # A manual run only repairs: without another record for this time, it does not count.
        others += _manual_runs(child, time.date, since_us=first_success.finished_wall_us)

    # The others count only with the variables that the child would inherit from the parent, so a dry run does not.
    variables = given(inherited(child.view.job, first_success.env))
    others = [record for record in others if is_custom_run(first_success.run_id) or not is_custom_run(record.run_id)]
    records = triggered + [record for record in others if given(record.env) == variables]

    # A child with `when: always` may have succeeded after the parent's failure. It must succeed again after the
    # parent's successful repeat. `index` orders the executions. Earlier failures and skips stay.
    return [record for record in records if not (_is_success(record) and record.index < first_success.index)]


def _triggered_by(child: JobRecords, parent_executions: Sequence[Execution]) -> list[Record]:
    """The records that these executions have caused in a child, with their repeats. They need no logical time."""
    # A parent's record of several times, such as the skip for a whole pause, links the child to none of those times.
    run_ids = {execution.run_id for execution in parent_executions if not is_range(execution)}
    records: list[Record] = []
    for run_id in run_ids:
        records += child.by_parent_run.get(run_id, ())

    # One record of the child can cover several triggers. It counts if the parent has ended within its range.
    for execution in parent_executions:
        records += [record for record in child.covering(execution.finished_wall_us) if parent_run_of(record)]
    return records


def _for_same_time(child: JobRecords, time: PastTime, of_round: list[Record]) -> list[Record]:
    """The records of a child that belong to a time by their logical time. A run of its own schedule never does."""
    if of_round:
        # Another parent may have triggered the run of this round, or a user has requested it with `--as-of`.
        return [record for record in of_round if parent_run_of(record) or as_of_us(record.env)]
    # Only `meshcron run CHILD --as-of TIME` remains.
    same_time = child.by_time.get(time.logical_us, ())
    return [record for record in same_time if as_of_us(record.env) and not parent_run_of(record)]


def _manual_runs(child: JobRecords, date: str, since_us: int) -> list[Record]:
    """A child's manual runs with this logical date, from a wall time on, except for repeats of triggered runs."""
    manual = [record for record in child.by_date[date] if is_manual_run(record.run_id) and not parent_run_of(record)]
    return [record for record in manual if record.scheduled_wall_us >= since_us]


def _check_open_round(
    service: Service, jobs: Jobs, rounds: RoundSource, period: range, skips: list[Record], time: PastTime
) -> list[Record]:
    """Notes in `time.missing` what a child that has not run lacks in a round. Returns the records to judge it by.

    Those are the records of a parent that has an open run. Otherwise they are the child's `skips`, if no parent
    has failed, because a repeat of the skipped run then completes the round.
    """
    ticks_by_parent = rounds.times(period.start)
    if not ticks_by_parent:
        return []  # a parent has no time in this round, as at a weekend

    failed = dict[str, MissingTime]()
    used = dict[str, MissingTime]()
    has_repeated_parent = False
    for name, ticks in ticks_by_parent.items():
        # A root is a scheduled job that leads to this parent, or the parent itself.
        parent = jobs[name]
        due_us_by_root = {root: _due_us(service, root, tick) for root, tick in ticks.items()}
        if not all(due_us_by_root.values()):
            return []  # a time is in the future or excluded, so the child is not due
        if name not in ticks and not follows(parent.view, "success"):
            return []  # no success of its roots triggers this parent

        span = range(min(period.start, *ticks.values()), period.stop)
        records = parent.within(span, rounds, parent.view.uid)
        for root, due_us in due_us_by_root.items():
            records += _of_date(parent, records, past_time(service, service.job(root).job, due_us))
        ended = _ended(records)
        if ended and all(map(_was_not_due, ended)):
            return []
        has_repeated_parent |= any(as_of_us(execution.env) for execution in ended)

        if not _is_complete(service, parent.view.job, ended):
            if len(ended) < len(records):
                return records
            failed |= {root: MissingTime(at_us, has_yet_to_succeed=True) for root, at_us in due_us_by_root.items()}
        elif name in rounds.missing(period.start):
            # A success cannot start the child if it was used, is older than the child, or was stored at protocol 9.
            used |= {root: MissingTime(at_us, has_yet_to_succeed=False) for root, at_us in due_us_by_root.items()}

    if failed:
        time.missing |= failed
        return []
    if has_repeated_parent and not skips:
        time.missing |= used
    return skips


def _due_us(service: Service, name: str, tick: int) -> int:
    """A job's logical time with its jitter; 0 if it is in the future, or excluded by a blackout or calendar."""
    job, now_us = service.job(name).job, service.cluster.cluster_wall_us()
    return next(service.schedules.between(job, tick, min(tick + job.jitter, now_us)), 0) or 0


def _ended(records: Sequence[Record]) -> list[Execution]:
    return [record for record in records if isinstance(record, Execution) and record.status.final]


def _is_success(record: Record) -> bool:
    return isinstance(record, Execution) and record.status is Status.SUCCESS


def _is_complete(service: Service, job: Job, ended: Sequence[Execution]) -> bool:
    """Whether the successes cover the machines of one whole run. If there was none, today's matching machines count."""
    succeeded = {execution.agent for execution in ended if _is_success(execution)}
    if not succeeded:
        return False
    wanted = _machines_of_whole_runs(ended) or [_matching_machines(service, job)]
    count = _needed_machine_count(job)
    if count:
        return any(len(succeeded) >= min(count, len(machines)) for machines in wanted)
    return any(machines <= succeeded for machines in wanted)


def _machines_of_whole_runs(ended: Sequence[Execution]) -> list[set[str]]:
    """The machines on which each run was due, except for the runs whose machines a user has chosen."""
    machines_by_run = defaultdict[str, set[str]](set)
    for run_id, run in _runs(ended).items():
        is_manual = is_manual_run(run_id)
        if is_manual and is_named_run(run_id):
            continue
        # A run that no user has started can have several IDs: those of a standalone job, and of a machine's skipped
        # times. They share one key.
        key = run_id if is_manual else ""
        due = [execution for execution in run if not _was_not_due(execution)]
        machines_by_run[key] |= {execution.agent for execution in due if execution.agent}
    return [machines for machines in machines_by_run.values() if machines]


def _matching_machines(service: Service, job: Job) -> set[str]:
    tags = without_counts(job.tags)
    return {member.name for member in service.cluster.member_views() if has_tags(tags, member.tags, member.facts)}


def _needed_machine_count(job: Job) -> int:
    """On how many machines, whichever they are, a job must succeed. 0 means all machines of the run."""
    if runs_anywhere(job):
        return 1
    return 0 if job.on_parent else lowest_count(job.tags)


def _was_not_due(execution: Execution) -> bool:
    """Whether a skip leaves no work undone. A blackout or calendar skips a run for a past time by the wrong date."""
    is_excluded = reason_of(execution.reason) in (Reason.BLACKOUT, Reason.CALENDAR) and not as_of_us(execution.env)
    return execution.status is Status.SKIPPED and (
        is_excluded or execution.reason.startswith((NOT_NEEDED, PARENT_NOT_NEEDED))
    )


def _repeat(service: Service, job: JobRecords, ended: Sequence[Execution]) -> Repeat:
    """The newest run whose repeat reaches a machine without a success, and whether `only_failed` applies to it."""
    succeeded = {execution.agent for execution in ended if execution.status is Status.SUCCESS}
    children = (child.job for child in service.jobs(job.view.dependents))
    may_select = not any(child.on_parent and not child.disabled for child in children)
    for run_id, run in reversed(_runs([execution for execution in ended if not is_range(execution)]).items()):
        if not is_named_run(run_id) or any(execution.agent not in succeeded for execution in run):
            failed = {execution.agent for execution in run if execution.status in FAILURES}
            failed |= missed_machines(service, job.view.job, run)
            return Repeat(run_id, only_failed=may_select and bool(failed - succeeded) and bool(succeeded))
    return Repeat("", only_failed=False)


def _runs(ended: Sequence[Execution]) -> dict[str, list[Execution]]:
    """The last attempts of each run, the oldest run first."""
    runs = defaultdict[str, list[Execution]](list)
    for execution in sorted(
        {execution.id: execution for execution in ended}.values(), key=lambda execution: execution.index
    ):
        runs[execution.run_id].append(execution)
    return {run_id: last_attempts(run, _attempt) for run_id, run in runs.items()}


def _attempt(execution: Execution) -> Attempt:
    return Attempt(execution.attempt, execution.agent, execution.status)
