"""Decides whether an exception of `exceptions.py` explains why a task was not done, although nobody was notified."""

from __future__ import annotations

from collections.abc import Callable

from tests.simulation.outcomes.check.timeline import SLACK, Span, end_of_wait, moment, touches_any
from tests.simulation.outcomes.check.work import Task, Work


def excuse_of(work: Work, task: Task) -> str:
    """Return the name of the first exception that applies, or ""."""
    return next((name for name, (kinds, applies) in EXCUSES.items() if task.kind in kinds and applies(work, task)), "")


def _option(work: Work, task: Task, key: str, default: str = "") -> object:
    return work.timeline.options(task.job).get(key, default)


def _rivals(work: Work, task: Task) -> list[Task]:
    """Return the other live tasks of the job. A repeat never costs a live run without a notification."""
    unexpected = [
        Task(one.job, one.time, "round", one.origin, moment(one.parent.ended if one.parent else one.began), [one])
        for one in work.runs_of(task.job)
        if not any(one in each.runs for each in work.tasks)
    ]
    return [one for one in (*work.tasks_of(task.job), *unexpected) if one is not task and one.is_live]


def _waiting(work: Work, task: Task) -> Span:
    """Return the longest period in which a task may have been waiting for its first start."""
    return Span(task.due.start, task.runs[0].began) if task.runs else work.open(task)


def _has_work_left(work: Work, task: Task) -> bool:
    return not task.runs or work.expects_retry(task.runs[-1])


def _arrival(work: Work, task: Task) -> Span:
    """Return when the cluster has found a task to be due."""
    return Span(task.due.start, work.timeline.noticed(task.due.end))


# The user has stopped the job


def _disabled(work: Work, task: Task) -> list[Span]:
    """Return when the job was disabled. A one-shot job that is enabled again with the same time needs a warning."""
    spans = work.timeline.disabled(task.job)
    return [one for one in spans if task.kind != "one-shot" or one.end >= _period(work, task).end]


def _is_disabled(work: Work, task: Task) -> bool:
    return not task.runs and touches_any(task.due, _disabled(work, task))


def _is_disabled_while_waiting(work: Work, task: Task) -> bool:
    requests = [moment(one.start) for one in _disabled(work, task)]
    return _has_work_left(work, task) and touches_any(work.open(task), requests)


def _is_paused(work: Work, task: Task) -> bool:
    return not task.runs and touches_any(task.due, work.timeline.paused(task.job))


def _is_blacked_out(work: Work, task: Task) -> bool:
    """A child that waits for the end of a pause is due at that end."""
    due = [task.due]
    if task.kind in CHILDREN:
        due.append(moment(end_of_wait(task.due.end, [*work.timeline.paused(task.job), *work.timeline.outages])))
    return not task.runs and any(touches_any(one, due) for one in work.timeline.blackouts(task.job))


# Catching up


def _is_not_caught_up(work: Work, task: Task) -> bool:
    later = [one.due for one in _rivals(work, task) if one.kind == "recurring" and one.time > task.time]
    catch_up = _option(work, task, "catch_up", "latest")
    return not task.runs and any(
        outage.touches(task.due) and (catch_up == "skip" or (catch_up == "latest" and touches_any(outage, later)))
        for outage in work.timeline.outages
    )


def _is_late_run_replaced(work: Work, task: Task) -> bool:
    """After an outage it has waited for an earlier run, until the job's next time."""
    later = [one.due for one in _rivals(work, task) if one.kind == "recurring" and one.time > task.time]
    is_late = not task.runs and touches_any(task.due, work.timeline.outages)
    return is_late and _option(work, task, "catch_up", "latest") == "latest" and touches_any(work.open(task), later)


def _is_paused_child_dropped(work: Work, task: Task) -> bool:
    if task.runs or not task.is_live or _option(work, task, "catch_up") == "all":
        return False
    waiting = work.open(task)
    newer = [one.due for one in _rivals(work, task) if one.due.end >= task.due.start]
    gives_way = _option(work, task, "catch_up") == "skip" or touches_any(waiting, newer)
    return gives_way and touches_any(waiting, work.timeline.paused(task.job))


# Overlap


def _is_forbidden(work: Work, task: Task) -> bool:
    """Another live run is open. One that has ended unseen, or only waits behind a repeat, does not count."""
    if task.runs or not task.is_live or _option(work, task, "concurrency") != "forbid":
        return False
    repeats = [work.active(one) for one in work.runs_of(task.job) if one.origin in ("repeat", "dry_run")]
    arrival = _arrival(work, task)
    for rival in _rivals(work, task):
        if rival.runs and not work.expects_retry(rival.runs[-1]) and rival.runs[-1].ended + SLACK < task.due.start:
            continue
        is_behind_repeat = any(one.surrounds(arrival) for one in repeats)
        if not is_behind_repeat and work.open(rival).touches(arrival) and (rival.runs or rival.due < task.due):
            return True
    return False


def _finds_a_waiting_run(work: Work, task: Task) -> bool:
    rivals = [one for one in _rivals(work, task) if one.runs or one.due < task.due]
    return not task.runs and task.is_live and touches_any(_arrival(work, task), (_waiting(work, one) for one in rivals))


