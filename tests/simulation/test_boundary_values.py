"""No value that the API accepts stops the agent or breaks a page, now or when time has passed.

The cases follow the table of job fields. `tests/faults/test_boundary_sweep.py` sends them to a real agent.
"""

from __future__ import annotations

import random
import sqlite3
from collections.abc import Callable, Iterable
from contextlib import closing

import pytest

from meshcron.domain.constants import DAY_US
from meshcron.domain.field_types import Group
from meshcron.domain.model import Status
from meshcron.domain.notices import Receiver
from meshcron.formats.rows import Row
from meshcron.store.batch import fold
from meshcron.store.statements import STANDALONE_TABLE, schema, write_rows
from meshcron.store.tables import Tables
from meshcron.web.routes import ROUTES
from tests.faults.boundary_cases import (
    SETTABLE_FIELDS,
    TIME_CASES,
    WIDE_PAUSE_ENDS,
    Case,
    Request,
    combined_cases,
    field_cases,
    schedule_cases,
    wide_pause_cases,
)
from tests.faults.boundary_values import EXISTING_NAME
from tests.faults.sweep import sweep
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.outcomes.api import SimulatedApi
from tests.simulation.scenes import add_receiver, led

pytestmark = [pytest.mark.usefixtures("here"), pytest.mark.parametrize("here", ["Pacific/Kiritimati"], indirect=True)]

RUN_US = 10_000
"""How long each process runs."""


class SimulatedAgent(SimulatedApi):
    """One simulated agent with the API and the pages. Its rows also go into a real database, which the pages read."""

    more_routes = ROUTES

    def __init__(self, seed: int) -> None:
        world = Cluster(seed)
        super().__init__(world)
        self._rng = random.Random(seed)
        self._database = sqlite3.connect(":memory:")
        self._database.executescript(f"{schema()} {STANDALONE_TABLE}")
        self._host = world.add()
        self._write_to_disk = self._host.disk.write
        self._host.disk.write = self._write
        world.conditions.started = self._decide_result
        self._host.start()
        led(world)
        add_receiver(world, EXISTING_NAME, Receiver(kind="webhook", to="http://localhost/"))

    def close(self) -> None:
        super().close()
        self._database.close()

    def send(self, request: Request) -> tuple[int, bytes]:
        response = self.send_raw(*request)
        return response.status, response.body

    def run_jobs(self) -> None:
        self._world.run_for(3)
        state = self._host.agent.state
        if any(one.status is Status.RUNNING and state.jobs[one.uid].job.reboots for one in state.open.values()):
            self._reboot()  # all other jobs wait for that

    def _reboot(self) -> None:
        self._host.crash()
        self._host.processes.clear()
        self._host.boot_start = self._host.starts_taken + 1
        self._host.start()
        led(self._world)

    def restart_after(self, days: int) -> None:
        self._host.crash()
        self._host.turn_clock(days * DAY_US)
        self._host.start()
        led(self._world)

    def _tables_of(self, host: Host) -> Tables:
        return Tables(self._database)

    def _write(self, rows: tuple[Row, ...]) -> None:
        self._write_to_disk(rows)
        for batch in fold(rows):
            write_rows(self._database, batch)

    def _decide_result(self, host: Host, execution_id: str) -> tuple[int, int]:
        """Return the exit code and the duration of a process.

        The jobs of the cases fail at random. Each can succeed, or it would use up a thousand retries within seconds.
        """
        order = host.agent.runner._seen[execution_id].order
        job_state = host.agent.state.jobs.get(order.uid)
        if job_state is None or job_state.job.name == EXISTING_NAME:
            return 0, RUN_US
        success_code = job_state.job.success_exit_codes[0]
        return self._rng.choice((success_code, 1, 1)), RUN_US


def sweep_simulated(cases: Iterable[Case], seed: int = 1) -> None:
    with closing(SimulatedAgent(seed)) as agent:
        sweep(agent, cases)


@pytest.mark.parametrize("group", Group, ids=lambda group: group.name.lower())
def test_the_boundary_values_of_each_field_are_accepted_and_break_nothing(group: Group) -> None:
    """If a new field is refused, give it `_COMPANIONS` in boundary_cases.py, or values in boundary_values.py."""
    fields = [field for field in SETTABLE_FIELDS if field.group is group]
    sweep_simulated(case for field in fields for case in field_cases(field))


@pytest.mark.parametrize("make_cases", [*TIME_CASES, pytest.param(schedule_cases, marks=pytest.mark.named)])
def test_boundary_times_break_nothing(make_cases: Callable[[], Iterable[Case]]) -> None:
    sweep_simulated(make_cases())


@pytest.mark.parametrize("end", WIDE_PAUSE_ENDS, ids=str)
def test_a_long_pause_of_the_cluster_and_of_a_machine_breaks_nothing(end: dict[str, str]) -> None:
    sweep_simulated(wide_pause_cases(end))


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.named) for seed in range(1, 40))])
def test_random_combinations_of_boundary_values_break_nothing(seed: int) -> None:
    sweep_simulated(combined_cases(seed, count=40), seed)
