"""Decides whether a scheduled time is done: it has succeeded on all machines, and in all descendants that were due."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import Literal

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
from meshcron.domain.run_variables import LOGICAL_TIME, as_of_us, given, inherited, logical_in, logical_us
from meshcron.service.reads.descendants import follows
from meshcron.service.reads.job_records import JobRecords, Record, is_range, missed_machines, parent_run_of
from meshcron.service.service import Service
from meshcron.service.sources import RoundSource
from meshcron.service.timeline import run_of

State = Literal["done", "open", "partial", "gap"]
Jobs = Mapping[str, JobRecords]


class PastTime(Struct):
    """A scheduled time of a job, and what has become of it."""

    at_us: int
    logical_us: int
    logical_text: str
    next_us: int
    """The next logical time, but at most a day later. Up to protocol 9, it stands for the end of the round."""
    date: str
    is_daily: bool
    """Whether it is the only scheduled time of its logical date."""
    is_rescheduled: bool = False
    """Whether a run of an earlier schedule may have done the work of this gap."""
    state: State = "done"
    has_success: bool = False
    """Whether any run of the job itself has succeeded for it, with any variables."""
    repeats: dict[str, tuple[str, bool]] = {}
    """By job, if it is partly done: the run to repeat ("" = none can be), and whether only where it failed."""
    missing: dict[str, tuple[int, bool]] = {}
    """The other jobs that a descendant needs for this round: the time of each, and whether it has yet to succeed."""
    history_from_us: int = 0
    """Set if its state is uncertain, because its records may have been pruned: the time from which none were."""


def past_time(service: Service, job: Job, at_us: int) -> PastTime:
    """A scheduled time whose state is yet to be decided."""
    text, plain = service.schedules.logical_text(job, at_us), replace(job, jitter=0)
    time_us, date = logical_in({LOGICAL_TIME: text}), text.partition("T")[0]
    next_us = next(filter(None, service.schedules.between(plain, time_us + SECOND_US, time_us + DAY_US)), 0)
    midnight_us = logical_in({LOGICAL_TIME: f"{date}T00:00:00{text[19:]}"}) - HOUR_US  # summer time may have ended
    others = filter(None, chain([next_us], service.schedules.between(plain, midnight_us, time_us - 1)))
    is_daily = not any(service.schedules.logical_text(plain, one).startswith(date) for one in others)
    return PastTime(at_us, time_us, text, next_us or time_us + DAY_US, date, is_daily)


def decide(service: Service, jobs: Jobs, name: str, time: PastTime, digest: str) -> None:
    """Sets the state of a time. `jobs` has the job, its descendants and their parents. `digest` selects variables."""
    root = jobs[name]
    own = [one for at_us in {time.at_us, time.logical_us} for one in root.by_time.get(at_us, ())]
    own += _of_date(root, own, time)
    runs = _runs([one for one in own if isinstance(one, Execution)]).values()
    time.has_success = any(run_of(run, time.at_us).status == "success" for run in runs)
    own = [one for one in (*own, *root.covering(time.at_us)) if env_digest(given(one.env)) == digest]
    holders = () if digest else service.catalog.holders.of(root.view.uid)
    is_open = any(0 < one.due_wall_us <= time.at_us for one in holders)  # a standalone job's machine may have run it
    queue, complete = [(root, own, time.at_us)], set[str]()
    for job, records, due_us in queue:
        if job.view.job.name in complete:
            continue
        ended = _ended(records)
        is_complete = _is_complete(service, job.view.job, ended)
        if due_us < job.complete_from_us and (not is_complete or any(one.run_id == job.cut_run for one in ended)):
            time.history_from_us = max(time.history_from_us, job.complete_from_us)
        if len(ended) < len(records):
            is_open = True
        elif is_complete:
            complete.add(job.view.job.name)
            time.repeats.pop(job.view.job.name, None)
            queue += _children(service, jobs, job, ended, time)
        elif job is root and not any(map(_is_success, ended)):
            time.state = "gap"
        elif not all(map(_was_not_due, ended)):
            time.repeats[job.view.job.name] = _repeat(service, job, ended)
        elif not ended and due_us < job.complete_from_us:
            time.state = "partial"
    if name in time.missing and time.missing[name][1]:
        del time.missing[name]  # a branch of a diamond, which is among the repeats if it was due
    if is_open:
        time.state = "open"
    elif time.repeats or time.missing:
        time.state = "partial"


def _of_date(job: JobRecords, own: Sequence[Record], time: PastTime) -> list[Record]:
    """The other runs that can do the work of a daily time, such as a manual repair or a run of an earlier schedule."""
    scheduled = [one for one in (*own, *job.covering(time.at_us)) if is_scheduled_run(one.run_id)]
    start_us = min((one.started_wall_us for one in _ended(scheduled) if one.started_wall_us), default=time.at_us)
    found = []
    for one in job.by_date[time.date] if time.is_daily else ():
        is_plain = is_manual_run(one.run_id) and not as_of_us(one.env)
        is_early = (scheduled or is_plain) and one.scheduled_wall_us < start_us
        if not is_early and one not in own:
            found.append(one)
    return found


def _children(
    service: Service, jobs: Jobs, parent: JobRecords, ended: Sequence[Execution], time: PastTime
) -> Iterator[tuple[JobRecords, list[Record], int]]:
    """Yields each child of a job that has succeeded, with its records and the time at which it was due."""
    successes = [one for one in ended if _is_success(one)]
    first = min(successes, key=lambda one: one.index)
    for child in (one for one in map(jobs.get, parent.view.dependents) if one and follows(one.view, "success")):
        rounds = service.schedules.rounds(child.view.job)
        period = rounds.period(parent.view.uid, time.logical_us) if rounds else None
        span = period or range(time.logical_us, time.logical_us + 1 if rounds else time.next_us)
        moved_us = max(0, span.start - logical_us(first))  # the parent ran by an earlier schedule
        span = range(span.start - moved_us, span.stop - moved_us)
        of_round = child.within(span, rounds, parent.view.uid) if child.view.job.has_several_parents else []
        found = _of_child(child, ended, first, time, of_round)
        if not found and child.view.created_wall_us > max(one.finished_wall_us for one in successes):
            continue
        if rounds and period and all(one.reason.startswith((PARENT_FAILED, SEVERAL_PARENTS)) for one in found):
            is_waiting = parent.view.job.name not in rounds.missing(period.start)
            if found or is_waiting or any(as_of_us(one.env) for one in successes):
                found = _of_open_round(service, jobs, rounds, period, found, time)
        elif rounds:  # such a skip is no work of its own, because the next complete round starts the child
            found = [one for one in found if not one.reason.startswith(PARENT_FAILED)]
        yield child, found, first.finished_wall_us


def _of_child(
    child: JobRecords, parent: Sequence[Execution], first: Execution, time: PastTime, of_round: list[Record]
) -> list[Record]:
    """The records of a child for a time. Its success counts only after `first`, the first success of its parent.

    The link to the parent's run also finds records that have no logical time.
    """
    env = given(inherited(child.view.job, first.env))
    run_ids = {one.run_id for one in parent if not is_range(one)}
    found = [one for run_id in run_ids for one in child.by_parent_run.get(run_id, ())]
    found += [one for each in parent for one in child.covering(each.finished_wall_us) if parent_run_of(one)]
    alike = of_round or [one for one in child.by_time.get(time.logical_us, ()) if not parent_run_of(one)]
    alike = [one for one in alike if parent_run_of(one) or as_of_us(one.env)]
    if time.is_daily:
        manual = (one for one in child.by_date[time.date] if is_manual_run(one.run_id) and not parent_run_of(one))
        alike += [one for one in manual if found + alike and one.scheduled_wall_us >= first.finished_wall_us]
    found += [one for one in alike if given(one.env) == env]
    return [one for one in found if not (_is_success(one) and one.index < first.index)]


def _of_open_round(
    service: Service, jobs: Jobs, rounds: RoundSource, period: range, skips: list[Record], time: PastTime
) -> list[Record]:
    """Notes the parents that a child lacks in a round. Returns their open runs, or the skips that need a repeat."""
    failed, used = dict[str, tuple[int, bool]](), dict[str, tuple[int, bool]]()
    times, is_repeated = rounds.times(period.start), False
    for name, ticks in times.items():
        parent, due = jobs[name], {root: _due_us(service, root, tick) for root, tick in ticks.items()}
        records = parent.within(range(min(period.start, *ticks.values()), period.stop), rounds, parent.view.uid)
        for root in filter(due.get, due):
            records += _of_date(parent, records, past_time(service, service.job(root).job, due[root]))
        ended = _ended(records)
        is_repeated |= any(as_of_us(one.env) for one in ended)
        is_due = all(due.values()) and (name in due or follows(parent.view, "success"))
        if not is_due or (ended and all(map(_was_not_due, ended))):
            return []
        if _is_complete(service, parent.view.job, ended):
            used |= {root: (at_us, False) for root, at_us in due.items() if name in rounds.missing(period.start)}
        elif len(ended) < len(records):
            return records
        else:
            failed |= {root: (at_us, True) for root, at_us in due.items()}
    # A success cannot start the child if it was used, or is older than the child or the upgrade to protocol 10.
    time.missing |= failed or (used if is_repeated and not skips else {})
    return skips if times and not failed else []


def _due_us(service: Service, name: str, tick: int) -> int:
    """A job's logical time with its jitter; 0 if it is in the future, or excluded by a blackout or calendar."""
    job, now_us = service.job(name).job, service.cluster.cluster_wall_us()
    return next(service.schedules.between(job, tick, min(tick + job.jitter, now_us)), 0) or 0


