"""`concurrency: forbid` while the agent of the previous run is down, with real agents and a real receiver."""

from __future__ import annotations

import json
import time
from datetime import UTC, datetime
from pathlib import Path

from tests.integration.agent.real_agent import until_there, wait_for
from tests.integration.mesh.real_cluster import three_voters
from tests.integration.notify.loopback import Hook

WAITS = "waiting for the previous run"


def test_a_time_is_skipped_only_if_the_previous_run_has_outlasted_it(directory: Path, tmp_path: Path) -> None:
    """Three jobs are running on a machine whose agent is killed, and two of them end before their next time.

    That time waits. When the agent is back, it runs for `ended`, and is skipped for `continues`. `urgent` cannot wait
    that long, so the receiver is notified.
    """
    with Hook() as hook, three_voters(directory, "--notify-local", "127.0.0.1") as cluster:
        leader, machine = cluster.leader, cluster.followers[0]
        leader.call("POST", "/v1/notify", {"name": "ops", "kind": "webhook", "to": hook.url})
        jobs = {"ended": {}, "continues": {}, "urgent": {"start_deadline": "3s"}}

        def store(name: str, schedule: str) -> None:
            command = f"{until_there(tmp_path / name)}; echo done >> {tmp_path / name}"
            tags = {"meshcron.host": machine.name}
            leader.add(name, command, schedule, tags=tags, concurrency="forbid", **jobs[name])

        def history(name: str) -> list[tuple[str, str]]:
            return [(execution["status"], execution["reason"]) for execution in leader.executions(name)]

        def notices() -> list[tuple[str, str]]:
            messages = (json.loads(request.body) for request in hook.requests)
            return [(notice["job"], notice["occasion"]) for message in messages for notice in message["notices"]]

        for name in jobs:
            store(name, "@manually")
            leader.call("POST", f"/v1/jobs/{name}/run")
        wait_for(lambda: all(history(name) == [("running", "")] for name in jobs), "the first runs")
        machine.kill()
        for name in ("ended", "urgent"):
            (tmp_path / name).touch()
            wait_for((tmp_path / name).read_text, f"the end of {name}")
        wait_for(lambda: any(member["statusText"] != "alive" for member in leader.members), "an offline machine")
        for name in jobs:
            store(name, f"@at {datetime.fromtimestamp(int(time.time()) + 3, UTC).isoformat()}")

        wait_for(notices, "the alert about the time that could not wait")
        assert [history(name)[1:] for name in jobs] == [
            [("waiting", WAITS)],
            [("waiting", WAITS)],
            [("skipped", f"gave up {WAITS}: start_deadline is 3 s")],
        ]
        assert notices() == [("urgent", "missed")]

        machine.start()
        wait_for(lambda: history("ended") == [("success", "")] * 2, "the run that has waited")
        wait_for(lambda: history("continues")[1] != ("waiting", WAITS), "the decision about the overlap")
        assert history("continues")[0] == ("running", "")
        assert history("continues")[1][0] == "skipped"
        assert (tmp_path / "ended").read_text() == "done\ndone\n"
        (tmp_path / "continues").touch()
