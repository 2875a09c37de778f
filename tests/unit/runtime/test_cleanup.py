"""Outputs are deleted when their records are pruned, or earlier if they exceed the size limit."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

import pytest

from meshcron import pacing
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Execution, Status
from meshcron.errors import NoLeader
from meshcron.runtime.cleanup import (
    ASKED_MAX,
    CAP_SWEEP_SECONDS,
    FIRST_SWEEP_SECONDS,
    LOOK_SECONDS,
    MINUTE_US,
    SWEEP_SECONDS,
    Cleanup,
)
from meshcron.runtime.processes.directories import ExecutionFiles

NOW_US = 1_900_000_000 * SECOND_US
DAY_US = 86_400 * SECOND_US


class Disk:
    """A fake store of outputs and records, which also records the calls of the cleanup."""

    def __init__(self) -> None:
        self.outputs: dict[str, ExecutionFiles] = {}
        self.records: dict[str, Execution] = {}
        self.on_leader: set[str] | None = set()
        """The executions of which the leader has a record; None if it does not respond."""
        self.busy: set[str] = set()
        self.forgotten: list[str] = []
        self.kept_bytes = 0
        self.walks = 0

    def add(
        self, name: str, *, minutes_ago: int = 1, size: int = 100, status: str = "success", has_directory: bool = False
    ) -> None:
        """Add an output. With an empty `status`, it has no record."""
        self.outputs[name] = ExecutionFiles(name, NOW_US - minutes_ago * MINUTE_US, size, has_directory)
        if status:
            self.records[name] = Execution(
                id=name, uid=1, run_id="r", index=1, revision=1, attempt=1, trigger="schedule", scheduled_wall_us=0,
                due_cluster_us=0, start_by_cluster_us=0, status=Status(status),
            )  # fmt: skip

    def remains(self) -> Iterator[ExecutionFiles]:
        self.walks += 1
        yield from list(self.outputs.values())

    async def ask_pruned(self, execution_ids: Sequence[str]) -> set[str]:
        assert len(execution_ids) <= ASKED_MAX
        if self.on_leader is None:
            raise NoLeader("timed out")
        return set(execution_ids) - self.on_leader

    def is_over(self, execution_id: str) -> bool:
        return execution_id not in self.busy

    def forget(self, execution_id: str) -> None:
        self.forgotten.append(execution_id)

    def drop_output(self, execution_ids: Iterable[str]) -> None:
        for execution_id in execution_ids:
            del self.outputs[execution_id]


def make_cleanup(disk: Disk, **more: Any) -> Cleanup:
    defaults: dict[str, Any] = {
        "is_replica": lambda: True,
        "ask_pruned": disk.ask_pruned,
        "recovered_wall_us": lambda: 0,
        "orphan_age_us": DAY_US,
        "total_bytes_max": 10_000,
        "wall_clock_us": lambda: NOW_US,
    }
    return Cleanup(disk, disk.records.get, **(defaults | more))


def sweep(disk: Disk, **more: Any) -> list[str]:
    """Run one complete sweep, and return the outputs that remain."""
    cleanup = make_cleanup(disk, **more)
    for _ in cleanup.sweep():
        pass
    asyncio.run(cleanup.drop_pruned())
    return sorted(disk.outputs)


def test_an_output_is_deleted_with_its_record() -> None:
    """An output whose record exists is kept, whatever the status of its execution."""
    disk = Disk()
    disk.add("kept")
    disk.add("lost", status="lost")
    disk.add("pruned", status="")
    assert sweep(disk) == ["kept", "lost"]


def test_an_output_that_is_still_in_use_is_never_deleted() -> None:
    """An output is in use while its execution runs, a leftover process writes to it, or its result is not yet
    committed. Neither the age limit nor the size limit applies to it then."""
    disk = Disk()
    disk.add("old", status="", minutes_ago=10**6, size=50_000)
    disk.add("open", status="running", has_directory=True, size=50_000)
    disk.busy = {"old", "open"}
    assert sweep(disk) == ["old", "open"]
    assert disk.forgotten == []


def test_cleanup_keeps_the_output_of_a_standalone_run_that_is_not_yet_reported() -> None:
    """A machine has run a standalone job, but has not yet reported the run to the cluster. Cleanup keeps the output,
    although it is old and has no record, because a machine may be offline for a long time."""
    for is_replica in (True, False):
        disk = Disk()
        disk.add("unreported", status="", minutes_ago=10**6)
        disk.add("pruned", status="", minutes_ago=10**6)
        left = sweep(disk, is_replica=partial(bool, is_replica), is_unrecorded={"unreported"}.__contains__)
        assert left == ["unreported"]


def test_an_agent_that_is_not_a_replica_deletes_job_outputs_only_when_they_are_old() -> None:
    """A replica deletes an output when the execution's record is gone. Other agents store no records, so they keep each
    output until it reaches the age limit."""
    disk = Disk()
    disk.add("yesterday", status="", minutes_ago=600)
    disk.add("now", status="")
    assert sweep(disk, is_replica=lambda: False, orphan_age_us=601 * MINUTE_US) == ["now", "yesterday"]
    assert sweep(disk, is_replica=lambda: False, orphan_age_us=600 * MINUTE_US) == ["now"]
    assert sweep(disk) == []


def test_a_worker_deletes_an_old_output_only_when_the_leader_has_no_record_of_it() -> None:
    disk = Disk()
    for number in range(2 * ASKED_MAX + 1):
        disk.add(f"e{number}", status="", minutes_ago=10**6, size=1)
    disk.on_leader = None
    assert len(sweep(disk, is_replica=lambda: False)) == 2 * ASKED_MAX + 1
    disk.on_leader = {"e1", "e700"}
    assert sweep(disk, is_replica=lambda: False) == ["e1", "e700"]


def test_cleanup_temporarily_keeps_the_outputs_from_before_a_cluster_recovery() -> None:
    """Cleanup normally deletes the output of an execution that has no record. But `meshcron recover` may lose records,
    so outputs from before the recovery are kept as evidence until they reach the age limit."""
    disk = Disk()
    disk.add("before", status="", minutes_ago=600)
    disk.add("after", status="", minutes_ago=60)
    assert sweep(disk, recovered_wall_us=lambda: NOW_US - 300 * MINUTE_US) == ["before"]
    assert sweep(disk, recovered_wall_us=lambda: NOW_US, orphan_age_us=601 * MINUTE_US) == ["before"]
    assert sweep(disk, recovered_wall_us=lambda: NOW_US, orphan_age_us=600 * MINUTE_US) == []


def test_cleanup_releases_the_leftover_directory_of_a_finished_execution() -> None:
    """Each execution has a directory, which is released after its result is committed. If the agent stops just before
    that, the directory is left over, and cleanup releases it later."""
    disk = Disk()
    disk.add("over", has_directory=True)
    # The directory of a running execution is left alone.
    disk.add("open", has_directory=True, status="running")
    disk.add("plain")
    assert sweep(disk) == ["open", "over", "plain"]
    assert disk.forgotten == ["over"]


def test_the_oldest_outputs_are_deleted_above_the_size_limit() -> None:
    """The total is reduced to 90 % of the limit. An output whose record was pruned does not count toward it."""
    disk = Disk()
    for number in range(20):
        disk.add(f"e{number:02}", minutes_ago=100 - number, size=100)
    disk.add("pruned", status="", size=10_000)
    assert sweep(disk, total_bytes_max=2000) == [f"e{number:02}" for number in range(20)]
    assert sweep(disk, total_bytes_max=1000) == [f"e{number:02}" for number in range(11, 20)]


def test_the_size_limit_deletes_no_more_outputs_than_needed_even_if_all_have_the_same_age() -> None:
    disk = Disk()
    for number in range(300):
        disk.add(f"e{number:03}", size=10)
    assert len(sweep(disk, total_bytes_max=2000)) == 180


def test_output_cleanup_works_in_small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Cleanup looks up the execution record of each output file. It pauses whenever these lookups have used up the time
    allowed for one batch."""
    disk = Disk()
    batch_sizes: list[int] = []
    for number in range(31):
        disk.add(f"e{number}")
    count = 0
    monkeypatch.setattr(pacing, "BUDGET_SECONDS", 10)
    monkeypatch.setattr(pacing, "perf_counter", lambda: sum(batch_sizes) + count)  # each lookup takes a second

    def record(execution_id: str) -> Execution | None:
        nonlocal count
        count += 1
        return disk.records.get(execution_id)

    cleaner = Cleanup(
        disk, record, is_replica=lambda: True, recovered_wall_us=lambda: 0, orphan_age_us=0, total_bytes_max=1000,
        wall_clock_us=lambda: NOW_US, ask_pruned=disk.ask_pruned,
    )  # fmt: skip
    for _ in cleaner.sweep():
        batch_sizes.append(count)
        count = 0
    assert max(batch_sizes) == 10
    assert sum(batch_sizes) == 31


