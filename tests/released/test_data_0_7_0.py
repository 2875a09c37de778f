"""The open rounds, the failures and the waiting run in the data of de51c23f continue in the current build.

All steps are in one test, because parallel workers would each start the agents of a shared fixture.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from meshcron.formats.protocol import PROTOCOL
from tests.integration.agent.real_agent import wait_for
from tests.netns.network import run, why_not
from tests.released.releases import R_DE51C23F
from tests.released.upgraded import (
    WAIT_SECONDS,
    UpgradedAgent,
    assert_health_is_kept,
    assert_rounds_are_kept,
    stopped_agents,
    successful_times,
    wait_for_successes,
)

VOTER_FLAGS = ["--gate-port", "8946", "--mesh-port", "8947", "--pub-port", "8948"]

BRANCH_FLAGS = [
    *("--gate-port", "10946", "--mesh-port", "10947", "--pub-port", "10948"),
    *("--name", "branch", "--join", "127.0.0.1:8946"),
]

FIREWALL = """
table inet firewall {
    chain input {
        type filter hook input priority 0;
        tcp dport 10946-10948 drop
    }
}
"""
"""The machine `branch` accepts no connections."""


@pytest.mark.slow
@pytest.mark.nightly
def test_the_rounds_and_the_waiting_run_of_0_7_0_continue_after_an_upgrade(tmp_path: Path) -> None:
    if reason := why_not():
        pytest.skip(reason)
    with stopped_agents(R_DE51C23F, tmp_path, "data", "branch") as (voter, branch):
        run("ip", "netns", "exec", voter.namespace, "nft", "-f", "-", stdin=FIREWALL)
        voter.module = branch.module = "tests.soon_raised"
        voter.start(*VOTER_FLAGS)
        branch.start(*BRANCH_FLAGS)
        voter.wait_until_ready()
        wait_for(lambda: voter.call("GET", "/v1/")["mesh"]["protocol"] == PROTOCOL, "the newest protocol", WAIT_SECONDS)

        assert_rounds_are_kept(voter)
        check_health_and_notifications_are_kept(voter)
        check_past_rounds_are_completed(voter)
        check_current_rounds_are_completed(voter)
        check_a_repeated_parent_resolves_both_failures_of_its_child(voter)
        check_the_closed_machine_returns_without_a_vote(voter)
        check_the_waiting_run_starts_after_the_pause(voter)
        assert list(tmp_path.glob("*/set-aside*")) == []


def check_health_and_notifications_are_kept(voter: UpgradedAgent) -> None:
    """Only the health of `slow` changes, whose run was interrupted. That adds a notification to the four waiting."""
    names = json.loads((voter.unpacked / "health.json").read_bytes()).keys() - {"slow"}
    assert_health_is_kept(voter, *names)
    wait_for(lambda: [one["waiting"] for one in voter.call("GET", "/v1/notify")] == [5], "notifications", WAIT_SECONDS)


def check_past_rounds_are_completed(voter: UpgradedAgent) -> None:
    """The round of June 1 is done. June 2 lacks `sync`, and June 3 lacks `dump`, which has failed."""
    june_1, june_2, june_3 = (f"2026-06-0{day}T02:30:00+09:00" for day in (1, 2, 3))
    assert successful_times(voter, "report") == [june_1]
    voter.call("POST", "/v1/jobs/sync/run-as-of", {"time": june_2})
    wait_for_successes(voter, "report", june_1, june_2)
    repeat_last_run(voter, "dump")
    wait_for_successes(voter, "report", june_1, june_2, june_3)


def check_current_rounds_are_completed(voter: UpgradedAgent) -> None:
    """Each child has the stored results of all its parents but one."""
    assert [name for name in ("merge", "diamond", "both") if successful_times(voter, name)] == []
    repeat_last_run(voter, "right")
    wait_for_successes(voter, "merge", "2027-01-03T04:14:27+09:00")
    repeat_last_run(voter, "south")
    wait_for_successes(voter, "diamond", "2027-01-03T04:14:26+09:00")
    voter.call("POST", "/v1/jobs/second/run")
    [manual_time] = wait_for(lambda: successful_times(voter, "second"), "the second parent", WAIT_SECONDS)
    wait_for_successes(voter, "both", manual_time)


def check_a_repeated_parent_resolves_both_failures_of_its_child(voter: UpgradedAgent) -> None:
    """`publish` has failed after its parent `export`, and then in a manual run."""
    repeat_last_run(voter, "export")
    wait_for_successes(voter, "publish", "2027-01-03T04:14:28+09:00")
    health = voter.call("GET", "/v1/jobs/publish")["health"]
    assert (health["status"], health["result"], health["needs_attention"]) == ("paused", "success", False)


def check_the_closed_machine_returns_without_a_vote(voter: UpgradedAgent) -> None:
    """`branch` keeps its identity and its history."""

    def states(members: list[dict[str, object]]) -> list[list[object]]:
        return [[one[key] for key in ("Name", "id", "statusText", "voter", "closed_ports")] for one in members]

    recorded = states(json.loads((voter.unpacked / "members.json").read_bytes()))
    wait_for(lambda: states(voter.call("GET", "/v1/members")) == recorded, "the return of branch", WAIT_SECONDS)
    [holder], [remote] = voter.executions("holder"), voter.executions("remote")
    assert (holder["status"], remote["status"]) == ("killed", "success")
    output = voter.client("GET", f"/v1/executions/remote/{remote['id']}/output")
    assert (output.status, output.body) == (200, b"2027-01-02T19:14:08+00:00 2027-01-02\n")


def check_the_waiting_run_starts_after_the_pause(voter: UpgradedAgent) -> None:
    """A run of `queued` was waiting for a lock when `branch` was paused."""
    [waiting] = voter.executions("queued")
    assert (waiting["status"], waiting["reason"]) == ("waiting", "waiting for the end of a pause")
    voter.call("POST", "/v1/unpause", {"tag": "meshcron.host=branch"})
    wait_for_successes(voter, "queued", "2027-01-03T04:14:29+09:00")
    assert [(one["run_id"], one["node_name"]) for one in voter.executions("queued")] == [(waiting["run_id"], "branch")]


def repeat_last_run(voter: UpgradedAgent, name: str) -> None:
    run_id = voter.executions(name)[-1]["run_id"]
    voter.call("POST", f"/v1/runs/{run_id}/rerun")