def _ended(records: Sequence[Record]) -> list[Execution]:
    return [one for one in records if isinstance(one, Execution) and one.status.final]


def _is_success(one: Record) -> bool:
    return isinstance(one, Execution) and one.status is Status.SUCCESS


def _is_complete(service: Service, job: Job, ended: Sequence[Execution]) -> bool:
    """Whether the successes cover the machines of one whole run. If there was none, today's matching machines count.

    A run that no user has started can have several IDs: those of a standalone job, and of a machine's skipped times.
    """
    whole = defaultdict[str, set[str]](set)
    for run_id, run in _runs(ended).items():
        if not (is_manual_run(run_id) and is_named_run(run_id)):
            machines = {one.agent for one in run if one.agent and not _was_not_due(one)}
            whole[run_id if is_manual_run(run_id) else ""] |= machines
    succeeded = {one.agent for one in ended if _is_success(one)}
    tags, members = without_counts(job.tags), service.cluster.member_views()
    matching = {one.name for one in members if has_tags(tags, one.tags, one.facts)}
    wanted = [*filter(None, whole.values())] or [matching]
    count = 1 if runs_anywhere(job) else 0 if job.on_parent else lowest_count(job.tags)
    if not succeeded:
        return False
    return any(len(succeeded) >= min(count, len(one)) if count else one <= succeeded for one in wanted)


