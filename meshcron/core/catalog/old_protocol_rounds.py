"""Keeps the parents of one round together, up to protocol 9. It is frozen, because old logs depend on it.

A *round* is over once a scheduled run of each parent has ended, however it did. The next scheduled run of any parent
begins a new one, and what the old round has left unused is dropped. Otherwise one failure would pair each later run of
one parent with the previous run of the other. Manual runs, runs for past times and late results can trigger the child,
but move no round. A disabled parent counts as ended, unless it is enabled before its time.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import TypeVar

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from meshcron.core.catalog.entry_context import EntryContext
from meshcron.core.catalog.state import policy
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.stopped_parents import is_stopped
from meshcron.domain.model import Execution, is_manual_run
from meshcron.domain.run_variables import LOGICAL_TIME, Variables, as_of_us, logical_in
from meshcron.formats.pending import Join, Round
from meshcron.formats.protocol import Change

Value = TypeVar("Value")


class OldProtocolRounds:
    """Keeps the `Join` of each job that has several parents."""

    def __init__(self, context: EntryContext) -> None:
        self._context = context
        self._state = context.state

    def _has_rounds(self, child: JobState) -> bool:
        is_counted = Change.ROUNDS <= self._state.protocol < Change.SCHEDULED_ROUNDS
        return is_counted and child.job.has_several_parents and not child.job.disabled

    def on_parent_run_ended(self, child: JobState, parent: str, final: Execution) -> None:
        """Note that a run of a parent has ended, whether or not it triggers the child. Repeating this has no effect."""
        if self._has_rounds(child) and not is_manual_run(final.run_id) and not policy.is_for_past(self._state, final):
            self._end(child, parent, logical_in(final.env) or max(final.scheduled_wall_us, final.until_wall_us))

    def _end(self, child: JobState, parent: str, at_us: int) -> None:
        join, round_ = self._current(child)
        done, ends = set(join.parents), dict(round_.ends)
        if at_us <= round_.after_wall_us:
            return
        is_over, step_us = ends.keys() >= set(child.job.parent_jobs), 0
        if is_over and at_us > (over_us := max(first_us for first_us, _ in ends.values())):
            step_us = at_us - ends[parent][0] if ends[parent][0] else 0
            ends = {name: (last_us, last_us) for name, (_, last_us) in ends.items() if last_us > over_us}
            lost = (time_us for time_us in (round_.expected or {}).values() if time_us < at_us)
            done, round_ = done & ends.keys(), replace(round_, after_wall_us=max([over_us, *lost]))
        first_us, last_us = ends.get(parent, (at_us, at_us))
        if self._state.protocol >= Change.LOGICAL_TIMES:  # a later time may have been skipped while this run was open
            first_us = min(first_us, at_us)
        ends[parent] = first_us, max(last_us, at_us)
        expected = {name: time_us + step_us for name, time_us in (round_.expected or {}).items() if name != parent}
        for name in child.job.parent_jobs:
            if name not in ends and self._leaves_no_records(name, at_us):
                end_us = max(at_us, self._running_us(name))
                ends[name] = end_us, end_us
                if tick_us := self._disabled_tick_us(name):
                    expected[name] = max(expected.get(name, 0), tick_us)
        round_ = replace(round_, ends=dict(sorted(ends.items())), expected=dict(sorted(expected.items())) or UNSET)
        self._store(Join(child.uid, tuple(sorted(done)), round_))

    def _running_us(self, name: str) -> int:
        """Return the time of a stopped parent's run that has started, and can still end in this round; 0 = none."""
        parent = self._state.named(name) if self._state.protocol >= Change.ENABLED_PARENTS else None
        running = self._state.live_running(parent) if parent else []
        return max(
            (logical_in(execution.env) for execution in running if not is_manual_run(execution.run_id)), default=0
        )

    def _disabled_tick_us(self, name: str) -> int:
        """Return the first scheduled time that a disabled parent loses; 0 = unknown, or it is not disabled."""
        parent = self._state.named(name) if self._state.protocol >= Change.ENABLED_PARENTS else None
        health = self._state.health.get(parent.uid) if parent and parent.job.disabled else None
        return health.disabled_tick_wall_us if health else 0

    def on_parent_edited(self, child: JobState, parent: str, lost_us: int) -> None:
        """Let a parent that was just enabled take part in the current round, unless its time has passed.

        The last time that an edit has cost it (0 = none) counts as a skipped run, unless the round covers that time.
        """
        join, round_ = self._current(child)
        expected, ends = dict(round_.expected or {}), dict(round_.ends)
        if expected_us := expected.pop(parent, 0):
            assumed_us, _ = ends.pop(parent, (0, 0))
            margin_us = round_.after_wall_us and (assumed_us - round_.after_wall_us) // 2  # for jitter and summer time
            is_covered = lost_us <= expected_us + margin_us
            if expected_us <= self._context.now.wall_us:
                end_us = max(assumed_us, lost_us if is_covered else 0)
                ends = dict(sorted((ends | {parent: (end_us, end_us)}).items()))
            lost_us = 0 if is_covered else lost_us
            self._store(replace(join, round=replace(round_, ends=ends, expected=expected or UNSET)))
        if lost_us and self._has_rounds(child):
            self._end(child, parent, lost_us)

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
        time_us = logical_in(final.env) or final.scheduled_wall_us
        return is_scheduled and time_us <= self._current(child)[1].after_wall_us

    def precedes(self, child: JobState, env: Variables) -> bool:
        """Whether a run with these variables is for a past time, whose round a new one has replaced."""
        if self._state.protocol < Change.PAST_RUNS or not (requested_us := as_of_us(env)):
            return False
        return (logical_in(env) or requested_us) <= self._current(child)[1].after_wall_us

    def record_logical_time(self, child: JobState, parent: str, env: dict[str, str] | None) -> dict[str, str] | None:
        """Note the logical time with which a parent triggers a child. Returns `env` with the latest time of the round.

        It has none if a parent's run had none, because that may have been the latest.
        """
        if not self._has_rounds(child) or self._state.protocol < Change.LOGICAL_TIMES:
            return env
        (join, round_), env = self._current(child), dict(env or {})
        times = {name: text for name, text in (round_.times or {}).items() if name in join.parents}
        if own := env.pop(LOGICAL_TIME, ""):
            times[parent] = max(own, times.get(parent, own), key=datetime.fromisoformat)
        self._store(replace(join, round=replace(round_, times=dict(sorted(times.items())) or UNSET)))
        known = [times.get(name, "") for name in sorted(child.job.parent_jobs)]
        return env | {LOGICAL_TIME: max(known, key=datetime.fromisoformat)} if all(known) else env

    def record_trigger(self, child: JobState, parent: str, at_us: int) -> int | None:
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

    def by_new_names(values: dict[str, Value] | UnsetType) -> dict[str, Value]:
        return dict(sorted((renamed(name), value) for name, value in (values or {}).items()))

    if round_:
        times, expected = by_new_names(round_.times) or UNSET, by_new_names(round_.expected) or UNSET
        round_ = replace(round_, ends=by_new_names(round_.ends), times=times, expected=expected)
    return replace(join, parents=tuple(sorted(set(map(renamed, join.parents)))), round=round_)
