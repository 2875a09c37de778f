"""A job whose time zone the leader cannot read is suspended and reported, while the other jobs run."""

from __future__ import annotations

import shutil
from datetime import datetime
from itertools import pairwise
from pathlib import Path

import pytest

from meshcron.formats.protocol import PROTOCOL
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, MeshAgent, RealCluster
from tests.integration.notify.loopback import Mailbox
from tests.unit.web.conftest import Browser
from tests.unit.web.job_form import fields

SYSTEM_ZONES = Path("/usr/share/zoneinfo")

ON_STEADY = {"tags": {"meshcron.host": "three"}, "concurrency": "allow", "catch_up": "all"}
"""The machine `three` never leads, so it is never restarted."""

DAMAGES = {
    "Test/Truncated": (lambda file: file.write_bytes(file.read_bytes()[:30]), "zone 'Test/Truncated' is damaged"),
    "Test/Missing": (Path.unlink, "unknown time zone 'Test/Missing'; install or upgrade tzdata there"),
}
"""For each zone: what happens to its file, and a part of the error that follows."""


def set_zone_on_the_page(agent: MeshAgent, zone: str) -> None:
    browser = Browser(agent.client.port)
    assert browser.send("/ui/login", token=agent.token).status == 303
    form = browser.get("/ui/jobs/report/edit")
    assert form.status == 200, form.body
    saved = browser.post("/ui/jobs/report/edit", **fields(form.body.decode()) | {"timezone": zone})
    assert saved.status == 303, saved.body


def health_on(agent: MeshAgent) -> dict:
    return agent.call("GET", "/v1/jobs/report")["health"]


@pytest.mark.slow
@pytest.mark.expects_internal_error
def test_a_zone_that_raises_and_a_missing_zone_stop_only_their_job(tmp_path: Path) -> None:
    """Only the leader has loaded the zone when its file is damaged, so the error begins with the next leader."""
    zones, ticks_file = tmp_path / "zones", tmp_path / "ticks"
    (zones / "Test").mkdir(parents=True)
    for zone in DAMAGES:
        shutil.copy(SYSTEM_ZONES / "Europe/Berlin", zones / zone)
    variables = {"PYTHONTZPATH": f"{zones}:{SYSTEM_ZONES}"}
    cluster = RealCluster(tmp_path, ["one", "two", "three"])
    steady = cluster["three"]

    def mail_about(text: str):
        return next((mail for mail in mailbox.mails if text in " ".join(mail.get_content().split())), None)

    def ticks_of_other() -> list[float]:
        return sorted(datetime.fromisoformat(line).timestamp() for line in ticks_file.read_text().split())

    ticks_file.touch()
    with Mailbox() as mailbox:
        try:
            for agent in cluster.agents:
                agent.flags += ("--priority", "1" if agent is steady else "2")
                agent.spawn(**variables)
            for agent in cluster.agents:
                agent.wait()
            cluster.heal(3, FORM_SECONDS)
            wait_for(lambda: cluster.leader is not steady, "a leader with a higher priority", FORM_SECONDS)
            steady.add("other", f"echo $MESHCRON_SCHEDULED_AT >>{ticks_file}", "*/2 * * * * *", **ON_STEADY)
            steady.add("report", "true", "*/2 * * * * *", **ON_STEADY)
            receiver = {"to": "ops@example.org", "server": f"smtp://127.0.0.1:{mailbox.port}"}
            wait_for(lambda: all(agent.mesh["protocol"] == PROTOCOL for agent in cluster.agents), "the newest protocol")

            for number, (zone, (damage, error)) in enumerate(DAMAGES.items()):
                # Each zone has its own receiver, because a receiver's second failure waits for a minute.
                steady.call("POST", "/v1/notify", receiver | {"name": f"ops{number}"})
                leader = cluster.leader
                leader.call("PATCH", "/v1/jobs/report", {"timezone": zone})
                damage(zones / zone)
                leader.stop()
                leader.start(**variables)
                cluster.heal(3, FORM_SECONDS)

                mail = wait_for(lambda error=error: mail_about(error), "the mail with the cause", FORM_SECONDS)
                assert "report cannot run" in mail["Subject"]
                assert "Please report" not in mail.get_content()
                for agent in cluster.agents:
                    wait_for(lambda agent=agent: "is suspended" in health_on(agent)["reason"], "the suspension")
                    health = health_on(agent)
                    assert (health["status"], health["needs_attention"]) == ("unrunnable", True)
                    assert error in health["reason"]

                enough = len(ticks_of_other()) + 2
                wait_for(lambda enough=enough: len(ticks_of_other()) >= enough, "two runs of the other job")
                set_zone_on_the_page(cluster.followers[0], "UTC")
                for agent in cluster.agents:
                    wait_for(lambda agent=agent: health_on(agent)["status"] == "ok", "a success after the repair")
                steady.call("DELETE", f"/v1/notify/ops{number}")

            assert {later - earlier for earlier, later in pairwise(ticks_of_other())} == {2}
            assert sum("cannot run" in mail["Subject"] for mail in mailbox.mails) == len(DAMAGES)
            assert not any("the agent exits" in agent.log for agent in cluster.agents)
        finally:
            cluster.close()