def _is_queue_full(work: Work, task: Task) -> bool:
    return _option(work, task, "concurrency") == "queue" and _finds_a_waiting_run(work, task)


def _is_second_at_lock(work: Work, task: Task) -> bool:
    is_held = touches_any(_arrival(work, task), work.lock_holders(task.job))
    return is_held and work.limits_overlap(task.job) and _finds_a_waiting_run(work, task)


def _is_replaced(work: Work, task: Task) -> bool:
    if _option(work, task, "concurrency") != "replace":
        return False
    newer = [one for one in _rivals(work, task) if work.open(one).end >= task.due.start]
    if task.runs and task.runs[-1].result == "killed":
        return touches_any(moment(task.runs[-1].ended), (_waiting(work, one) for one in newer))
    arrivals = (_arrival(work, one) for one in newer if one.due.end >= task.due.start - SLACK)
    return _has_work_left(work, task) and touches_any(work.open(task), arrivals)


# One-shot jobs


def _period(work: Work, task: Task) -> Span:
    """Return the last period in which the job had the time of a task."""
    return [span for span, time in work.timeline.values(task.job, "at") if time == task.time][-1]


def _is_moved(work: Work, task: Task) -> bool:
    return _has_work_left(work, task) and _period(work, task).end <= work.open(task).end + SLACK


def _is_enabled_too_late(work: Work, task: Task) -> bool:
    """The response has warned, or the job has meanwhile run."""
    ends = [one.end for one in work.timeline.disabled(task.job) if one.touches(work.open(task))]
    warnings = (text for one in work.timeline.edits(task.job) if one.at in ends for text in one.warnings)
    has_run = any(
        (one.request or one.has_succeeded) and task.time <= work.active(one).end and one.began <= end
        for one in work.real_runs_of(task.job)
        for end in ends
    )
    return _has_work_left(work, task) and (has_run or any("will not run" in text for text in warnings))


def _overlaps_own_manual_run(work: Work, task: Task) -> bool:
    manual = [one for one in work.tasks_of(task.job) if one.origin == "run"]
    is_limited = work.limits_overlap(task.job)
    return is_limited and not task.runs and touches_any(_arrival(work, task), map(work.open, manual))


def _is_deleted(work: Work, task: Task) -> bool:
    if not _option(work, task, "ephemeral"):
        return False
    if task.kind == "one-shot":
        return _is_deleted_by_manual_run(work, task)
    ends = [Span(one.ended, work.active(one).end) for one in work.real_runs_of(task.job) if one.has_succeeded]
    return any(one.start <= work.open(task).end + SLACK and one.end >= task.due.start for one in ends)


def _is_deleted_by_manual_run(work: Work, task: Task) -> bool:
    """A manual run has succeeded, which was requested after the job got this time. It was not stored again since."""
    since = _period(work, task).start
    stored = max(
        one.at
        for one in work.timeline.edits(task.job)
        if one.options["at"] == task.time and one.action in ("add", "move", "apply", "post", "restore")
    )
    return any(
        one.has_succeeded and one.request and one.request.at >= since and work.active(one).end >= stored - SLACK
        for one in work.real_runs_of(task.job)
    )


def _is_stored_with_warning(work: Work, task: Task) -> bool:
    """A manual run was open at this time and has deleted the job, and the response to storing it again has warned."""
    manual = [work.open(one) for one in work.tasks_of(task.job) if one.origin == "run"]
    warnings = (
        text for one in work.timeline.edits(task.job) if one.options["at"] == task.time for text in one.warnings
    )
    return touches_any(moment(task.time), manual) and any("will not run again" in text for text in warnings)


CHILDREN = ("child", "round")
REPEATED = ("recurring", *CHILDREN)
ALL = (*REPEATED, "one-shot", "request")

EXCUSES: dict[str, tuple[tuple[str, ...], Callable[[Work, Task], bool]]] = {
    "one-shot job moved": (("one-shot",), _is_moved),
    "one-shot job enabled too late": (("one-shot",), _is_enabled_too_late),
    "ephemeral job deleted": (("one-shot", "request"), _is_deleted),
    "one-shot job run manually": (("one-shot",), _overlaps_own_manual_run),
    "ephemeral job stored again": (("one-shot",), _is_stored_with_warning),
    "disabled": ((*REPEATED, "one-shot"), _is_disabled),
    "disabled while waiting": (ALL, _is_disabled_while_waiting),
    "paused": (("recurring",), _is_paused),
    "blackout": (REPEATED, _is_blacked_out),
    "not caught up": (("recurring",), _is_not_caught_up),
    "late run replaced": (("recurring",), _is_late_run_replaced),
    "paused child": (CHILDREN, _is_paused_child_dropped),
    "forbid": ((*REPEATED, "request"), _is_forbidden),
    "queue is full": ((*REPEATED, "request"), _is_queue_full),
    "one run waits for a lock": ((*REPEATED, "request"), _is_second_at_lock),
    "replaced": (ALL, _is_replaced),
}
"""By the name of the exception: the kinds of tasks to which it can apply, and when it does."""
