"""Decides when all parents of a job have triggered it, and keeps the parents of one round together.

A *round* is over once a scheduled run of each parent has ended, however it did. The next scheduled run of any parent
begins a new one, and what the old round has left unused is dropped. Otherwise one failure would pair each later run of
one parent with the previous run of the other. Manual runs and late results can trigger the child, but move no round.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from meshcron.core.catalog.entry_context import EntryContext
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.stopped_parents import is_stopped
from meshcron.domain.model import Execution, is_manual_run
from meshcron.formats.pending import Join, Round
from meshcron.formats.protocol import Change


class Rounds:
    """Keeps the `Join` of each job that has several parents."""

    def __init__(self, context: EntryContext) -> None:
        self._context = context
        self._state = context.state

    def _has_rounds(self, child: JobState) -> bool:
        return self._state.protocol >= Change.ROUNDS and len(set(child.job.parent_jobs)) > 1 and not child.job.disabled

    def ended(self, child: JobState, parent: str, final: Execution) -> None:
        """Note that a run of a parent has ended, whether or not it triggers the child. Repeating this has no effect."""
        if not self._has_rounds(child) or is_manual_run(final.run_id) or final.is_backfill:
            return
        join, round_ = self._current(child)
        at_us, done, ends = max(final.scheduled_wall_us, final.until_wall_us), set(join.parents), dict(round_.ends)
        if at_us <= round_.after_wall_us:
            return
        is_over = ends.keys() >= set(child.job.parent_jobs)
        if is_over and at_us > (over_us := max(first_us for first_us, _ in ends.values())):
            ends = {name: (last_us, last_us) for name, (_, last_us) in ends.items() if last_us > over_us}
            done, round_ = done & ends.keys(), replace(round_, after_wall_us=over_us)
        first_us, last_us = ends.get(parent, (at_us, at_us))
        ends[parent] = first_us, max(last_us, at_us)
        for name in child.job.parent_jobs:
            if self._leaves_no_records(name, at_us):
                ends.setdefault(name, (at_us, at_us))
        self._store(Join(child.uid, tuple(sorted(done)), replace(round_, ends=dict(sorted(ends.items())))))

    def _leaves_no_records(self, name: str, wall_us: int) -> bool:
        parent = self._state.named(name)
        if parent is None:
            return False
        if parent.job.disabled:
            return True
        return self._state.protocol >= Change.STOPPED_PARENTS and is_stopped(self._state, parent, wall_us)

    def has_triggered(self, child: JobState, parent: str) -> bool:
        """Whether a parent has triggered a child that still waits for its other parents."""
        join = self._state.joins.get(child.uid)
        return join is not None and parent in join.parents

    def is_past(self, child: JobState, final: Execution) -> bool:
        """Whether a scheduled run belongs to a round that a new one has replaced."""
        is_scheduled = self._has_rounds(child) and not is_manual_run(final.run_id)
        return is_scheduled and final.scheduled_wall_us <= self._current(child)[1].after_wall_us

    def triggered(self, child: JobState, parent: str, at_us: int) -> int | None:
        """Note that a parent triggers a child. Once all have, returns the latest wall time at which one did."""
        join, parents = self._state.joins.get(child.uid), set(child.job.parent_jobs)
        done = {*(join.parents if join else ()), parent} & parents
        is_complete, round_ = done == parents, None
        if self._has_rounds(child):
            round_ = self._current(child)[1]
            at_us = max(at_us, round_.triggered_wall_us)
        if not is_complete:
            if round_:
                round_ = replace(round_, triggered_wall_us=at_us)
            self._store(Join(child.uid, tuple(sorted(done)), round_))
            return None
        if round_:
            self._store(Join(child.uid, (), replace(round_, triggered_wall_us=0)))
        elif join:
            self._context.drop_pending(join)
        return at_us

    def _current(self, child: JobState) -> tuple[Join, Round]:
        """Return a child's join and round. Times are unknown after an upgrade, and useless after a clock step."""
        join = self._state.joins.get(child.uid) or Join(child.uid, ())
        round_ = join.round
        if round_ is None or round_.epoch != self._state.epoch:
            round_ = Round(self._state.epoch, dict.fromkeys(round_.ends if round_ else join.parents, (0, 0)))
        ends = {name: times for name, times in round_.ends.items() if name in child.job.parent_jobs}
        return join, replace(round_, ends=ends)

    def _store(self, join: Join) -> None:
        if join.round is None or join != self._state.joins.get(join.uid):
            self._context.add_pending(join)


def renamed_join(join: Join, renamed: Callable[[str], str]) -> Join:
    """Return a join with the new names of its parents."""
    round_ = join.round
    if round_:
        round_ = replace(round_, ends=dict(sorted((renamed(name), times) for name, times in round_.ends.items())))
    return Join(join.uid, tuple(sorted(set(map(renamed, join.parents)))), round_)
