"""Decides whether an exception of `exceptions.py` explains why a duty was not done."""

from __future__ import annotations

from collections.abc import Callable

from tests.simulation.outcomes.check.cluster.duties import Duty
from tests.simulation.outcomes.check.cluster.results import STALE
from tests.simulation.outcomes.check.cluster.spans import MINUTE, surrounded
from tests.simulation.outcomes.check.cluster.tasks import Task
from tests.simulation.outcomes.check.cluster.waits import Waits
from tests.simulation.outcomes.check.timeline import SLACK, Span, moment, touches_any

Excuses = dict[str, Callable[[Waits, Duty], bool]]


def excuses_of(waits: Waits, duty: Duty, excuses: Excuses) -> list[str]:
    return [name for name, applies in excuses.items() if applies(waits, duty)]


def kills_of(waits: Waits, task: Task) -> list[float]:
    """Return when a task can have been killed. The user has not seen the ID of a run without a process."""
    known = {run for one in waits.tasks for run in one.runs}
    kills = task.job.requests("kill")
    return [one.at for one in kills if one.target in task.runs or (not task.runs and one.target not in known)]


def _arrival(waits: Waits, duty: Duty) -> Span:
    """Return when a duty was found to be due."""
    if duty.task.is_local:
        return duty.wait
    return Span(duty.due.start, waits.fleet.decided(duty.due.end))


def _since_due(duty: Duty) -> Span:
    """Return the period in which a request can have cancelled a duty."""
    return Span(duty.previous.process.at if duty.previous else duty.due.start, duty.wait.end)


def _on_machines(duty: Duty, spans: list[Span]) -> list[Span]:
    return spans + [span for one in duty.machines for span in duty.task.job.possible_on(one, spans)]


def _is_start_of(duty: Duty, *kinds: str) -> bool:
    return duty.kind == "start" and duty.task.kind in kinds


# The user has stopped the job


def _is_disabled(waits: Waits, duty: Duty) -> bool:
    return _is_start_of(duty, "scheduled", "child") and touches_any(
        duty.due, _on_machines(duty, duty.task.job.disabled)
    )


def _is_disabled_while_waiting(waits: Waits, duty: Duty) -> bool:
    return touches_any(_since_due(duty), (moment(one.start) for one in duty.task.job.disabled))


def _is_deleted(waits: Waits, duty: Duty) -> bool:
    return touches_any(_since_due(duty), _on_machines(duty, duty.task.job.deleted))


def _is_killed(waits: Waits, duty: Duty) -> bool:
    return any(duty.task.due.start - SLACK <= at <= duty.wait.end + SLACK for at in kills_of(waits, duty.task))


def _is_killed_while_asleep(waits: Waits, duty: Duty) -> bool:
    """Its machine can have got the order just before it fell asleep, so nobody knows whether it has started."""
    silences = [silence for machine, silence in waits.stranded[duty] if waits.fleet.sleeps(machine)]
    return any(touches_any(moment(at), silences) for at in kills_of(waits, duty.task))


def _pauses(waits: Waits, duty: Duty) -> list[Span]:
    machines = duty.machines or duty.task.candidates(waits.fleet, duty.due)
    own = _on_machines(duty, [span for one in machines for span in waits.fleet.paused(one)])
    is_everywhere = all(
        touches_any(_arrival(waits, duty), duty.task.job.possible_on(one, waits.fleet.paused(one))) for one in machines
    )
    return [*_on_machines(duty, duty.task.job.possibly_paused), *own * is_everywhere]


def _is_paused(waits: Waits, duty: Duty) -> bool:
    is_recurring = _is_start_of(duty, "scheduled") and not duty.task.job.has("at")
    return is_recurring and touches_any(_arrival(waits, duty), _pauses(waits, duty))


