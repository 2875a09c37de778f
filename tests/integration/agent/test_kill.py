"""An agent is killed repeatedly with SIGKILL. Every tick still gets one record, and no tick starts twice."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.integration.agent.real_agent import RealAgent, wait_for
from tests.integration.agent.ticks import Ticks, seconds_of

pytestmark = pytest.mark.slow

LONG_SECONDS = 18
"""An outage so long that some ticks are neither armed (3 s ahead) nor recent enough to run late (10 s)."""

RECENT_SECONDS = 10
"""A tick that is at most this old simply runs late. `catch_up` decides about older ticks."""

FAR_SECONDS = 5
"""A tick this far ahead is beyond the scheduling horizon, so it is not armed yet."""


def restart(agent: RealAgent, ticks: Ticks, down_since: int, too_old: set[int]) -> None:
    """Start the agent. On a busy machine that can take so long that ticks are correctly skipped as `too_old`."""
    agent.start()
    back = time.time()
    # Armed ticks start before the rest of the outage is decided. A stop in between would prolong the outage.
    wait_for(lambda: max(ticks.starts()) > back, "a tick that is due after the restart")
    too_old.update(range(down_since + 1, int(time.time()) + 1 - RECENT_SECONDS))


def recent_states(ticks: Ticks, too_old: set[int]) -> dict[int, str]:
    """The state of each tick, except those that were skipped as too old."""
    return {tick: state for tick, state in ticks.check().items() if state != "skipped" or tick not in too_old}


def kill_scenario(
    agent: RealAgent, ticks: Ticks, too_old: set[int], outages: Sequence[int], ticks_between: int
) -> dict[int, str]:
    """Kill the agent after every `ticks_between` ticks, and keep it down for each of `outages`, in seconds. Returns the
    `recent_states`."""
    for outage in outages:
        ticks.wait_for_more(ticks_between)
        agent.kill()
        killed = int(time.time())
        ticks.pass_by(outage)
        restart(agent, ticks, killed, too_old)
    ticks.wait_for_more(ticks_between)
    return recent_states(ticks, too_old)


def test_no_tick_is_skipped_or_repeated_when_the_agent_is_killed_three_times(agent: RealAgent, tmp_path: Path) -> None:
    """Every tick succeeds, except that up to three may be recorded as `lost`. The test is short enough to be part of
    every test run."""
    ticks = Ticks(agent, tmp_path / "ticks")
    ticks.begin()
    states = list(kill_scenario(agent, ticks, set(), outages=(1, 1, 1), ticks_between=2).values())
    assert set(states) <= {"success", "lost"}
    assert states.count("lost") <= 3


def burst(agent: RealAgent) -> list[int]:
    """Add a job with three consecutive ticks each minute, beginning in a few seconds. Returns their times."""
    first = int(time.time()) + FAR_SECONDS
    ticks = [first, first + 1, first + 2]
    agent.add("burst", "true", f"{','.join(str(tick % 60) for tick in ticks)} * * * * *", timezone="UTC")
    return ticks


@pytest.mark.named
def test_old_ticks_are_skipped_or_caught_up_after_a_long_outage(agent: RealAgent, tmp_path: Path) -> None:
    """A killed agent stays down for 18 s. When it returns, ticks that were armed or are at most 10 s old run late, and
    older ticks share one `skipped` record. A second job has only older ticks, and catches up the last of them."""
    ticks = Ticks(agent, tmp_path / "ticks")
    ticks.begin()
    too_old: set[int] = set()
    assert set(kill_scenario(agent, ticks, too_old, outages=(1, 1), ticks_between=3).values()) <= {"success", "lost"}
    missed = burst(agent)
    agent.kill()
    killed = int(time.time())
    ticks.pass_by(LONG_SECONDS)
    starting = int(time.time())
    agent.start()
    one_range, caught_up = wait_for(lambda: both_ended(agent.executions("burst")), "the ticks of the burst")
    assert (one_range["status"], one_range["reason"]) == ("skipped", "missed: a later tick makes up for it")
    assert (seconds_of(one_range["scheduled_at"]), one_range["count"]) == (missed[0], 2)
    assert (caught_up["status"], caught_up["trigger"]) == ("success", "catch_up")
    assert seconds_of(caught_up["scheduled_at"]) == missed[2]
    back = int(time.time())
    agent.call("DELETE", "/v1/jobs/burst")
    states = kill_scenario(agent, ticks, too_old, outages=(1, 1), ticks_between=3)
    ranges = [one for one in agent.executions("tick") if one["status"] == "skipped"]
    counts = {seconds_of(record["scheduled_at"]): record["count"] for record in ranges}
    first, *_ = starts = sorted(counts.keys() - too_old)
    end = first + sum(counts[start] for start in starts)  # on a busy machine, more ticks become too old meanwhile
    assert {record["reason"] for record in ranges} == {"missed: a later tick makes up for it"}
    assert killed < first < starting - RECENT_SECONDS <= first + counts[first] <= end <= back + 2 - RECENT_SECONDS
    assert list(states.values()).count("lost") <= 5
    assert {states[tick] for tick in states if not first <= tick < end} <= {"success", "lost"}


def both_ended(executions: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The executions if there are exactly two and both have ended, else an empty list."""
    open_ = any(one["status"] in {"waiting", "armed", "running"} for one in executions)
    return executions if len(executions) == 2 and not open_ else []


def test_a_graceful_restart_of_the_agent_loses_no_tick(agent: RealAgent, tmp_path: Path) -> None:
    """On SIGTERM the agent exits with code 0. After two such restarts, every tick is recorded as a success."""
    ticks = Ticks(agent, tmp_path / "ticks")
    ticks.begin()
    too_old: set[int] = set()
    for _ in range(2):
        ticks.wait_for_more(1)
        stopped = int(time.time())
        assert agent.stop() == 0
        assert not (agent.directory / "agent.json").exists()
        restart(agent, ticks, stopped, too_old)
    ticks.wait_for_more(2)
    assert set(recent_states(ticks, too_old).values()) == {"success"}
