"""Stands in for the commands of a story's jobs, and records each process that really starts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from meshcron.core import effects
from meshcron.domain.constants import SECOND_US
from tests.simulation.cluster import Cluster
from tests.simulation.conditions import Conditions
from tests.simulation.outcomes.record import Process, Record

USUAL_SECONDS = 2


class Commands(Conditions):
    def __init__(self, world: Cluster, record: Record, now: Callable[[], float]) -> None:
        super().__init__(world, world.conditions.rng)
        self.seconds: dict[str, int] = {}
        """By job: the duration of each process."""
        self.next_seconds: dict[str, int] = {}
        """By job: the duration of only the next process."""
        self.failures = Counter[str]()
        """By job: how many of the next processes fail."""
        self._record, self._now = record, now
        self._variables: dict[str, dict[str, str]] = {}
        self._running: dict[str, Process] = {}
        world.conditions = self

    def see(self, effect: effects.Effect) -> None:
        if isinstance(effect, effects.StartProcess):
            self._variables[effect.launch.execution_id] = dict(effect.launch.env)

    def started(self, host, execution_id):
        process = self._running[execution_id] = Process(self._now(), host.name, self._variables[execution_id])
        self._record.processes.append(process)
        fails = self.failures[process.job] > 0
        self.failures[process.job] -= fails
        seconds = self.next_seconds.pop(process.job, self.seconds.get(process.job, USUAL_SECONDS))
        return int(fails), seconds * SECOND_US

    def ended(self, execution_id, code):
        self._end(execution_id, "killed" if code is None else "failed" if code else "success")

    def lose_power(self, host) -> None:
        for execution_id in host.processes:
            self._end(execution_id, "lost")

    def _end(self, execution_id: str, result: str) -> None:
        process = self._running.pop(execution_id)
        process.ended, process.result = self._now(), result