def _is_paused_after_dispatch(waits: Waits, duty: Duty) -> bool:
    """A pause found the run stranded. Or it had a choice of machines, and its own was paused in the last seconds.

    The run moves, unless too few other machines are certainly available.
    """
    fleet, job = waits.fleet, duty.task.job
    if not job.has("at") and _is_paused_while_stranded(waits, duty):
        return True
    machines = duty.task.candidates(fleet, duty.due) * bool(duty.task.count)
    if duty.task.count and not job.has_conditions:
        is_calm = not any(touches_any(duty.due, fleet.silences(machine)) for machine in machines)
        unpaused = (machine for machine in machines if not touches_any(duty.due, fleet.paused(machine)))
        if is_calm and sum(job.matches(machine, duty.due) for machine in unpaused) > len(duty.task.legs):
            return False
    requests = [moment(span.start) for one in machines for span in waits.fleet.paused(one)]
    return _is_start_of(duty, "scheduled") and touches_any(duty.due, requests)


def _is_paused_while_stranded(waits: Waits, duty: Duty) -> bool:
    """Its machine can have failed with the order, and the job or the cluster was paused before it returned."""
    requests = [moment(span.start) for span in duty.task.job.possibly_paused]
    silences = (Span(max(duty.due.start, silence.start), silence.end) for _, silence in waits.stranded[duty])
    return _is_start_of(duty, "scheduled") and any(touches_any(silence, requests) for silence in silences)


def _is_machine_paused_while_waiting(waits: Waits, duty: Duty) -> bool:
    """Another of its machines has run it, or can have been free to."""
    task, fleet = duty.task, waits.fleet
    may_queue = (task.job.has("lock") or task.job.concurrency != "allow") and not task.job.has_conditions
    started_late = bool(task.legs) and all(leg.first.at > task.due.end + 1 for leg in task.legs)
    was_queued = may_queue and _is_start_of(duty, "scheduled") and started_late
    if not (was_queued or _is_start_of(duty, "child")) or task.count:
        return False
    others = [one for one in task.candidates(fleet, duty.wait) if one not in duty.machines]
    is_paused = any(touches_any(duty.wait, fleet.paused(one)) for one in duty.machines)
    return is_paused and (bool(task.legs) or any(not surrounded(duty.due, fleet.paused(one)) for one in others))


def _is_excluded(waits: Waits, duty: Duty) -> bool:
    job = duty.task.job
    return _is_start_of(duty, "scheduled", "child") and not job.has("at") and touches_any(duty.due, job.excluded)


def _has_lost_its_tag(waits: Waits, duty: Duty) -> bool:
    task = duty.task
    is_by_tags = task.machines is None or task.is_local
    span = Span(task.due.start, duty.wait.end)
    return is_by_tags and not task.count and not all(task.job.matches(one, span) for one in duty.machines)


# Waiting runs


def _is_not_caught_up(waits: Waits, duty: Duty) -> bool:
    job = duty.task.job
    is_late = touches_any(duty.wait, [*duty.blocks, *_doubts(waits, duty)])
    return _is_start_of(duty, "scheduled", "child") and job.catch_up == "skip" and is_late


def _is_replaced_while_waiting(waits: Waits, duty: Duty) -> bool:
    task = duty.task
    if not _is_start_of(duty, "scheduled", "child") or task.job.catch_up == "all":
        return False
    turns = [span for one in (task, *waits.rivals(task)) for span in waits.busy(one)] * task.job.has("max_parallel")
    rivals = [one.due for one in waits.rivals(task) if one.kind != "manual"]
    if task.job.has_conditions and any(abs(one.start - task.due.start) < 1 for one in rivals):
        return True  # a run with conditions always waits for a moment
    newer = [one for one in rivals if one.end >= task.due.start - SLACK]
    turns += waits.lock_holders(task.job) * task.job.has_conditions  # "conditions at a lock"
    return touches_any(duty.wait, [*duty.blocks, *turns, *_doubts(waits, duty)]) and touches_any(duty.wait, newer)


def _is_second_manual_run(waits: Waits, duty: Duty) -> bool:
    if not _is_start_of(duty, "manual") or duty.task.job.concurrency == "allow":
        return False
    others = [one for task in waits.rivals(duty.task) if task.kind == "manual" for one in waits.duties[task]]
    return any(one.wait.touches(duty.wait) for one in others) and touches_any(duty.wait, duty.blocks)


def _is_not_needed(waits: Waits, duty: Duty) -> bool:
    """A machine that is not needed still counts as one of several."""
    task, job = duty.task, duty.task.job
    machines = waits.fleet.names if task.count and task.legs and duty.kind == "start" else duty.machines
    failed = [moment(one.at) for one in job.checks if one.result == "failed" and one.machine in machines]
    return job.has("otherwise") and touches_any(duty.wait, failed)


