"""The watchdog's program stops real processes between two agents. agent/test_stopped_agent.py has real agents."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from meshcron.core.events import ProcessEnded, ProcessStarted
from meshcron.domain.constants import SECOND_US
from meshcron.runtime.processes import processes
from meshcron.runtime.processes.launch import RunAsPolicy
from meshcron.runtime.processes.trampoline import read_status
from meshcron.runtime.processes.watchdog import program
from meshcron.runtime.processes.watchdog.locks import agent_lock, holding, live_outputs
from tests.integration.runtime.job_processes import alive, barrier

Play = Callable[..., None]
Stage = Any

IGNORES_TERM = "trap '' TERM; echo $$; exec sleep 600"


@pytest.fixture(autouse=True)
def short_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(program, "LATE_US", 0)
    monkeypatch.setattr(program, "GRACE_US", SECOND_US // 5)
    monkeypatch.setattr(processes, "STOP_GRACE_SECONDS", 0.2)


async def printed_pid(stage: Stage) -> int:
    await stage.until(lambda: stage.processes.read_output("a", 0, 100)[0])
    return int(stage.processes.read_output("a", 0, 100)[0])


async def watch(stage: Stage) -> None:
    """Stop the agent's supervision, and run the watchdog until it exits."""
    stage.processes.close()
    async with asyncio.timeout(20):
        await program.Watchdog(stage.directory, 1024 * 1024).run(live_outputs(stage.directory))


async def result_after_restart(stage: Stage, started: ProcessStarted) -> ProcessEnded:
    stage.start_again(started)
    return await stage.event(ProcessEnded)


@pytest.mark.parametrize("user", ["", pytest.param("nobody", marks=pytest.mark.skipif(os.geteuid(), reason="root"))])
def test_a_job_that_ignores_term_is_killed_and_keeps_the_time_of_its_end(play: Play, user: str) -> None:
    async def scenario(stage: Stage) -> None:
        started = await stage.started(IGNORES_TERM, timeout_us=1, run_as_user=user)
        pid = await printed_pid(stage)
        await watch(stage)
        assert not alive(pid)
        restart_wall_us = time.time_ns() // 1000
        event = await result_after_restart(stage, started)
        assert (event.timed_out, event.ended_before_stop, event.ending.signal) == (True, False, signal.SIGKILL)
        assert event.ending.finished_wall_us <= restart_wall_us

    play(scenario, RunAsPolicy(("nobody",)))


@pytest.mark.parametrize(("timeout_us", "timed_out"), [(1, True), (3600 * SECOND_US, False), (0, False)])
def test_a_stop_that_the_agent_began_is_completed_after_the_trampoline_has_exited(
    play: Play, timeout_us: int, timed_out: bool
) -> None:
    async def scenario(stage: Stage) -> None:
        started = await stage.started('sh -c "$SCRIPT" & wait', env={"SCRIPT": IGNORES_TERM}, timeout_us=timeout_us)
        pid = await printed_pid(stage)
        stage.processes.signal("a", force=False)
        await stage.until(lambda: not alive(started.pid))
        await watch(stage)
        assert not alive(pid)
        assert (await result_after_restart(stage, started)).timed_out == timed_out

    play(scenario)


def test_a_job_that_ends_in_time_keeps_its_result(play: Play) -> None:
    async def scenario(stage: Stage) -> None:
        started = await stage.started("sleep 0.3; echo done; exit 3", timeout_us=3600 * SECOND_US)
        await watch(stage)
        event = await result_after_restart(stage, started)
        assert (event.timed_out, event.ending.exit_code, event.ending.output_tail) == (False, 3, "done\n")

    play(scenario)


def test_the_watchdog_leaves_an_overdue_job_to_an_agent_that_has_started(play: Play) -> None:
    async def scenario(stage: Stage) -> None:
        started = await stage.started("sleep 600", timeout_us=1)
        with holding(agent_lock(stage.directory)):
            await watch(stage)
        assert read_status(Path(stage.directory, "open/a/status"), "a").stop is None
        stage.start_again(started)

    play(scenario)


@pytest.mark.parametrize(("survives_sleep", "clock"), [(False, time.CLOCK_BOOTTIME), (True, time.CLOCK_MONOTONIC)])
def test_the_deadline_counts_from_the_opening_of_the_start_barrier(
    play: Play, survives_sleep: bool, clock: int
) -> None:
    async def scenario(stage: Stage) -> None:
        before_us = time.clock_gettime_ns(clock) // 1000
        stage.launch("true", timeout_us=100 * SECOND_US, survives_sleep=survives_sleep, barrier=barrier(60))
        await stage.until(lambda: "a" in stage.processes._running)
        deadline = read_status(Path(stage.directory, "open/a/status"), "a").deadline
        stage.processes.cancel("a")
        assert (deadline.clock, round((deadline.expires_us - before_us) / SECOND_US, -1)) == (clock, 160)

    play(scenario)
