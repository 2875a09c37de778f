"""Executions put together to runs, and runs to marks."""

from __future__ import annotations

from typing import Any

import pytest

from meshcron.domain.constants import HOUR_US, MINUTE_US, SECOND_US
from meshcron.domain.model import Execution, Status
from meshcron.service.timeline import bands, marks, runs_of, usual_us

NOW_US = 1_893_456_000 * SECOND_US


def execution(
    index: int, status: str = "success", *, ago_us: int = HOUR_US, took_us: int = MINUTE_US, **more: Any
) -> Execution:
    """One that was due some time ago, and began then."""
    due_us, final = NOW_US - ago_us, Status(status).final
    values: dict[str, Any] = {
        "id": f"x{index}",
        "uid": 1,
        "run_id": f"r{index}",
        "index": index,
        "revision": 1,
        "attempt": 1,
        "trigger": "schedule",
        "scheduled_wall_us": due_us,
        "due_cluster_us": due_us,
        "start_by_cluster_us": 0,
        "node_id": "n1",
        "agent": "a1",
        "status": Status(status),
        "started_wall_us": due_us,
        "finished_wall_us": due_us + took_us if final else 0,
    }
    return Execution(**(values | more))


def status(*executions: Execution) -> str:
    """Of the only run."""
    (run,) = runs_of(executions, NOW_US)
    return run.status


def test_retry_makes_a_run_good() -> None:
    """The first attempt fails, the second goes well: the run went well, here or on another agent."""
    first = execution(1, "failed", run_id="r")
    for node in ("n1", "n2"):
        assert status(execution(2, run_id="r", attempt=2, node_id=node), first) == "success"
        assert status(execution(2, "timeout", run_id="r", attempt=2, node_id=node), first) == "timeout"


def test_run_on_two_agents() -> None:
    """One agent of two fails: the run failed, and tells of that agent."""
    good = execution(1, run_id="r", node_id="n2", agent="a2")
    bad = execution(1, "failed", run_id="r", id="y")
    (run,) = runs_of([good, bad], NOW_US)
    assert (run.status, run.decisive_part.agent, run.agents) == ("failed", "a1", ["a1", "a2"])
    assert status(execution(2, run_id="r", attempt=2), good, bad) == "success"


def test_failure_is_mended_by_a_later_success() -> None:
    """Yesterday's failure is ochre once a later run went well; the newest one stays red."""
    runs = runs_of([execution(4, "failed"), execution(3), execution(2, "lost"), execution(1)], NOW_US)
    assert [(run.status, run.resolved) for run in runs] == [
        ("failed", False),
        ("success", False),
        ("lost", True),
        ("success", False),
    ]


def test_late() -> None:
    """An execution that should have started long ago is late; one that is due in a moment is not."""
    assert status(execution(1, "armed", ago_us=MINUTE_US, started_wall_us=0)) == "waiting"
    assert status(execution(1, "armed", ago_us=SECOND_US, started_wall_us=0)) == "armed"


def test_usual_duration() -> None:
    """The median of good runs: neither a failure nor an odd one counts."""
    took = (60, 61, 62, 4000)
    runs = [execution(at, took_us=seconds * SECOND_US) for at, seconds in enumerate(took, 1)]
    assert usual_us(runs_of([execution(9, "failed", took_us=1), *runs], NOW_US)) == 61_500_000
    assert usual_us([]) == 0


def test_close_runs_are_one_band() -> None:
    """A job of each minute is one mark. A failure stands alone, and a gap begins another band."""
    minutes = [execution(200 - at, ago_us=at * MINUTE_US, took_us=SECOND_US) for at in range(1, 100)]
    minutes[49] = execution(150, "failed", ago_us=50 * MINUTE_US, took_us=SECOND_US)
    del minutes[10:25]
    found = marks(runs_of(minutes, NOW_US), NOW_US)
    assert [(mark.runs, mark.run and mark.run.resolved) for mark in found] == [
        (49, None),
        (1, True),
        (24, None),
        (10, None),
    ]


def test_delayed_run_shows_when_it_was_due() -> None:
    """A run that waited an hour for a slot has a whisker from its time on."""
    late = execution(1, ago_us=2 * HOUR_US, started_wall_us=NOW_US - HOUR_US, finished_wall_us=NOW_US)
    (mark,) = marks(runs_of([late], NOW_US), NOW_US)
    assert (mark.late_from_us, mark.from_us) == (NOW_US - 2 * HOUR_US, NOW_US - HOUR_US)


@pytest.mark.parametrize("ended", ["failed", "lost", "killed", "skipped"])
def test_a_run_that_ended_without_a_start_is_not_delayed(ended: str) -> None:
    """Only a run that still waits has a line to the present."""
    never = {"started_wall_us": 0, "finished_wall_us": 0}
    found = marks(runs_of([execution(2, "armed", **never), execution(1, ended, **never)], NOW_US), NOW_US)
    assert [mark.late_from_us for mark in found] == [0, NOW_US - HOUR_US]


def test_a_lost_run_does_not_grow() -> None:
    """It has a start but no end, like a run in progress."""
    running, lost = runs_of([execution(2, "running"), execution(1, "lost", finished_wall_us=0)], NOW_US)
    assert [mark.to_us - mark.from_us for mark in marks([running, lost], NOW_US)] == [0, HOUR_US]
    assert [run.parts[0].took_us(NOW_US) for run in (lost, running)] == [0, HOUR_US]


def test_bands_of_ticks() -> None:
    """What comes every five minutes is one line, what comes each hour a mark each."""
    assert bands([0, 5 * MINUTE_US, 10 * MINUTE_US, HOUR_US]) == [(0, 10 * MINUTE_US), (HOUR_US, HOUR_US)]


def test_where_it_failed() -> None:
    """A sentence says on which agents a run failed, and on which it did not."""

    def said(*states: str) -> str:
        parts = [execution(at, state, run_id="r", node_id=f"n{at}", agent=f"a{at}") for at, state in enumerate(states)]
        return runs_of(parts, NOW_US)[0].failed_on

    assert said("failed") == "on a0"
    assert said("failed", "success") == "on a0 (succeeded on a1)"
    assert said("failed", "failed", "lost") == "on all 3 machines"
    assert said("failed", "failed", "lost", "success") == "on 3 machines"
    assert said("success") == ""


def test_a_machine_whose_retry_succeeded_has_not_failed() -> None:
    parts = [
        execution(at, state, run_id="r", node_id=agent, agent=agent, attempt=attempt)
        for at, (agent, attempt, state) in enumerate(
            [("a", 1, "failed"), ("b", 1, "failed"), ("a", 2, "success"), ("b", 2, "failed")]
        )
    ]
    assert runs_of(parts, NOW_US)[0].failed_on == "on b (succeeded on a)"


def test_agent_that_was_down() -> None:
    """One agent of two was off: the run went well, and tells of the agent that ran it."""
    down = execution(1, "skipped", run_id="r", node_id="n2", agent="a2", reason="agent down", started_wall_us=0)
    (run,) = runs_of([execution(1, run_id="r", output_tail="done\n"), down], NOW_US)
    assert (run.status, run.decisive_part.last_line, run.agents) == ("success", "done", ["a1"])
