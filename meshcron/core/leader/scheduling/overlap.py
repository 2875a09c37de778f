"""Decides what becomes of a run when an earlier run of the same job is not over, or another job holds its lock.

Ticks, children, starts of an agent and requests of a person ask here. Retries (owed_runs.py) and runs for an
absent machine (away.py) only wait.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from msgspec import Struct

from meshcron.core.catalog.state.lock_queue import WAITING_MAX, is_wanted, may_queue
from meshcron.core.catalog.state.state import JobState, State
from meshcron.formats import entries
from meshcron.formats.entries import Entry

OVERLAP = "overlap: the last run is still open"
OVERLAP_WAITING = "overlap: one run waits already"
LOCK_WAITING = f"overlap: {WAITING_MAX} runs wait for the lock already"

STOPS_MAX = 1000
"""How many executions, and as many retries, one StopEntry ends. The id of an execution takes 35 bytes, and the run of a
retry some 50: together 85 KB of the 256 KiB of an entry."""


class Verdict(Struct, frozen=True):
    """What becomes of a run: `run` now, wait as `queued`, `replace` or `lock`, or `skip` for this reason."""

    what: Literal["run", "queued", "replace", "lock", "skip"]
    reason: str = ""


def may_run(state: State, job: JobState) -> bool:
    """Whether a run may start as far as other runs of its job are concerned: overlap is allowed, or nothing is open."""
    return job.job.concurrency == "allow" or not state.is_busy(job)


def may_arm(state: State, job: JobState) -> bool:
    """Whether a run may start, or be armed ahead: also nobody holds the lock of its job, or waits for it."""
    return may_run(state, job) and not is_wanted(state, job.job)


def judge(state: State, job: JobState) -> Verdict:
    """What becomes of a run that is due now."""
    if may_arm(state, job):
        return Verdict("run")
    if may_run(state, job):
        if may_queue(state, job, "lock"):
            return Verdict("lock")
        return Verdict("skip", LOCK_WAITING if job.job.concurrency == "allow" else OVERLAP_WAITING)
    if job.job.concurrency == "forbid":
        return Verdict("skip", OVERLAP)
    kind: Literal["queued", "replace"] = "queued" if job.job.concurrency == "queue" else "replace"
    return Verdict("skip", OVERLAP_WAITING) if state.has_owed(kind, job.uid) else Verdict(kind)


def make_way(state: State, job: JobState, waiting: entries.Queued) -> Iterable[Entry]:
    """The entries of a run that waits. A run that replaces others first stops all that the job has open, and its
    waiting retries. If the leader dies between two of these entries, the job stays busy, and the next leader stops the
    rest."""
    if waiting.kind == "replace":
        retries = {row.run_id for row in state.owed_to(job.uid) if row.kind == "retry"}
        ids, run_ids = tuple(sorted(job.open_ids)), tuple(sorted(retries))
        for at in range(0, max(len(ids), len(run_ids)), STOPS_MAX):
            end = at + STOPS_MAX
            yield entries.StopEntry(ids[at:end], run_ids[at:end], kill=True)
    yield waiting
