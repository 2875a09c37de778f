"""The rules for processes that must not run together: locks, `concurrency`, rollouts and reboots."""

from __future__ import annotations

from itertools import pairwise, permutations

from tests.simulation.outcomes.check.cluster.legs import Attempt
from tests.simulation.outcomes.check.cluster.tasks import Task
from tests.simulation.outcomes.check.cluster.waits import Waits
from tests.simulation.outcomes.check.timeline import SLACK, Span, moment, touches_any
from tests.simulation.outcomes.check.verdict import Verdict


def check_overlaps(waits: Waits, verdict: Verdict) -> None:
    attempts = [(task, one) for task in waits.tasks for one in task.attempts if one.machine]
    for (task, attempt), (other, earlier) in permutations(attempts, 2):
        is_beside = earlier.process.at <= attempt.process.at < earlier.process.ended - 0.01
        if is_beside and task is not other and (why := _exclusion(waits, task, attempt, other, earlier)):
            if _is_abandoned(waits, other, earlier, attempt.process.at):
                verdict.allow("lost run overlaps")
                _check_displaced(waits, task, attempt, other, earlier, verdict)
            else:
                verdict.violate("overlap", task.job.name, task.time, why)
    for task, attempt in attempts:
        _check_rollout(waits, task, attempt, verdict)
        _check_retry_delays(waits, task, attempt, verdict)


def _exclusion(waits: Waits, task: Task, attempt: Attempt, other: Task, earlier: Attempt) -> str:
    """Return what keeps an attempt from starting while an earlier one of another task runs."""
    job = task.job
    if job.has("lock") and other.job.has("lock"):
        return f"{other.job.name} holds the lock"
    silences = waits.fleet.silences(earlier.machine)
    is_asleep = waits.fleet.sleeps(earlier.machine) and touches_any(moment(attempt.process.at), silences)
    is_needed = attempt.machine in other.job.needs and not is_asleep  # "reboot beside a sleeping run"
    uses = earlier.machine == attempt.machine or is_needed
    if job.has("reboots") and other.job is not job and uses and not other.job.is_standalone:
        return f"{other.job.name} uses the machine"
    if (
        other.job is not job
        or job.concurrency == "allow"
        or touches_any(Span(other.due.start, attempt.process.at), job.deleted)
    ):
        return ""
    is_separate = job.is_standalone or (
        waits.fleet.sleeps(earlier.machine) and _was_away(waits, earlier, attempt.process.at)
    )
    return "" if is_separate and earlier.machine != attempt.machine else f"concurrency: {job.concurrency}"


def _was_away(waits: Waits, attempt: Attempt, until: float) -> bool:
    return touches_any(Span(attempt.process.at, until), waits.fleet.silences(attempt.machine))


def _is_abandoned(waits: Waits, task: Task, attempt: Attempt, at: float) -> bool:
    """Whether the cluster can have given an attempt up: it was lost and its machine has yet to report the process, or
    it was killed while its machine was away."""
    is_killed = task.job.concurrency == "replace" or any(one.target in task.runs for one in task.job.requests("kill"))
    is_lost = attempt.loss is not None and attempt.loss.start <= at
    is_unreported = touches_any(Span(at - SLACK, at), waits.fleet.silences(attempt.machine)) or _is_deleted(task, at)
    return (is_lost and is_unreported) or (is_killed and _was_away(waits, attempt, at))


def _is_deleted(task: Task, at: float) -> bool:
    return touches_any(Span(task.due.start, at), task.job.deleted)


def _check_displaced(waits: Waits, task: Task, attempt: Attempt, other: Task, lost: Attempt, verdict: Verdict) -> None:
    """The process of a lost attempt ends when its machine returns, if it has lost its lock or overlaps a later run."""
    limit = waits.fleet.reported(lost.machine, attempt.process.at) + 2 * SLACK
    has_lost_lock = task.job.has("lock") and other.job.has("lock")
    overlaps = other.job is task.job and attempt.process.ended > limit and attempt.loss is None
    is_heard = not touches_any(moment(limit), waits.fleet.unreachable(lost.machine))
    is_known = is_heard and not _is_deleted(other, limit) and not other.job.is_standalone
    if (has_lost_lock or overlaps) and is_known and lost.process.ended > limit:
        verdict.violate("overlap", other.job.name, other.time, "its lost process continues")


def _check_rollout(waits: Waits, task: Task, attempt: Attempt, verdict: Verdict) -> None:
    job, at = task.job, attempt.process.at
    if not job.has("max_parallel") or touches_any(Span(task.due.start - 120, at), job.deleted):
        return
    running = [
        one
        for other in (task, *waits.rivals(task))
        for one in other.attempts
        if one.process.at <= at < one.process.ended - 0.01 and not _is_abandoned(waits, other, one, at)
        if not (waits.fleet.sleeps(one.machine) and _was_away(waits, one, at))
    ]
    retries = [
        one
        for one in waits.duties[task]
        if one.kind == "retry"
        and one.process
        and not one.previous.loss
        and not touches_any(one.wait, [*one.blocks, *job.excluded])
        if one.previous.reported + SLACK < at < one.process.at - SLACK / 4
    ]  # a machine keeps its place while it waits only for the delay of its retry
    if (
        len(running) + len(retries) * (attempt.process in (leg.first for leg in task.legs))
        > job.options["max_parallel"]
    ):
        verdict.violate("overlap", job.name, task.time, "max_parallel")
    failed = [leg.last for leg in task.legs if leg.last.result == "failed" and not leg.may_continue]
    is_first = any(leg.attempts[0] is attempt for leg in task.legs)
    is_heard = not touches_any(Span(task.due.start, at), waits.fleet.unreachable(attempt.machine))
    if (
        is_first
        and not job.has("keep_going")
        and any(one.reported + SLACK * (not is_heard or job.options["max_parallel"] > 1) < at for one in failed)
    ):
        verdict.violate("condition", job.name, task.time, "the rollout continues after a failure")


def _check_retry_delays(waits: Waits, task: Task, attempt: Attempt, verdict: Verdict) -> None:
    """A run holds its lock between its attempts, unless it waits for a pause or a machine, or has conditions."""
    for other in waits.tasks if task.job.has("lock") else ():
        if other is task or not other.job.has("lock") or other.job.has_conditions:
            continue
        blocks = [span for one in waits.duties[other] for span in one.blocks]
        for before, after in (pair for leg in other.legs for pair in pairwise(leg.attempts)):
            delay = Span(before.process.ended, after.process.at)
            if delay.surrounds(moment(attempt.process.at)) and not touches_any(delay, blocks):
                verdict.violate("overlap", task.job.name, task.time, f"{other.job.name} holds the lock for its retry")
