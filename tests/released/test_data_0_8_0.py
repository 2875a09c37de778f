"""The boundaries of rounds, the reminders and the removed machines in the data of c02ffa9b continue in this build.

Each test has several steps, because parallel workers would each start the agents of a shared fixture.
"""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from meshcron.formats.protocol import PROTOCOL
from meshcron.runtime.processes.host.boot import kernel_boot_id
from tests.integration.agent.real_agent import wait_for
from tests.integration.notify.loopback import Hook
from tests.netns.network import enter
from tests.released.releases import R_C02FFA9B
from tests.released.upgraded import (
    WAIT_SECONDS,
    UpgradedAgent,
    assert_health_is_kept,
    assert_pairings_are_kept,
    stopped_agents,
    successful_times,
    wait_for_successes,
)

pytestmark = pytest.mark.slow

VOTER_FLAGS = ["--gate-port", "8946", "--mesh-port", "8947", "--pub-port", "8948"]

JOIN = ("--join", "127.0.0.1:8946")

MEMBER_FLAGS = ["--gate-port", "9946", "--mesh-port", "9947", "--pub-port", "9948", "--name", "two", *JOIN]

HOOK_PORT = 9099
"""The port of the receiver `hook`."""

NEXT_DAY = replace(R_C02FFA9B, restart_at="2027-01-02T15:00:00Z")
"""By this time, all reminders in the data are due."""


@pytest.mark.nightly
def test_the_rounds_of_0_8_0_keep_the_order_of_moved_parents_after_an_upgrade(tmp_path: Path) -> None:
    with stopped_agents(R_C02FFA9B, tmp_path, "data", "two") as (voter, member):
        start_cluster(voter, member)
        uninterrupted_jobs = set(voter.jobs()) - {"slow"}
        assert_health_is_kept(voter, *uninterrupted_jobs)
        assert_pairings_are_kept(voter)
        check_past_rounds_are_completed(voter)
        check_the_member_keeps_its_identity_and_output(voter)
        assert list(tmp_path.glob("*/set-aside*")) == []


def test_the_reminders_and_the_crash_loop_of_0_8_0_continue_after_an_upgrade(tmp_path: Path) -> None:
    """The calendar is reported for the second time, and the last `kill -9` is the seventh crash. The receiver `mended`
    has accepted a test message since its reminder, so it is not reported again."""
    with stopped_agents(NEXT_DAY, tmp_path, "data") as [voter], hook_in(voter.namespace) as hook:
        move_crashes_to_this_boot(voter.directory / "crashes.json")
        voter.start("--notify-local", "127.0.0.1")
        [notice] = wait_for(lambda: setup_notices(hook), "the reminder", WAIT_SECONDS)
        receiver, calendar, crashes = notice["reason"].splitlines()
        assert receiver.endswith("meshcron notify test broken")
        assert calendar.startswith("the calendar 'holidays' ended on 2027-01-01")
        assert crashes.startswith("on one: the agent has crashed or was killed 7 times")
        expected = {"receiver mended": 1, "calendar holidays": 2, "receiver broken": 1, "crashes": 1}
        wait_for(lambda: sent_reminders(voter) == expected, "the new counts", WAIT_SECONDS)


def test_a_machine_that_0_8_0_has_retired_does_not_start_after_an_upgrade(tmp_path: Path) -> None:
    with stopped_agents(R_C02FFA9B, tmp_path, "retired") as [retired]:
        assert_start_ends_as_retired(retired)


@pytest.mark.nightly
def test_the_machines_that_0_8_0_has_removed_cannot_replace_the_cluster_after_an_upgrade(tmp_path: Path) -> None:
    """`stale` was recovered after its removal. `gone` has not applied its own removal, and is recovered while the
    cluster is off."""
    with stopped_agents(R_C02FFA9B, tmp_path, "data", "two", "stale", "gone") as (voter, member, stale, gone):
        done = gone.run_command("recover", "--key-file", tmp_path / "cluster.key", "--no-mdns")
        assert done.returncode == 0, done
        start_cluster(voter, member)
        jobs, generation = voter.jobs(), voter.call("GET", "/v1/")["mesh"]["generation"]

        for removed in (stale, gone):
            assert not (removed.directory / "retired").exists()
            assert_start_ends_as_retired(removed)
        assert (voter.jobs(), voter.call("GET", "/v1/")["mesh"]["generation"]) == (jobs, generation)
        assert list(tmp_path.glob("*/set-aside*")) == []


