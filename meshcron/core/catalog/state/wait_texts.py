"""Describes in words what a run waits for, what is in the way of a job, and what keeps a machine in use."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from meshcron.core.catalog.state.state import State, sleeping_holders
from meshcron.domain.health import STILL_RUNNING, Obstacle
from meshcron.domain.model import AWAITS_AGENT, Execution, Status
from meshcron.domain.parents import stop_of
from meshcron.domain.reasons import (
    RELEASE_LOCK,
    WAITING_FOR_LOCK,
    WAITING_FOR_RETRY,
    WAITING_FOR_TURN,
    WAITING_TO_START,
    sleep_words,
    waiting_text,
)
from meshcron.formats.protocol import Change

AGENTS_NAMED_MAX = 3
"""The maximum number of machines listed in the description of a lock's holder. Above that, only the count is shown."""


def wait_reasons(state: State, uid: int) -> dict[str, str]:
    """Return why each of a job's runs is waiting, by run id, oldest first.

    A run that is in progress on some machine is left out. So is one that only waits for its offline machine.
    """
    job = state.jobs.get(uid)
    if job is None or uid not in state.pending:
        return {}
    running = {one.run_id for one in map(state.open.__getitem__, job.open_ids) if not one.is_check}
    holder, is_holder_asleep = holder_text(state, job.job.lock), bool(sleeping_holders(state, job.job.lock))
    found: dict[str, str] = {}
    for run in sorted(state.waiting_for(uid), key=lambda run: (run.scheduled_wall_us, run.run_id)):
        has_no_machine = not (run.has_machine or run.is_checking or run.run_id in state.locks.runs)
        if holder and (has_no_machine or (is_holder_asleep and run.reason.startswith(WAITING_FOR_LOCK))):
            found[run.run_id] = f"lock {job.job.lock} is held by {holder}"
        elif run.run_id not in running and run.reason not in ("", AWAITS_AGENT, WAITING_TO_START, WAITING_FOR_TURN):
            found.setdefault(run.run_id, run.reason)
    return found


def obstacle(state: State, uid: int, node_id: str, wall_us: int) -> Obstacle:
    """Return what keeps a job from succeeding on a machine, or on any if `node_id` is empty."""
    job = state.jobs[uid]
    hung_id = health.hung_id if (health := state.health.get(uid, node_id)) else ""
    open_ = map(state.open.__getitem__, job.open_ids)
    for one in sorted(open_, key=lambda one: (one.id != hung_id, one.node_id != node_id, one.index)):
        blocks = job.job.concurrency != "allow" and not one.is_local and one.id in state.in_the_way(job)
        is_in_way = node_id in ("", one.node_id) or blocks
        if is_in_way and state.is_asleep(one):
            return Obstacle(f"asleep on {one.agent}", one.run_id, one.scheduled_wall_us)
        if is_in_way and one.status is Status.RUNNING:
            return Obstacle(STILL_RUNNING + one.agent, one.run_id, one.scheduled_wall_us)
    reasons = wait_reasons(state, uid)
    for run in sorted(state.waiting_for(uid), key=lambda run: -run.scheduled_wall_us):
        if node_id in ("", run.node_id) or not run.has_machine:
            member = state.member_of(run.node_id) if run.awaits_agent else None
            reason = f"waiting for {member.name}" if member else reasons.get(run.run_id, run.reason)
            text = WAITING_FOR_RETRY if run.is_retry else waiting_text(reason or WAITING_TO_START)
            return Obstacle(text, run.run_id, run.scheduled_wall_us)
    if state.paused or job.job.paused_until > wall_us:
        return Obstacle("the cluster is paused" if state.paused else "the job is paused")
    if state.protocol >= Change.STOPPED_PARENTS:
        for parent in filter(None, map(state.named, job.job.parent_jobs)):
            if stop := stop_of(parent.job, wall_us):
                return Obstacle(f"its parent {parent.job.name} {stop}")
    return Obstacle()


def sleep_reason(state: State, execution: Execution) -> str:
    """Return how a sleeping machine holds up an unfinished execution: its own, or one that has its lock."""
    if not state.asleep or execution.status.final:
        return ""
    if execution.id in state.open and state.is_asleep(execution):
        return sleep_words([execution.agent])
    lock = execution.reason.removeprefix(WAITING_FOR_LOCK) if execution.reason.startswith(WAITING_FOR_LOCK) else ""
    return f"{execution.reason}, held by {holder_text(state, lock)}" if sleeping_holders(state, lock) else ""


def used_by(state: State, name: str) -> str:
    """Name the runs that keep the machine with this name in use, such as `backup on laptop`; "" if none does."""
    member = next((one for one in state.members.values() if one.name == name), None)
    return awaited_text(state, state.awaited_uses(member)) if member else ""


def uses_text(state: State, uses: Iterable[Execution]) -> str:
    """Name executions by their job and machine: `backup on laptop, scrub on nas`. Beyond three, they are counted."""
    named = list(dict.fromkeys(f"{state.job_name(one.uid)} on {one.agent}" for one in uses))
    rest = len(named) - AGENTS_NAMED_MAX
    return ", ".join(named[:AGENTS_NAMED_MAX]) + (f" and {rest} more" if rest > 0 else "")


def awaited_text(state: State, uses: Sequence[Execution]) -> str:
    """Like `uses_text`, with the remedy if the wait is for a `@reboot` job, which may never end."""
    text = uses_text(state, uses)
    endless = next((one for one in uses if one.uid in state.jobs and state.ends_at_shutdown(one)), None)
    if endless is None:
        return text
    return f"{text} (if it runs until the shutdown: meshcron set {state.job_name(endless.uid)} --overdue-after never)"


def holder_text(state: State, lock: str) -> str:
    """Describe the run that holds a lock, such as `backup-db on db1`; "" if the lock is free."""
    holder = state.locks.holders.get(lock)
    if holder is None:
        return ""
    node_ids = {state.open[id_].node_id for id_ in state.run_open.get(holder.run_id, ())}
    if not node_ids:  # the run is waiting for a retry
        node_ids = {run.node_id for run in state.waiting_of(holder.run_id)}
    names = sorted(member.name for member in state.members.values() if member.node_id in node_ids)
    where = ", ".join(names) if len(names) <= AGENTS_NAMED_MAX else f"{len(names)} agents"
    name = state.job_name(holder.uid) or "a deleted job"
    text = f"{name} on {where}" if where else name
    if not (asleep := sleeping_holders(state, lock)):
        return text
    who = "which is asleep" if len(node_ids) == 1 else f"and {sleep_words({one.agent for one in asleep})}"
    return f"{text}, {who} ({RELEASE_LOCK}{asleep[0].public_id})"
