"""A job that runs every second on every machine, verified by tests/checker.py. Each start is logged outside of
meshcron, and starts, ticks and records are matched one to one."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.checker import (
    COMMAND,
    SECOND_US,
    SETTLE_US,
    Down,
    Findings,
    Job,
    Record,
    Stalled,
    Start,
    checked,
    horizon_seconds,
    read_records,
    read_starts,
)
from tests.integration.agent.real_agent import READY_SECONDS, wait_for
from tests.netns.machines import Lan, Machine

SETTLED_SECONDS = 30.0
"""How long to wait for records. An agent that was cut off gets its missed orders again and runs them late. That may
take as long as the cut lasted."""

RUNS_MAX = 5000
"""The maximum number of runs in the job's history, and in one API response."""


class CheckResult(NamedTuple):
    """The result of a clean check, for further assertions."""

    found: Findings
    starts: list[Start]
    records: list[Record]

    def states(self, machines: Iterable[Machine], ticks: Collection[int] | None = None) -> Counter[str]:
        """Count the statuses on these machines, for all ticks or for the seconds in `ticks`."""
        names = {one.name for one in machines}
        mine = (one for one in self.records if one.agent in names)
        return Counter(one.status for one in mine if ticks is None or one.tick_us // SECOND_US in ticks)

    def lateness_p99_ms(self, machines: Iterable[Machine], stalled: Stalled) -> int:
        """The 99th percentile of start lateness on these machines, as the jobs measured it, less any stalls."""
        names = {one.name for one in machines}
        late = sorted(one.late_us(stalled) // 1000 for one in self.starts if one.agent in names)
        return late[len(late) * 99 // 100]


class Everywhere:
    """A job named `name` that runs every second on all machines of a network."""

    def __init__(self, lan: Lan, name: str, file: Path) -> None:
        self.name = name
        self._lan = lan
        self._file = file
        self._down: list[Down] = []
        self._away: dict[str, int] = {}

    def begin(self) -> None:
        """Add the job, and wait until it starts everywhere."""
        self._file.touch()
        body = {
            "name": self.name,
            "schedule": "* * * * * *",
            "command": COMMAND.format(file=self._file),
            "concurrency": "allow",
            "history": {"runs": RUNS_MAX, "days": 1},
        }
        # 503: the leader changed, or the machine is so busy that the response came too late.
        wait_for(
            lambda: self._lan.machines[0].ask("POST", "/v1/jobs", body).status in {200, 201}, f"{self.name} is added"
        )
        names = {one.name for one in self._lan.machines}
        wait_for(lambda: {one.agent for one in self.starts()} == names, f"a start of {self.name} everywhere")

    def end(self) -> None:
        """Remove the job."""
        response = self._lan.machines[0].ask("DELETE", f"/v1/jobs/{self.name}")
        assert response.status == 200, response

    def starts(self) -> list[Start]:
        """Returns all starts that the job has logged."""
        return read_starts(self._file)

    def away(self, *machines: Machine) -> None:
        """Mark these machines as offline from now on. Only the executions of offline machines may be lost
        or skipped."""
        now_us = int(time.time()) * SECOND_US
        self._away |= {one.name: now_us - SECOND_US for one in machines}

    def back(self, *machines: Machine) -> None:
        """Mark these machines as online again, and wait until a later tick has started on every machine. They may still
        miss the ticks that the leader has already decided."""
        decided = int(time.time()) + horizon_seconds(on_etcd=self._lan.etcd is not None)
        self._down += [Down(one.name, self._away.pop(one.name), decided * SECOND_US) for one in machines]
        self.wait_until_together(decided)

    def wait_until_together(self, since: float, seconds: float = READY_SECONDS) -> None:
        """Wait until a tick after the Unix time `since` has started on every machine."""
        names = {one.name for one in self._lan.machines}

        def together() -> bool:
            starts = {(one.tick_us // SECOND_US, one.agent) for one in self.starts()}
            later = {tick for tick, _ in starts if tick > since}
            return any(all((tick, name) in starts for name in names) for tick in later)

        wait_for(together, f"a tick of {self.name} on {sorted(names)}", seconds)

    def pass_by(self, seconds: float, watch: Callable[[], object] = bool) -> None:
        """Wait for `seconds`, and call `watch` repeatedly meanwhile."""
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            watch()
            time.sleep(0.05)

    def check(self) -> CheckResult:
        """Check that every tick up to a moment ago succeeded with exactly one start on each machine. A machine that was
        offline need not succeed, but even there no tick may lack a record or run twice."""
        assert not self._away, f"{self._away} never came back"
        until_us = int(time.time()) * SECOND_US - SETTLE_US
        job = Job(self.name, frozenset(one.name for one in self._lan.machines))
        fetched: list[dict[str, Any]] = []

        def executions(name: str) -> list[dict[str, Any]]:
            fetched[:] = self._lan.leader().executions(name)
            return fetched

        found = checked([job], self._file, executions, self._down, SETTLED_SECONDS)
        print(f"{found.line}, {len(found.excused)} excused")
        assert found.clean, found.scenario()
        records = [one for one in read_records(fetched) if one.tick_us < until_us]
        return CheckResult(found, self.starts(), records)


@contextmanager
def every_second(lan: Lan, directory: Path, request: pytest.FixtureRequest) -> Iterator[Everywhere]:
    """The job of one test on a shared network. After a failure the job stays, because the network is discarded."""
    job = Everywhere(lan, request.node.name[:100].replace("[", "-").replace("]", ""), directory / "starts")
    job.begin()
    failures = request.session.testsfailed
    yield job
    if request.session.testsfailed == failures:
        job.end()
