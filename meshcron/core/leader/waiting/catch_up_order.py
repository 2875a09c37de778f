"""Keeps the late runs of a machine in the order of their scheduled times, whatever has delayed them.

Each waits until the earlier ones have finished, retries included, but for no longer than it would have started after
them. It ignores those that had begun by its own scheduled time, as it would have if it had been on time.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from itertools import takewhile
from typing import Literal

from msgspec import Struct

from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.leader.waiting.review_queue import ReviewQueue
from meshcron.domain.constants import INDEFINITE_US
from meshcron.domain.model import CATCH_UP_TRIGGERS, Execution, is_manual_run
from meshcron.domain.reasons import WAITING_FOR_CHECK
from meshcron.domain.standalone import Holder
from meshcron.formats.pending import PASSED_US, WaitingRun, execution_key
from meshcron.formats.rows import Drop, ExecutionRow, PendingRow, Row

Stage = Literal["queued", "held", "begun"]
"""A run waits for its machine or its turn; for one of its conditions; or has had its turn."""


class LineEntry(Struct):
    """An unfinished run in the line of its machine. All times but the scheduled one are cluster times."""

    node_id: str
    rank: tuple[int, str]
    """Its scheduled time and its run id."""
    ids: set[str] = set()
    """The id of its execution, which changes with each check, or the key of its retry."""
    stage: Stage = "queued"
    since_us: int = 0
    """When it entered its stage."""
    counts_from_us: int = 0
    """The start of the time for which later runs wait; 0 = they do not."""
    held_us: int = 0
    """When a condition first held it after the return of its machine."""
    looked_us: int = 0
    """When a condition was last found to hold it."""
    awaits_check: bool = False
    """True if that was a failed check."""
    is_called: bool = False
    """True if a later run waits for another look at its conditions."""
    ready_us: int = 0
    """Since when it has been waiting only for its turn."""
    has_started: bool = False


def _rank(place: LineEntry) -> tuple[int, str]:
    return place.rank


def _is_ordered(execution: Execution) -> bool:
    return bool(execution.start_by_cluster_us) or execution.is_local


def _may_be_free(place: LineEntry, later: LineEntry) -> bool:
    """Whether what has held a later run may have released this one too. A check that has just failed still counts."""
    if place.stage != "held" or place.awaits_check != later.awaits_check:
        return False
    settled_us = place.since_us
    if place.awaits_check:
        settled_us += PASSED_US
    return max(place.looked_us, settled_us) < later.ready_us


def _unreported_tick_us(holder: Holder, job: JobState, before_wall_us: int) -> int:
    """Return the tick before a time that the machine of a standalone job has not reported; 0 = none."""
    is_undecided = 0 < job.next_wall_us < before_wall_us
    tick_us = job.next_wall_us if is_undecided else job.cursor_wall_us
    if max(holder.reported_wall_us, holder.since_wall_us) < tick_us < before_wall_us:
        return tick_us
    return 0


class CatchUpOrder:
    """The line of each machine. Each new leader rebuilds them."""

    def __init__(self, state: State, reviews: ReviewQueue) -> None:
        self._state = state
        self._reviews = reviews
        self._lines: dict[str, list[LineEntry]] = {}
        self._of_run: dict[tuple[str, str], LineEntry] = {}
        """By node id and run id."""
        self._places: dict[str, LineEntry] = {}
        """By each of their `ids`."""
        self._congested: set[str] = set()
        """The node ids of the lines in which a run may be waiting for its turn."""
        for run in state.waiting.values():
            if run.has_machine and run.catches_up:
                self._enter(run.subject_id, run)
            elif run.trigger == "retry" and not run.is_checking:
                id_ = run.subject_id if run.has_machine else run.key
                self._enter_retry(id_, run, min(run.due_cluster_us, state.clock.cluster_us))
        for execution in state.open.values():
            if execution.trigger == "retry":
                self._enter_retry(execution.id, execution, execution.due_cluster_us)
            elif execution.trigger in CATCH_UP_TRIGGERS and execution.node_id:  # one that was on time has no effect
                self._enter(execution.id, execution)
                self._note(execution)

    # Entering and leaving

    def on_entry_applied(self, rows: Iterable[Row]) -> None:
        left: list[LineEntry | None] = []
        ordered_us: dict[str, int] = {}
        for row in rows:
            if isinstance(row, ExecutionRow) and row.execution.status.final:
                ordered_us[row.execution.run_id] = row.execution.due_cluster_us
                left.append(self._remove(row.execution.id))
            elif isinstance(row, ExecutionRow) and self._belongs(row.execution):
                left.append(self._remove(row.execution.id))  # it may have moved to another machine
                self._note(row.execution)
            elif isinstance(row, PendingRow) and row.kind == "retry":
                self._enter_retry(row.key, row, ordered_us.get(row.run_id, 0))
            elif self._places and isinstance(row, Drop) and row.table in ("executions", "owed"):
                left += (self._remove(str(key)) for key in row.keys)
        for place in left:
            if place is None or place.ids:  # a check or a retry continues the run
                continue
            was_in_line = self._of_run.pop((place.node_id, place.rank[1]), None) is not None
            if was_in_line:
                self._leave(place)

    def _belongs(self, execution: Execution) -> bool:
        """Whether an unfinished execution is a catch-up, waits, or continues a run that has a place."""
        if not execution.node_id:
            return False
        waits = execution.trigger in CATCH_UP_TRIGGERS and not _is_ordered(execution)
        is_known = execution.id in self._places or (execution.node_id, execution.run_id) in self._of_run
        return waits or is_known or execution.trigger == "catch_up"

    def _note(self, execution: Execution) -> None:
        place = self._enter(execution.id, execution)
        if _is_ordered(execution):
            if not execution.is_check:
                place.has_started = True
            self._begin(place, execution.due_cluster_us)

    def _enter_retry(self, id_: str, retry: WaitingRun | Execution | PendingRow, ordered_us: int) -> None:
        if not is_manual_run(retry.run_id):
            place = self._enter(id_, retry)
            place.has_started = True
            self._begin(place, ordered_us)

    def _enter(self, id_: str, run: WaitingRun | Execution | PendingRow) -> LineEntry:
        place = self._of_run.get((run.node_id, run.run_id))
        if place is None:
            place = self._of_run[run.node_id, run.run_id] = LineEntry(run.node_id, (run.scheduled_wall_us, run.run_id))
            insort(self._lines.setdefault(run.node_id, []), place, key=_rank)
        place.ids.add(id_)
        self._places[id_] = place
        return place

    def _remove(self, id_: str) -> LineEntry | None:
        if place := self._places.pop(id_, None):
            place.ids.remove(id_)
        return place

    def _leave(self, place: LineEntry) -> None:
        line = self._lines[place.node_id]
        del line[bisect_left(line, place.rank, key=_rank)]
        self._call_next(place.node_id)
        if not line:
            del self._lines[place.node_id]

    # Stages

    def _place_of(self, run: WaitingRun) -> LineEntry | None:
        return self._places.get(run.subject_id) if run.has_machine and run.catches_up else None

    def mark_offline(self, run: WaitingRun) -> None:
        """Note that the machine of a run is offline."""
        if place := self._place_of(run):
            place.stage, place.held_us, place.ready_us = "queued", 0, 0

    def hold(self, run: WaitingRun, now_us: int, *, is_awaited: bool) -> None:
        """Note that a run waits for something other than its turn. With `is_awaited`, later runs wait for it."""
        if place := self._place_of(run):
            if not is_awaited:
                place.held_us = 0
            elif not place.held_us:
                place.held_us = now_us
            place.counts_from_us, place.looked_us = place.held_us, now_us
            place.is_called, place.ready_us = False, 0
            place.awaits_check = run.reason.startswith(WAITING_FOR_CHECK)
            self._change(place, "held", now_us)

    def begin(self, run: WaitingRun, now_us: int) -> None:
        """Note that a run no longer waits for earlier ones."""
        if place := self._place_of(run):
            self._begin(place, now_us)

    def _begin(self, place: LineEntry, cluster_us: int) -> None:
        if place.stage != "begun":
            place.counts_from_us, place.is_called = cluster_us, False
            self._change(place, "begun", cluster_us)

    def _change(self, place: LineEntry, stage: Stage, cluster_us: int) -> None:
        if place.stage != stage:
            place.stage, place.since_us = stage, cluster_us
            self._call_next(place.node_id)

    def _call_next(self, node_id: str) -> None:
        """Have the first run that waits for its turn looked at. When it has had it, it calls the next."""
        if node_id not in self._congested:
            return
        line = self._lines[node_id]
        ready = (line_entry for line_entry in line if line_entry.stage == "queued" and line_entry.ready_us)
        if first := next(ready, None):
            self._request_review(first)
        else:
            self._congested.remove(node_id)

    def _request_review(self, place: LineEntry) -> None:
        for id_ in place.ids:
            self._reviews.add(execution_key(id_), 0)

    # The turn of a run

    def queue(self, run: WaitingRun, now_us: int) -> bool:
        """Note that the conditions of a late run hold. Returns False if it has had its turn already."""
        place = self._place_of(run)
        if place is None or place.stage == "begun":
            return False
        place.stage = "queued"
        if not place.ready_us:
            place.ready_us = now_us
        return True

    def _earlier(self, run: WaitingRun) -> Iterator[LineEntry]:
        return takewhile(lambda place: place.rank[0] < run.scheduled_wall_us, self._lines[run.node_id])

    def hold_for_earlier(self, run: WaitingRun) -> int:
        """Return the time until which a queued run waits for the earlier ones, unless they finish first."""
        until_us = 0
        for place in self._earlier(run):
            if place.stage == "queued":
                until_us = INDEFINITE_US
                break
            if place.counts_from_us >= run.due_cluster_us:
                until_us = max(until_us, place.counts_from_us + run.scheduled_wall_us - place.rank[0])
        if until_us:
            self._congested.add(run.node_id)
        return until_us

    def follows_command(self, run: WaitingRun) -> bool:
        """Whether a queued run waits for more than the checks of earlier runs."""
        return any(place.has_started and place.counts_from_us >= run.due_cluster_us for place in self._earlier(run))

    def call_earlier(self, run: WaitingRun) -> bool:
        """Have the earlier runs looked at that were last held before a queued run became ready, because they may have
        waited for the same thing. Returns whether there are any."""
        own = self._places[run.subject_id]
        held = [place for place in self._earlier(run) if _may_be_free(place, own)]
        for place in held:
            place.is_called = True
            self._request_review(place)
        return bool(held)

    def may_check_now(self, run: WaitingRun) -> bool:
        """Whether a run repeats its failed check early, because a later run is about to start its own."""
        place = self._place_of(run)
        return place is not None and place.is_called

    def awaits_report(self, run: WaitingRun, member: int, now_us: int) -> bool:
        """Whether the machine of a queued run may be catching up on an earlier tick of a standalone job, or may have
        run this one for a deleted job of the same name."""
        state, ready_us = self._state, self._places[run.subject_id].ready_us
        before_wall_us = min(run.scheduled_wall_us, now_us + state.clock.offset_us)  # the clock may have stepped back
        for holder in state.holders.on(member):
            is_namesake = holder.uid != run.uid and holder.job_name == state.job_name(run.uid)
            if is_namesake and holder.reported_wall_us < run.scheduled_wall_us:
                return True
            if holder.stage == "active" and (job := state.jobs.get(holder.uid)):
                tick_us = _unreported_tick_us(holder, job, before_wall_us)
                deadline_us = tick_us - state.clock.offset_us + job.job.start_deadline_us
                turn_us = ready_us + run.scheduled_wall_us - tick_us
                if tick_us and now_us < min(deadline_us, turn_us):
                    return True
        return False
