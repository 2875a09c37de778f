"""An agent is killed again and again while the processes of its next runs wait at a start barrier."""

from __future__ import annotations

import time
from collections import Counter
from pathlib import Path

import pytest

from tests.integration.agent.barriers import waiting
from tests.integration.agent.real_agent import RealAgent, wait_for
from tests.integration.agent.ticks import Ticks

KILLS, JOBS = 20, 5

ON_TIME_SECONDS = 0.25
"""The allowed delay of a start. It is far less than a restart of the agent takes."""

CLOCK_SECONDS = 0.02


@pytest.mark.named
def test_a_run_whose_process_was_spawned_early_starts_on_time_even_if_its_agent_is_killed(
    agent: RealAgent, tmp_path: Path
) -> None:
    """The agent spawns a job's process shortly before the run is due, and is then killed. The process still starts its
    command on time, and only once. The test repeats this twenty times with five jobs."""
    log = tmp_path / "starts"
    log.touch()
    jobs = [Ticks(agent, tmp_path / f"ticks{n}", f"tick{n}") for n in range(JOBS)]
    for job in jobs:
        job.begin(f'echo "$MESHCRON_EXECUTION $(date +%s.%N)" >>{log}; ')
    orphans: dict[str, float] = {}
    for _ in range(KILLS):
        wait_for(lambda: waiting(agent.directory), "a waiting process")
        agent.kill()
        found = waiting(agent.directory)
        orphans |= found
        wait_for(lambda found=found: all(one in log.read_text() for one in found), "starts without an agent")
        agent.start()
    time.sleep(2)
    for job in jobs:
        job.check()
    starts = [line.split() for line in log.read_text().splitlines()]
    assert max(Counter(execution_id for execution_id, _ in starts).values()) == 1
    late = sorted(float(began) - orphans[execution_id] for execution_id, began in starts if execution_id in orphans)
    print(f"{len(late)} runs without an agent: {late[0]:.3f} / {late[len(late) // 2]:.3f} / {late[-1]:.3f} s late")
    assert len(late) >= KILLS
    assert max(abs(due - round(due)) for due in orphans.values()) < CLOCK_SECONDS, "the restarts have moved the clock"
    assert 0 <= late[0] <= late[-1] < ON_TIME_SECONDS
