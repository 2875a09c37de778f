"""Helpers for the scenarios of standalone jobs: a small cluster that keeps its own list of the processes that ran."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from meshcron.core import events
from meshcron.core.catalog.state.job_state import JobState
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Execution, Status
from meshcron.domain.notices import Receiver
from meshcron.domain.pauses import Paused
from meshcron.domain.standalone import PauseLocally, merged_counts
from tests.simulation.host import Host
from tests.simulation.scenes import add_receiver, ask, formed_cluster, led, put, runs_of

EVERY_SECOND = "* * * * * *"
WORKERS = {"role": "worker"}


def every(seconds: int) -> str:
    return f"*/{seconds} * * * * *"


@dataclass(frozen=True)
class Start:
    """A process that has started. `tick` and `at` are seconds: its scheduled time, and the true time of its start."""

    machine: str
    uid: int
    tick: int
    at: float
    attempt: int
    code: int
    execution_id: str


class Site:
    """A cluster of voters, followed by workers. Machine n has the tag at=n, and `worker` is the last machine."""

    def __init__(self, seed: int = 1, voters: int = 1, workers: int = 1, *, on_etcd: bool = False) -> None:
        self.world = world = formed_cluster(seed, voters, on_etcd=on_etcd)
        self.workers = [world.add(WORKERS | {"at": str(voters + at)}, can_vote=False) for at in range(workers)]
        for host in self.workers:
            host.start()
        assert world.run_until(lambda: len(led(world).agent.state.members) == voters + workers, 20)
        world.run_for(1)
        self.voter, self.worker = world.hosts[0], world.hosts[-1]
        self.starts: list[Start] = []
        self.lasts = 0.01
        """How many seconds the next processes run."""
        self.fails: Callable[[Host], bool] = lambda _host: False
        world.conditions.started = self._started  # type: ignore[method-assign]

    def _started(self, host: Host, execution_id: str) -> tuple[int, int]:
        order, code = host.agent.runner._seen[execution_id].order, int(self.fails(host))
        assert order is not None
        tick = order.scheduled_wall_us // SECOND_US
        self.starts.append(Start(host.name, order.uid, tick, self.now, order.attempt, code, execution_id))
        return code, int(self.lasts * SECOND_US)

    # Time

    @property
    def now(self) -> float:
        return self.world.true_wall_us / SECOND_US

    def run(self, seconds: float) -> None:
        self.world.run_for(seconds)

    def run_to(self, second: float, of: int = 1) -> int:
        """Run until `second` after the next multiple of `of` seconds. Returns that multiple."""
        multiple = (int(self.now) // of + 1) * of
        self.run(multiple + second - self.now)
        return multiple

    # What users and faults do

    def add(self, name: str = "job", schedule: str = EVERY_SECOND, **more: Any) -> int:
        """Add a standalone job, by default for the workers, and wait until they have it. Returns its uid."""
        uid = put(self.world, name, schedule, **{"standalone": True, "tags": WORKERS, **more})
        self.run(0.1)
        return uid

    def try_edit(self, uid: int, **changes: Any) -> object:
        response = ask(self.world, commands.PutJob(replace(self.job(uid).job, **changes)))
        self.run(0.1)
        return response

    def edit(self, uid: int, **changes: Any) -> None:
        response = self.try_edit(uid, **changes)
        assert isinstance(response, commands.JobResponse), response

    def do(self, command: commands.Command) -> None:
        if isinstance(command, commands.DeleteJob):
            self.world.deletable.add(command.name)
        response = ask(self.world, command)
        assert not isinstance(response, Exception), response
        self.run(0.1)

    def pause_locally(self, name: str, pause: Paused | None) -> object:
        self.worker.give(events.Proposed("local", PauseLocally(name, pause)))
        self.run(0.1)
        return self.world.answers.pop("local")

    def add_receiver(self) -> None:
        add_receiver(self.world, "ops", Receiver(kind="webhook", to="http://localhost/"))

    def cut_off(self, seconds: float = 0) -> None:
        self.world.split([self.worker])
        self.run(seconds)

    def heal(self, seconds: float = 5) -> None:
        self.world.heal()
        self.run(seconds)

    def power_cycle(self, seconds: float, host: Host | None = None) -> None:
        """Cut the power of a machine, by default the worker, and boot it after `seconds`."""
        host = host or self.worker
        host.crash()
        host.processes.clear()
        host.boot_start = host.starts_taken + 1
        self.run(seconds)
        host.start()

    # What has happened

    def job(self, uid: int) -> JobState:
        return led(self.world).agent.state.jobs[uid]

    def holders(self, uid: int) -> list[tuple[str, str]]:
        return [(one.name, one.stage) for one in led(self.world).agent.state.holders.of(uid)]

    def ticks(self, uid: int, host: Host | None = None) -> list[int]:
        """The scheduled times of a job's first attempts, in the order of their starts."""
        starts = (one for one in self.starts if one.uid == uid and one.attempt == 1)
        return [one.tick for one in starts if host is None or one.machine == host.name]

    def records(self, uid: int, *statuses: Status) -> list[Execution]:
        return [one for one in runs_of(self.world, uid) if not statuses or one.status in statuses]

    def skips(self, uid: int) -> list[tuple[str, int]]:
        return [(one.reason, one.count) for one in self.records(uid, Status.SKIPPED)]

    def notices(self) -> list[tuple[str, str]]:
        """The event and the machine of each notification."""
        messages = {one.id: one for one in self.world.notified}.values()
        return [(notice.event, notice.agent) for message in messages for notice in message.notices]

    def finish(self, *uids: int) -> None:
        """Disable jobs, and wait until all that they have started is reported."""
        for uid in uids:
            self.edit(uid, disabled=True)
        busy = [host for host in self.world.hosts if host.is_up]
        assert self.world.run_until(lambda: not any(host.processes for host in busy), 60)
        self.run(0.1)
        assert self.world.run_until(lambda: not any(host.agent.standalone.backlog.count for host in busy), 30)
        self.run(0.3)

    def check_counted(self, uid: int) -> None:
        """Assert that no tick started twice on a machine, and that the history and counters include each start and
        result once."""
        starts = [one for one in self.starts if one.uid == uid]
        assert starts
        assert max(Counter((one.machine, one.tick) for one in starts).values()) == 1
        unlisted = {one.execution_id: one for one in starts}
        merged: Counter[tuple[str, int]] = Counter()
        for record in self.records(uid):
            if counts := merged_counts(record.reason):
                merged += Counter({(record.agent, 0): counts.succeeded, (record.agent, 1): counts.failed})
            elif record.status is not Status.SKIPPED:
                assert record.id in unlisted, f"{record} has not started"
                start = unlisted.pop(record.id)
                found = record.agent, record.scheduled_wall_us // SECOND_US, record.exit_code, record.status
                assert found == (start.machine, start.tick, start.code, (Status.SUCCESS, Status.FAILED)[start.code])
        assert merged == Counter((one.machine, one.code) for one in unlisted.values())
        job, failures = self.job(uid), sum(one.code for one in starts)
        assert (job.success_count, job.error_count) == (len(starts) - failures, failures)

    def check_complete(self, uid: int, step: int = 1) -> None:
        """Run `check_counted`, and assert that each machine's records cover each of its ticks once. Call `finish`
        first."""
        self.check_counted(uid)
        for machine in {one.machine for one in self.starts if one.uid == uid}:
            records = [one for one in self.records(uid) if one.agent == machine]
            last_us = max(one.until_wall_us or one.scheduled_wall_us for one in records)
            ticks = (last_us - records[0].scheduled_wall_us) // (step * SECOND_US) + 1
            assert sum(one.count for one in records) == ticks, [(one.reason, one.count) for one in records]


def is_gapless(ticks: list[int], step: int = 1) -> bool:
    """Whether there are ticks, and each follows the one before."""
    return bool(ticks) and ticks == list(range(ticks[0], ticks[-1] + 1, step))


def retry_after_shutdown() -> Site:
    """A holder shuts down during a retry of a job with `forbid`, and is back while the job still runs elsewhere."""
    site = Site(workers=2)

    def fails(host: Host) -> bool:
        is_first_attempt = host is site.worker and not site.ticks(uid, host)
        site.lasts = 0.01 if is_first_attempt else 50
        return is_first_attempt

    site.fails = fails
    uid = site.add(schedule=every(60), concurrency="forbid", retries=2, retry_delay_us=SECOND_US)
    site.run_to(5, of=60)
    site.worker.shut_down()
    site.run(12)
    site.worker.start()
    site.run(15)
    return site
