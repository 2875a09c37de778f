"""Keeps the runs that a machine catches up in the order of their scheduled times.

Each waits until the earlier ones have finished, but for no longer than it would have started after them.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable
from itertools import dropwhile

from msgspec import Struct

from meshcron.core.catalog.state.state import State
from meshcron.core.leader.waiting.review_queue import ReviewQueue
from meshcron.domain.constants import INDEFINITE_US
from meshcron.domain.model import Execution
from meshcron.formats.pending import WaitingRun, execution_key
from meshcron.formats.rows import Drop, ExecutionRow, Row


class Place(Struct):
    """An unfinished catch-up in the line of its machine."""

    node_id: str
    rank: tuple[int, str]
    """Its scheduled time and its run id."""
    execution_id: str = ""
    """This changes with each check."""
    begun_us: int | None = None
    """Since when it has stopped waiting for earlier runs, in cluster time."""


def _rank(place: Place) -> tuple[int, str]:
    return place.rank


class CatchUpOrder:
    """The line of each machine. Each new leader rebuilds them."""

    def __init__(self, state: State, reviews: ReviewQueue) -> None:
        self._reviews = reviews
        self._lines: dict[str, list[Place]] = {}
        self._places: dict[str, Place] = {}
        """By execution id."""
        for run in state.waiting.values():
            if run.has_machine and run.trigger == "catch_up":
                self._enter(run.subject_id, run.node_id, (run.scheduled_wall_us, run.run_id))
        for one in state.open.values():
            if one.trigger == "catch_up":
                self._note(one)

    def applied(self, rows: Iterable[Row]) -> None:
        ended: list[str] = []
        for row in rows:
            if isinstance(row, ExecutionRow) and row.execution.trigger == "catch_up":
                if row.execution.status.final:
                    ended.append(row.execution.id)
                elif row.execution.node_id:
                    self._note(row.execution)
            elif self._places and isinstance(row, Drop) and row.table == "executions":
                ended += map(str, row.keys)
        for place in [self._places.pop(id_) for id_ in ended if id_ in self._places]:
            self._leave(place)

    def _note(self, execution: Execution) -> None:
        if (before := self._places.get(execution.id)) and before.node_id != execution.node_id:
            self._leave(before)
        place = self._enter(execution.id, execution.node_id, (execution.scheduled_wall_us, execution.run_id))
        if execution.start_by_cluster_us:  # it has been ordered
            self._begin(place, execution.due_cluster_us)

    def _enter(self, execution_id: str, node_id: str, rank: tuple[int, str]) -> Place:
        line = self._lines.setdefault(node_id, [])
        at = bisect_left(line, rank, key=_rank)
        if at == len(line) or line[at].rank != rank:
            insort(line, Place(node_id, rank), key=_rank)
        self._places.pop(line[at].execution_id, None)
        line[at].execution_id, self._places[execution_id] = execution_id, line[at]
        return line[at]

    def _leave(self, place: Place) -> None:
        line = self._lines[place.node_id]
        del line[bisect_left(line, place.rank, key=_rank)]
        if line:
            self._call_next(line)
        else:
            del self._lines[place.node_id]

    def begin(self, run: WaitingRun, cluster_us: int) -> None:
        """Note that a run no longer waits for earlier ones. With a time of 0, the later ones do not wait for it."""
        if place := self._places.get(run.subject_id):
            self._begin(place, cluster_us)

    def _begin(self, place: Place, cluster_us: int) -> None:
        is_new, place.begun_us = place.begun_us is None, place.begun_us or cluster_us
        if is_new:
            self._call_next(self._lines[place.node_id])

    def _call_next(self, line: list[Place]) -> None:
        """Have the first run that has not begun looked at. When it begins, it calls the next."""
        if first := next(dropwhile(lambda place: place.begun_us is not None, line), None):
            self._reviews.add(execution_key(first.execution_id), 0)

    def until_us(self, run: WaitingRun) -> int:
        """Return the cluster time until which a run waits for the earlier ones, unless they finish first."""
        own, until_us = self._places.get(run.subject_id), 0
        for place in self._lines[own.node_id] if own and not own.begun_us else ():
            if place.rank[0] >= run.scheduled_wall_us:
                break
            if place.begun_us is None:
                return INDEFINITE_US
            if place.begun_us:
                until_us = max(until_us, place.begun_us + run.scheduled_wall_us - place.rank[0])
        return until_us