class Loop:
    """An event loop's clock and timers, in virtual time."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.timers: list[Timer] = []

    def time(self) -> float:
        return self.now

    def call_later(self, seconds: float, callback: Callable[..., None], *arguments: Any) -> Timer:
        timer = Timer(self, self.now + seconds, partial(callback, *arguments))
        self.timers.append(timer)
        return timer

    def run(self, seconds: float) -> None:
        """Advance the clock, and run the timers that become due."""
        until = self.now + seconds
        while self.timers and (timer := min(self.timers, key=lambda timer: timer.when)).when <= until:
            self.now = timer.when
            self.timers.remove(timer)
            timer.callback()
        self.now = until


class Timer(NamedTuple):
    loop: Loop
    when: float
    callback: Callable[[], None]

    def cancel(self) -> None:
        self.loop.timers.remove(self)


@pytest.fixture
def loop(monkeypatch: pytest.MonkeyPatch) -> Loop:
    made = Loop()
    monkeypatch.setattr(asyncio, "get_running_loop", lambda: made)
    return made


def test_output_cleanup_repeats_every_hour_until_it_is_closed(loop: Loop) -> None:
    """The first cleanup runs soon after the agent starts."""
    disk = Disk()
    cleaner = make_cleanup(disk)
    cleaner.start()
    disk.add("first", status="")
    loop.run(FIRST_SWEEP_SECONDS - 1)
    assert disk.walks == 0
    loop.run(1 + LOOK_SECONDS)
    assert (disk.walks, disk.outputs) == (1, {})
    disk.add("second", status="")
    loop.run(SWEEP_SECONDS - 2 * LOOK_SECONDS)
    assert disk.walks == 1
    loop.run(4 * LOOK_SECONDS)
    assert (disk.walks, disk.outputs) == (2, {})
    asyncio.run(cleaner.close())
    loop.run(2 * SWEEP_SECONDS)
    assert (disk.walks, loop.timers) == (2, [])


@pytest.mark.parametrize("broken", [OSError(5, "Input/output error"), RuntimeError("a defect")])
def test_output_cleanup_runs_again_after_an_error(
    loop: Loop, broken: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An `OSError` is handled, and any other exception reaches the event loop. In both cases, the next cleanup runs."""
    disk = Disk()
    cleaner = make_cleanup(disk)
    cleaner.start()

    def remains() -> Iterator[ExecutionFiles]:
        raise broken

    with monkeypatch.context() as patched:
        patched.setattr(disk, "remains", remains)
        if isinstance(broken, OSError):
            loop.run(FIRST_SWEEP_SECONDS + LOOK_SECONDS)
        else:
            with pytest.raises(RuntimeError):
                loop.run(FIRST_SWEEP_SECONDS + LOOK_SECONDS)
    disk.add("pruned", status="")
    loop.run(SWEEP_SECONDS + 2 * LOOK_SECONDS)
    assert disk.outputs == {}