def _was_not_due(one: Execution) -> bool:
    """Whether a skip leaves no work undone. A blackout or calendar skips a run for a past time by the wrong date."""
    is_excluded = reason_of(one.reason) in (Reason.BLACKOUT, Reason.CALENDAR) and not as_of_us(one.env)
    return one.status is Status.SKIPPED and (is_excluded or one.reason.startswith((NOT_NEEDED, PARENT_NOT_NEEDED)))


def _repeat(service: Service, job: JobRecords, ended: Sequence[Execution]) -> tuple[str, bool]:
    """The newest run whose repeat reaches a machine without a success, and whether `only_failed` applies to it."""
    succeeded = {one.agent for one in ended if one.status is Status.SUCCESS}
    children = (one.job for one in service.jobs(job.view.dependents))
    may_select = not any(child.on_parent and not child.disabled for child in children)
    for run_id, run in reversed(_runs([one for one in ended if not is_range(one)]).items()):
        if not is_named_run(run_id) or any(one.agent not in succeeded for one in run):
            failed = {one.agent for one in run if one.status in FAILURES} | missed_machines(service, job.view.job, run)
            return run_id, may_select and bool(failed - succeeded) and bool(succeeded)
    return "", False


def _runs(ended: Sequence[Execution]) -> dict[str, list[Execution]]:
    """The last attempts of each run, the oldest run first."""
    runs = defaultdict[str, list[Execution]](list)
    for one in sorted({one.id: one for one in ended}.values(), key=lambda one: one.index):
        runs[one.run_id].append(one)
    return {run_id: last_attempts(run, _attempt) for run_id, run in runs.items()}


def _attempt(one: Execution) -> Attempt:
    return Attempt(one.attempt, one.agent, one.status)