def start_cluster(voter: UpgradedAgent, member: UpgradedAgent) -> None:
    voter.module = member.module = "tests.soon_raised"
    voter.start(*VOTER_FLAGS)
    member.start(*MEMBER_FLAGS)
    voter.wait_until_ready()
    member.wait_until_ready()
    wait_for(lambda: voter.call("GET", "/v1/")["mesh"]["protocol"] == PROTOCOL, "the newest protocol", WAIT_SECONDS)


def check_past_rounds_are_completed(voter: UpgradedAgent) -> None:
    """Each child lacks its last parent. Without the stored boundaries, `sync` and `right` would begin new rounds."""
    assert [successful_times(voter, name) for name in ("report", "merge", "unmoved")] == [[june(1, 16)], [], []]
    voter.call("POST", "/v1/jobs/sync/run-as-of", {"time": june(3, 16)})
    wait_for_successes(voter, "report", june(1, 16), june(3, 16))
    voter.call("POST", "/v1/jobs/right/run-as-of", {"time": june(1, 10)})
    wait_for_successes(voter, "merge", june(1, 10))
    voter.call("POST", "/v1/jobs/upload/run-as-of", {"time": june(1, 16)})
    wait_for_successes(voter, "unmoved", june(1, 16))


def june(day: int, hour: int) -> str:
    """A time of June 2026 in the zone of the schedules."""
    return f"2026-06-{day:02}T{hour:02}:00:00-05:00"


def check_the_member_keeps_its_identity_and_output(voter: UpgradedAgent) -> None:
    def states(members: list[dict[str, object]]) -> list[list[object]]:
        return [[member[key] for key in ("Name", "id", "statusText", "voter")] for member in members]

    recorded = states(json.loads((voter.unpacked / "members.json").read_bytes()))
    wait_for(lambda: states(voter.call("GET", "/v1/members")) == recorded, "the return of two", WAIT_SECONDS)
    [remote] = voter.executions("remote")
    output = voter.client("GET", f"/v1/executions/remote/{remote['id']}/output")
    assert (output.status, output.body) == (200, b"2027-01-01T11:49:19+00:00 2027-01-01\n")


def hook_in(namespace: str) -> Hook:
    """The server of the receiver `hook`. Its socket stays in the namespace in which a thread has created it."""
    with ThreadPoolExecutor(1, initializer=enter, initargs=(namespace,)) as inside:
        return inside.submit(Hook, port=HOOK_PORT).result()


def move_crashes_to_this_boot(file: Path) -> None:
    """Crashes count only within one boot. Shift the recorded series, so that it ends now."""
    series = json.loads(file.read_bytes())
    shift_us = time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000 - series["last_boot_us"]
    series["boot_id"] = kernel_boot_id()
    series["first_boot_us"] += shift_us
    series["last_boot_us"] += shift_us
    file.write_text(json.dumps(series))


def setup_notices(hook: Hook) -> list[dict[str, str]]:
    notices = [notice for request in hook.requests for notice in json.loads(request.body)["notices"]]
    return [notice for notice in notices if notice["occasion"] == "setup"]


def sent_reminders(voter: UpgradedAgent) -> dict[str, int]:
    """How often each problem was sent."""
    reminders = json.loads((voter.directory / "reminders.json").read_bytes())
    return {reminder["subject"]: reminder["sent"] for reminder in reminders}


def assert_start_ends_as_retired(agent: UpgradedAgent) -> None:
    """Assert that the agent exits by itself and says how to rejoin, and that its directory is marked as retired."""
    name = agent.directory.name
    done = agent.run_command("up", "--config", agent.unpacked / f"{name}.toml", "--name", name, *JOIN, *agent.flags)
    assert (done.returncode, 'To rejoin, run "meshcron invite"' in done.stderr) == (1, True), done
    assert (agent.directory / "retired").exists()