# Overlap


def _waiting_rivals(waits: Waits, duty: Duty) -> list[Span]:
    others = [one for task in waits.rivals(duty.task) for one in waits.duties[task] if one.kind == "start"]
    return [one.wait for one in others if one.process or (one.due.start <= duty.due.end and one.due != duty.due)]


def _is_forbidden(waits: Waits, duty: Duty) -> bool:
    task, job = duty.task, duty.task.job
    if duty.kind != "start" or job.concurrency != "forbid" or (task.legs and not job.has("otherwise")):
        return False
    rivals = [rival for rival in waits.rivals(task) if not _must_catch_up(waits, rival, task)]
    if touches_any(duty.due, (span for rival in rivals for span in waits.known_busy(rival))):
        return True
    may_wait = (job.has("lock") or job.has_conditions) and not _must_catch_up(waits, task)
    return may_wait and touches_any(_arrival(waits, duty), _waiting_rivals(waits, duty))


def _must_catch_up(waits: Waits, *tasks: Task) -> bool:
    """Whether one outage has certainly missed all these times, so that `catch_up: all` lets each of them wait."""
    if not all(task.job.catch_up == "all" and task.kind == "scheduled" for task in tasks):
        return False
    outages = waits.fleet.outages("", "without a leader")
    return any(all(outage.surrounds(task.due) for task in tasks) for outage in outages)


def _doubts(waits: Waits, duty: Duty) -> list[Span]:
    """Return when `forbid` can have made a run wait for the report of the previous one."""
    rivals = waits.rivals(duty.task) * (duty.task.job.concurrency == "forbid")
    return [span for rival in rivals for span in waits.unreported(rival)]


def _finds_a_waiting_run(waits: Waits, duty: Duty) -> bool:
    return (
        duty.kind == "start" and not duty.task.legs and touches_any(_arrival(waits, duty), _waiting_rivals(waits, duty))
    )


def _is_queue_full(waits: Waits, duty: Duty) -> bool:
    job = duty.task.job
    has_queue = job.concurrency == "queue" or (
        duty.task.kind == "manual" and touches_any(duty.due, _doubts(waits, duty))
    )
    return has_queue and _finds_a_waiting_run(waits, duty) and not _must_catch_up(waits, duty.task)


def _is_second_at_lock(waits: Waits, duty: Duty) -> bool:
    job = duty.task.job
    is_held = touches_any(_arrival(waits, duty), waits.lock_holders(job))
    return is_held and job.concurrency != "allow" and _finds_a_waiting_run(waits, duty)


def replacements(waits: Waits, task: Task) -> list[Span]:
    """Return when another run can have replaced a task."""
    others = [one for rival in waits.rivals(task) for one in waits.duties[rival] if one.kind == "start"]
    return [one.wait for one in others if one.wait.end >= task.due.start - SLACK] * (task.job.concurrency == "replace")


def _is_replaced(waits: Waits, duty: Duty) -> bool:
    return touches_any(_since_due(duty), replacements(waits, duty.task))


# Failures elsewhere, which have their own alert


def _is_rollout_stopped(waits: Waits, duty: Duty) -> bool:
    task = duty.task
    if not task.job.has("max_parallel", "reboots") or task.job.has("keep_going") or duty.kind != "start":
        return False
    has_failed = any(not leg.has_succeeded or any(one.loss for one in leg.attempts) for leg in task.legs)
    return has_failed or any(waits.may_be_lost_unseen(one) for one in waits.duties[task] if one is not duty)


def _has_late_result(waits: Waits, duty: Duty) -> bool:
    """A lost attempt has succeeded, or has reported its process or its result before the cluster could repeat it."""
    previous = duty.previous
    if duty.kind != "rerun" or previous.result == "lost":
        return False
    reported = min(previous.reported, previous.returned)
    return not previous.is_given_up or duty.free + SLACK + MINUTE >= reported or len(duty.machines) == 1


# Exceptions that need an alert


def _is_old_failure(_waits: Waits, duty: Duty) -> bool:
    failed = duty.previous
    if duty.kind != "retry" or failed.loss is None:
        return False
    return failed.reported + SLACK >= failed.process.ended + duty.task.job.deadline


