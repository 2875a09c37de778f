"""A device and the history of a job over several weeks, on a leader and a follower whose clocks the test moves."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshcron.formats.protocol import PROTOCOL
from tests import shared_clock
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, MeshAgent, RealCluster
from tests.unit.web.conftest import Browser
from tests.unit.web.pages.test_login import signed_in

DAY = 86400

SUCCESSES = 110
"""With one failure, enough to exceed the default limit by more than a tenth."""


def sign_in(phone: Browser, agent: MeshAgent) -> None:
    link = agent.call("POST", "/v1/login-links", {"role": "operator"})["path"]
    assert phone.press(link, keep="long").status == 303


def devices(agent: MeshAgent) -> list[str]:
    return [one["id"] for one in agent.call("GET", "/v1/tokens") if one.get("device")]


def pass_days(clock: shared_clock.SharedClock, days: int, follower: MeshAgent) -> None:
    clock.jump_to(clock.now() + days * DAY)
    wait_for(lambda: follower.client("POST", "/v1/unpause").status == 200, "the follower reaches its leader again")


@pytest.mark.slow
def test_a_phone_at_a_follower_stays_signed_in_and_opens_an_old_failure_until_it_expires(tmp_path: Path) -> None:
    clock, cluster = shared_clock.SharedClock(tmp_path / "clock"), RealCluster(tmp_path, ["one", "two"])

    def histories_are(statuses: list[str]) -> bool:
        return all([one["status"] for one in agent.executions("job")] == statuses for agent in cluster.agents)

    try:
        for agent in cluster.agents:
            agent.module = shared_clock.MODULE
            agent.start(**{shared_clock.VARIABLE: str(clock.file)})
        cluster.heal(1, FORM_SECONDS)
        leader, [follower] = cluster.leader, cluster.followers
        leader.add("job", 'exit "${CODE:-0}"', tags={"role": "db"}, concurrency="allow")
        wait_for(lambda: all(one.mesh["protocol"] == PROTOCOL for one in cluster.agents), "the newest protocol")

        phone = Browser(follower.client.port)
        sign_in(phone, follower)
        [first] = devices(follower)
        sign_in(phone, follower)
        assert (len(devices(follower)), first in devices(follower)) == (1, False)

        failed = leader.client("POST", "/v1/jobs/job/run", {"env": {"CODE": "1"}}).headers["X-Meshcron-Run"]
        wait_for(lambda: histories_are(["failed"]), "the failure")
        for _ in range(SUCCESSES):
            leader.call("POST", "/v1/jobs/job/run")
        wait_for(lambda: histories_are(["failed"] + ["success"] * 100), "the pruned history", FORM_SECONDS)

        pass_days(clock, 20, follower)
        assert phone.get(f"/ui/runs/{failed}").status == 200
        assert "100 of the last 100 runs succeeded." in phone.get("/ui/jobs/job").body.decode()

        pass_days(clock, 20, follower)
        wait_for(lambda: histories_are(["success"]), "only the last run")
        assert phone.get(f"/ui/runs/{failed}").headers["Location"] == "/ui/jobs/job?missing_run=1"
        follower.call("DELETE", f"/v1/tokens/{devices(follower)[0]}")
        assert not signed_in(phone)
    finally:
        cluster.close()
