"""All agents of an older release are stopped, and started on this build.

In the sample, `three` was killed first: it lacks 34 log entries, and has not applied its last one. The worker followed
after 3 s, and `two` and the leader `one` after another 2 s. `starts` lists the processes that had started until then.
"""

from __future__ import annotations

from collections import Counter

import pytest

from meshcron.formats.protocol import OLDEST
from tests.integration.agent.real_agent import wait_for
from tests.released.cold_start import AGENTS, SAMPLE, flags, logged_starts
from tests.released.replicas import stored_protocol, wait_for_equal_tables
from tests.released.upgraded import WAIT_SECONDS, stopped_agents

JOBS = ("everywhere", "left", "right", "child", "both", "flaky")

ORDERS = [
    ("three", "worker", "two", "one"),
    pytest.param(("one", "two", "worker", "three"), marks=pytest.mark.named),
]


def runs(starts):
    """How often each attempt has started. A job for any one machine must not start on a second."""
    words = (line.split() for line in starts)
    return Counter((job, machine * (job == "everywhere"), *rest) for job, machine, *rest in words)


def has_run_everything(starts):
    counts = Counter(run[:2] for run in runs(starts))
    return all(counts[job, ""] >= 3 for job in JOBS[1:]) and all(counts["everywhere", name] >= 3 for name in AGENTS)


@pytest.mark.slow
@pytest.mark.parametrize("order", ORDERS, ids="-".join)
def test_three_voters_and_a_worker_end_with_equal_databases_and_double_no_run(tmp_path, order):
    with stopped_agents(SAMPLE, tmp_path, *order) as agents, logged_starts(agents[0].namespace) as starts:
        for agent in agents:
            agent.start(*flags(agent.directory.name))
        wait_for(lambda: has_run_everything(starts), "runs of every job", WAIT_SECONDS)

        voter = agents[order.index("one")]
        members = {(member["Name"], member["voter"], member["refused"]) for member in voter.call("GET", "/v1/members")}
        assert members == {(name, name != "worker", False) for name in AGENTS}
        assert stored_protocol(voter.directory) >= OLDEST
        voter.call("POST", "/v1/pause")
        wait_for_equal_tables(tmp_path / name for name in AGENTS if name != "worker")

    old_starts = (tmp_path / "starts").read_text().splitlines()
    assert [run for run, count in runs([*old_starts, *starts]).items() if count > 1] == []
    assert list(tmp_path.glob("*/set-aside*")) == []