def test_exceeding_the_size_limit_for_outputs_triggers_an_early_cleanup(loop: Loop) -> None:
    """Every ten seconds, the agent checks whether the outputs saved since the last cleanup bring the total above the
    limit."""
    disk = Disk()
    make_cleanup(disk, total_bytes_max=1000).start()
    loop.run(FIRST_SWEEP_SECONDS + LOOK_SECONDS)
    loop.run(CAP_SWEEP_SECONDS)
    disk.add("old", minutes_ago=5, size=600)
    disk.kept_bytes += 600
    loop.run(2 * LOOK_SECONDS)
    assert disk.walks == 1
    disk.add("new", size=800)
    disk.kept_bytes += 800
    loop.run(2 * LOOK_SECONDS)
    assert (list(disk.outputs), disk.walks) == (["new"], 3)
    disk.add("newer", size=800)
    disk.kept_bytes += 800
    loop.run(CAP_SWEEP_SECONDS - 3 * LOOK_SECONDS)
    assert disk.walks == 3
    loop.run(3 * LOOK_SECONDS)
    assert len(disk.outputs) == 1


def test_an_oversized_output_of_a_running_job_causes_no_repeated_cleanups(loop: Loop) -> None:
    """The output cannot be deleted while its job runs, and no other output is added. The next cleanup therefore waits
    for the usual hour."""
    disk = Disk()
    disk.add("daemon", size=5000)
    disk.busy = {"daemon"}
    make_cleanup(disk, total_bytes_max=1000).start()
    loop.run(SWEEP_SECONDS)
    assert disk.walks == 2  # one to measure, one to find that there is nothing to drop