def _is_too_late(waits: Waits, duty: Duty) -> bool:
    return duty.free + SLACK >= duty.deadline.start + _certain_time_in_queue(waits, duty)


def _certain_time_in_queue(waits: Waits, duty: Duty) -> float:
    """Return how long a manual run has certainly waited for the previous run, which is a wait without a deadline."""
    job, requested = duty.task.job, duty.due.start
    if not _is_start_of(duty, "manual") or job.concurrency != "queue" or job.has("lock", "standalone"):
        return 0
    queued_until = requested
    for attempt in (attempt for rival in waits.rivals(duty.task) for attempt in rival.attempts):
        started, ended = attempt.process.at, attempt.end.start
        was_away = any(started < away.end and away.start < ended for away in waits.fleet.away(attempt.machine))
        if started < requested and not was_away:
            queued_until = max(queued_until, ended)
    return queued_until - requested


def _has_no_machine(waits: Waits, duty: Duty) -> bool:
    span = Span(duty.task.due.start, duty.wait.end)
    return duty.task.machines is None and not any(duty.task.job.matches(one, span) for one in duty.machines)


def _is_offline(waits: Waits, duty: Duty) -> bool:
    """Retries and manual runs are not caught up."""
    fleet = waits.fleet
    if _is_start_of(duty, "scheduled", "child") or (
        duty.task.job.has("wake") and all(map(fleet.sleeps, duty.machines))
    ):
        return False
    if duty.previous and duty.previous.process.result == "interrupted" and not duty.previous.loss:
        return False  # the retry waits for the boot
    span = Span(duty.previous.end.start, duty.wait.end) if duty.previous else duty.wait
    return all(touches_any(span, fleet.silences(one) + fleet.outages("", "losing packets")) for one in duty.machines)


def _is_stale(waits: Waits, duty: Duty) -> bool:
    return (
        duty.task.is_local
        and duty.kind == "retry"
        and duty.previous.reported - duty.previous.process.ended > STALE - SLACK
    )


def _is_not_retried(waits: Waits, duty: Duty) -> bool:
    return duty.previous is not None and touches_any(duty.previous.end, duty.task.job.disabled)


def _waits_into_a_blackout(waits: Waits, duty: Duty) -> bool:
    return _is_start_of(duty, "scheduled", "child") and touches_any(duty.wait, duty.task.job.excluded)


def _is_only_run_skipped(waits: Waits, duty: Duty) -> bool:
    is_paused = touches_any(_arrival(waits, duty), _pauses(waits, duty)) or _is_paused_while_stranded(waits, duty)
    return duty.task.job.has("at") and is_paused


SILENT: Excuses = {
    "disabled": _is_disabled,
    "disabled while waiting": _is_disabled_while_waiting,
    "deleted": _is_deleted,
    "killed": _is_killed,
    "paused": _is_paused,
    "paused after dispatch": _is_paused_after_dispatch,
    "machine paused while waiting": _is_machine_paused_while_waiting,
    "blackout": _is_excluded,
    "tags changed": _has_lost_its_tag,
    "not needed": _is_not_needed,
    "forbid": _is_forbidden,
    "queue is full": _is_queue_full,
    "one run waits for a lock": _is_second_at_lock,
    "one manual run waits": _is_second_manual_run,
    "replaced": _is_replaced,
    "rollout stopped": _is_rollout_stopped,
    "late result of a lost run": _has_late_result,
}
"""The user has asked for these, so they cause no alert."""

OPTIONAL: Excuses = {
    "not caught up": _is_not_caught_up,
    "late run replaced": _is_replaced_while_waiting,
    "killed while asleep": _is_killed_while_asleep,
}
"""These may cause an alert."""

REPORTED: Excuses = {
    "start deadline": _is_too_late,
    "no machine": _has_no_machine,
    "dispatched to a machine that fails": Waits.may_be_lost_unseen,
    "old failure of a lost run": _is_old_failure,
    "retry or manual run not caught up": _is_offline,
    "stale standalone result": _is_stale,
    "manual run of a disabled job": _is_not_retried,
    "outage ends in a blackout": _waits_into_a_blackout,
    "only run skipped": _is_only_run_skipped,
}
"""These must cause an alert."""
