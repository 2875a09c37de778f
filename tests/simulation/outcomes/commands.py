"""Stands in for the commands and checks of a story's jobs, and records each process that really starts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from meshcron.core import effects
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Launch
from tests.simulation.cluster import Cluster
from tests.simulation.conditions import Conditions
from tests.simulation.host import Host
from tests.simulation.outcomes.record import Process, Record

USUAL_SECONDS = 2

CHECK = "check"
"""The command of `only_if`."""


class Commands(Conditions):
    def __init__(self, world: Cluster, record: Record, now: Callable[[], float]) -> None:
        super().__init__(world, world.conditions.rng)
        self.seconds: dict[str, int] = {}
        """By job: the duration of each process."""
        self.next_seconds: dict[str, int] = {}
        """By job: the duration of only the next process."""
        self.failures = Counter[str]()
        """By job: how many of the next processes fail."""
        self.on_success: Callable[[Host, str], None] = lambda _host, _job: None
        self._record, self._now = record, now
        self._launches: dict[str, Launch] = {}
        self._running: dict[str, tuple[Host, Process]] = {}
        self._printing_errors: set[str] = set()
        """The executions that fail by their output, and exit with 0."""
        world.conditions = self

    def see(self, effect: effects.Effect) -> None:
        if isinstance(effect, effects.StartProcess):
            self._launches[effect.launch.execution_id] = effect.launch

    def started(self, host, execution_id):
        launch = self._launches[execution_id]
        process = Process(self._now(), host.name, dict(launch.env))
        self._running[execution_id] = host, process
        if launch.command == CHECK:
            self._record.checks.append(process)
            return int(not self.passes(host)), self.check_us()
        self._record.processes.append(process)
        fails = self.failures[process.job] > 0
        self.failures[process.job] -= fails
        if fails and launch.fail_on_output:
            self._printing_errors.add(execution_id)
        seconds = self.next_seconds.pop(process.job, self.seconds.get(process.job, USUAL_SECONDS))
        return int(fails and not launch.fail_on_output), seconds * SECOND_US

    def ended(self, execution_id, code):
        host, process = self._running[execution_id]
        has_error = code == 0 and execution_id in self._printing_errors
        self.output_problem = lambda: "the output matches" * has_error
        signalled = "interrupted" if execution_id in host.launcher.interrupted else "killed"
        self._end(execution_id, signalled if code is None else "failed" if code or has_error else "success")
        if process.result == "success" and self._launches[execution_id].command != CHECK:
            self.on_success(host, process.job)

    def lose_power(self, host: Host) -> None:
        """End the processes of a machine without a result. The next start of its agent follows a boot."""
        for execution_id in host.processes:
            self._end(execution_id, "lost")
        host.processes.clear()
        host.barriers.waiting.clear()
        host.boot_start = host.starts_taken + 1

    def _end(self, execution_id: str, result: str) -> None:
        _, process = self._running.pop(execution_id)
        process.ended, process.result = self._now(), result
