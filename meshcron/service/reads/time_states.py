"""Decides whether a scheduled time is done: it has succeeded on all machines, and in all descendants that were due."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Literal

from msgspec import Struct

from meshcron.domain.env_digest import env_digest
from meshcron.domain.model import (
    Execution,
    Job,
    Status,
    has_tags,
    is_manual_run,
    is_named_run,
    lowest_count,
    runs_anywhere,
    without_counts,
)
from meshcron.domain.reasons import NOT_NEEDED, PARENT_NOT_NEEDED, Reason, reason_of
from meshcron.domain.results import FAILURES, Attempt, last_attempts
from meshcron.domain.run_variables import as_of_us, given, inherited
from meshcron.service.reads.job_records import JobRecords, Record, is_range, parent_run_of
from meshcron.service.service import Service
from meshcron.service.timeline import run_of

State = Literal["done", "open", "partial", "gap"]


class PastTime(Struct):
    """A scheduled time of a job, and what has become of it."""

    at_us: int
    logical_us: int
    logical_text: str
    next_us: int
    """The next logical time, but at most a day later. Another parent's run before then is of the same round."""
    state: State = "done"
    has_success: bool = False
    """Whether any run of the job itself has succeeded for it, with any variables."""
    repeats: dict[str, tuple[str, bool]] = {}
    """By job, if it is partly done: the run to repeat ("" = none can be), and whether only where it failed."""
    history_from_us: int = 0
    """Set if its state is uncertain, because its records may have been pruned: the time from which none were."""


def decide(service: Service, jobs: Mapping[str, JobRecords], name: str, time: PastTime, digest: str) -> None:
    """Sets the state of a time. `jobs` has the job and its descendants, and `digest` selects the variables."""
    root = jobs[name]
    own = [one for at_us in {time.at_us, time.logical_us} for one in root.by_time.get(at_us, ())]
    runs = _runs([one for one in own if isinstance(one, Execution)]).values()
    time.has_success = any(run_of(run, time.at_us).status == "success" for run in runs)
    own = [one for one in (*own, *root.covering(time.at_us)) if env_digest(given(one.env)) == digest]
    holders = () if digest else service.catalog.holders.of(root.view.uid)
    is_open = any(0 < one.due_wall_us <= time.at_us for one in holders)  # a standalone job's machine may have run it
    queue, complete = [(root, own, time.at_us)], set[str]()
    for job, records, due_us in queue:
        if job.view.job.name in complete:
            continue
        ended = [one for one in records if isinstance(one, Execution) and one.status.final]
        successes = [one for one in ended if one.status is Status.SUCCESS]
        is_complete = bool(successes) and _is_complete(service, job.view.job, ended)
        if due_us < job.complete_from_us and (not is_complete or any(one.run_id == job.cut_run for one in ended)):
            time.history_from_us = max(time.history_from_us, job.complete_from_us)
        if len(ended) < len(records):
            is_open = True
        elif is_complete:
            complete.add(job.view.job.name)
            time.repeats.pop(job.view.job.name, None)
            first = min(successes, key=lambda one: one.index)
            for child in filter(None, map(jobs.get, job.view.dependents)):
                found = _of_child(child, ended, first, time)
                if found or child.view.created_wall_us <= max(one.finished_wall_us for one in successes):
                    queue.append((child, found, first.finished_wall_us))
        elif job is root and not successes:
            time.state = "gap"
        elif not all(map(_was_not_due, ended)):
            time.repeats[job.view.job.name] = _repeat(service, job, ended)
        elif not ended and due_us < job.complete_from_us:
            time.state = "partial"
    time.state = "open" if is_open else "partial" if time.repeats else time.state


def _of_child(child: JobRecords, parent: Sequence[Execution], first: Execution, time: PastTime) -> list[Record]:
    """The records of a child for a time. Its success counts only after `first`, the first success of its parent.

    The link to the parent's run also finds records that have no logical time. A child with several parents has the time
    of the latest one.
    """
    job, env = child.view.job, given(inherited(child.view.job, first.env))
    run_ids = {one.run_id for one in parent if not is_range(one)}
    found = [one for run_id in run_ids for one in child.by_parent_run.get(run_id, ())]
    found += [one for each in parent for one in child.covering(each.finished_wall_us) if parent_run_of(one)]
    if len(set(job.parent_jobs)) > 1:
        alike = [one for at in child.by_time if time.logical_us <= at < time.next_us for one in child.by_time[at]]
    else:
        alike = [one for one in child.by_time.get(time.logical_us, ()) if not parent_run_of(one)]
    found += [one for one in alike if (parent_run_of(one) or as_of_us(one.env)) and given(one.env) == env]
    return [one for one in found if not (_is_success(one) and one.index < first.index)]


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
            has_failed = any(one.status in FAILURES and one.agent not in succeeded for one in run)
            return run_id, may_select and has_failed and bool(succeeded)
    return "", False


def _runs(ended: Sequence[Execution]) -> dict[str, list[Execution]]:
    """The last attempts of each run, the oldest run first."""
    runs = defaultdict[str, list[Execution]](list)
    for one in sorted({one.id: one for one in ended}.values(), key=lambda one: one.index):
        runs[one.run_id].append(one)
    return {run_id: last_attempts(run, _attempt) for run_id, run in runs.items()}


def _attempt(one: Execution) -> Attempt:
    return Attempt(one.attempt, one.agent, one.status)
