"""A smoke test of the setup on three fresh machines. CI runs it."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.agent.real_agent import wait_for

pytestmark = pytest.mark.systemd


def test_three_fresh_machines_get_a_nightly_job_and_an_alert_in_seven_commands(machines):
    """The test neither retries a command nor waits between commands: each must work as soon as the previous one has
    ended."""
    first, *others = (machines.add() for _ in range(3))

    mistyped = first.attempt("/src/scripts/install --no-strat", timeout=600)
    assert (mistyped.returncode, "--no-start" in mistyped.stderr, first.run("ls -A /opt/meshcron")) == (2, True, "")
    first.run("/src/scripts/install", timeout=600)
    code = first.run("meshcron invite --uses 2").split()[-1]
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda machine: machine.run(f"/src/scripts/install --invite {code}", timeout=600), others))
    others[0].run("meshcron add backup '30 2 * * *' --all -- 'test $(hostname) != m3 || cat /missing'")
    assert "machine_down" in others[1].run(f"meshcron notify add ops {machines.webhook.url}")
    assert first.attempt("meshcron run backup --wait").returncode == 1

    wait_for(machines.webhook.received, "the alert", 60)
    [alert] = machines.webhook.received()
    assert ("backup" in alert["title"], "m3" in alert["text"], "/missing" in alert["text"]) == (True, True, True)
    results = {run["node_name"]: run["status"] for run in first.json("meshcron history backup --json")}
    assert results == {"m1": "success", "m2": "success", "m3": "failed"}
    assert first.json("meshcron show backup --json")["next"].endswith("T02:30:00Z")
    for machine in first, *others:
        assert machine.json("meshcron status --json")["mesh"]["members"] == 3
    assert [job["name"] for job in first.json("/opt/meshcron/share/meshcron/scripts/job-list")] == ["backup"]
