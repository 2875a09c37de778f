"""The certificates, owners, imported lines, sessions and rounds in the data of 098d0a8a continue in this build.

All steps are in one test, because parallel workers would each start the agents of a shared fixture.
"""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from meshcron.files import TLS_FILE
from meshcron.formats.protocol import PROTOCOL
from tests.integration.agent.real_agent import wait_for
from tests.netns.network import enter
from tests.released.releases import R_098D0A8A
from tests.released.sample import assert_page_is_trusted
from tests.released.upgraded import (
    WAIT_SECONDS,
    UpgradedAgent,
    stopped_agents,
    successful_times,
    wait_for_successes,
)

NEXT_MORNING = replace(R_098D0A8A, restart_at="2027-01-10T09:21:48Z")
"""Eleven hours after the agents' end. A sign-in lasts twelve, and a midnight has passed in their zone."""

HTTP_PORTS = {"one": 8080, "two": 8081, "laptop": 8082}
GATE_PORTS = {"one": 8946, "two": 9946, "laptop": 10946}


@pytest.mark.slow
def test_the_certificates_owners_sessions_and_rounds_of_0_10_0_continue_after_an_upgrade(tmp_path: Path) -> None:
    with stopped_agents(NEXT_MORNING, tmp_path, "data", "worker", "laptop") as agents:
        voter, worker, _ = agents
        (worker.directory / TLS_FILE).unlink()
        for agent, name in zip(agents, HTTP_PORTS, strict=True):
            agent.module = "tests.soon_raised"
            start(agent, name)
        voter.wait_until_ready()

        check_clients_trust_the_saved_cas(voter)
        check_only_the_open_session_works(voter)
        check_the_renamed_machine_keeps_its_tag_and_its_job(voter)
        check_only_the_job_with_the_long_deadline_catches_up(voter)
        check_rounds_are_completed(voter)
        check_the_user_keeps_their_jobs(voter)
        check_each_file_prunes_only_its_own_jobs(voter)
        check_imported_jobs_run_and_go_back_to_cron(voter)
        check_a_recorded_backup_is_replaced(voter)
        assert list(tmp_path.glob("*/set-aside*")) == []


def start(agent: UpgradedAgent, name: str) -> None:
    """Start an agent with its recorded configuration. Its API listens on all addresses of the namespace."""
    gate = GATE_PORTS[name]
    agent.flags = ("--key-file", str(agent.unpacked / "cluster.key"), "--config", str(agent.unpacked / f"{name}.toml"))
    ports = ("--gate-port", str(gate), "--mesh-port", str(gate + 1), "--pub-port", str(gate + 2))
    join = () if name == "one" else ("--join", f"127.0.0.1:{GATE_PORTS['one']}")
    agent.start("--name", name, "--http", f"0.0.0.0:{HTTP_PORTS[name]}", *ports, *join, TZ="America/Bogota")


def command(voter: UpgradedAgent, *arguments: str | Path) -> None:
    done = voter.run_command(*arguments)
    assert done.returncode == 0, done


def check_clients_trust_the_saved_cas(voter: UpgradedAgent) -> None:
    """`two` has had to issue a new certificate."""
    with ThreadPoolExecutor(1, initializer=enter, initargs=(voter.namespace,)) as in_namespace:
        for name in ("one", "two"):
            ca = (voter.unpacked / f"{name}.pem").read_text()
            in_namespace.submit(assert_page_is_trusted, ca, HTTP_PORTS[name]).result()


def check_only_the_open_session_works(voter: UpgradedAgent) -> None:
    browser = voter.client
    browser.token = None
    cookies = [(voter.unpacked / f"{name}.cookie").read_text().strip() for name in ("open", "ended")]
    assert [browser("GET", "/ui/jobs", headers={"Cookie": cookie}).status for cookie in cookies] == [200, 302]


def check_the_renamed_machine_keeps_its_tag_and_its_job(voter: UpgradedAgent) -> None:
    """`two` was `old` at the first run of `pinned`. The job runs again once the pause of that machine ends."""

    def states(members: list[dict[str, object]]) -> list[list[object]]:
        return [[member[key] for key in ("Name", "id", "statusText", "voter", "assigned_tags")] for member in members]

    def outputs() -> list[str]:
        return [run["output"].split()[0] for run in voter.executions("pinned") if run["success"]]

    recorded = states(json.loads((voter.unpacked / "members.json").read_bytes()))
    wait_for(lambda: states(voter.call("GET", "/v1/members")) == recorded, "the return of the workers", WAIT_SECONDS)
    assert voter.call("GET", "/v1/jobs/pinned")["health"]["status"] == "paused"
    voter.call("POST", "/v1/unpause", {"tag": "meshcron.host=two"})
    voter.call("POST", "/v1/jobs/pinned/run")
    wait_for(lambda: outputs() == ["old", "two"], "the run on the renamed machine", WAIT_SECONDS)


def check_only_the_job_with_the_long_deadline_catches_up(voter: UpgradedAgent) -> None:
    """Both were due on `laptop` at midnight. `tidy` has a deadline of 24 hours, and `strict` of one."""
    wait_for_successes(voter, "tidy", "2027-01-10T00:00:00-05:00")
    wait_for(lambda: [run["status"] for run in voter.executions("strict")] == ["skipped"], "the miss", WAIT_SECONDS)


def check_rounds_are_completed(voter: UpgradedAgent) -> None:
    """Each child has done the round of June 1. For June 3, `left` has succeeded and then failed, so it must repeat."""

    def june(day: int, time: str) -> str:
        return f"2026-06-{day:02}T{time}:00+00:00"

    def repeat(parent: str, time: str) -> None:
        assert voter.call("POST", f"/v1/jobs/{parent}/run-as-of?wait=20", {"time": time})["status"] == "success"

    repeat("right", june(3, "02:30"))
    for child, parent, done, lacking in (
        ("report", "sync", june(1, "02:30"), june(3, "02:30")),
        ("merge", "night", june(2, "02:00"), june(4, "02:00")),
        ("mixed", "nightly", june(1, "02:00"), june(3, "02:00")),
    ):
        assert successful_times(voter, child) == [done]
        repeat(parent, lacking)
        wait_for_successes(voter, child, done, lacking)
    assert successful_times(voter, "careful") == [june(1, "02:30")]
    repeat("left", june(3, "02:00"))
    wait_for_successes(voter, "careful", june(1, "02:30"), june(3, "02:30"))


def check_the_user_keeps_their_jobs(voter: UpgradedAgent) -> None:
    """`file-nobody` runs as the same user, but belongs to an admin's file. `user-given` needs the conversion."""
    wait_for(lambda: voter.call("GET", "/v1/")["mesh"]["protocol"] == PROTOCOL, "the newest protocol", WAIT_SECONDS)
    records = [record for record in voter.call("GET", "/v1/audit") if record["action"] == "cluster.change"]
    assert [record["detail"] for record in records] == ["recorded which jobs belong to users"]
    user = voter.client_with("user.token")
    names = [job["name"] for job in user("GET", "/v1/jobs").json]
    assert names == ["user-added", "user-applied", "user-child", "user-given"]
    assert user("POST", "/v1/jobs/user-added/run?wait=20").status == 200
    assert [run["output"] for run in voter.executions("user-added") if run["success"]] == ["nobody\n0077\n"] * 2


def check_imported_jobs_run_and_go_back_to_cron(voter: UpgradedAgent) -> None:
    """They print their shell, umask, secret and input. Each was renamed, and `cron-edited` has got another command."""
    names = ("cron-dump", "cron-input", "cron-edited")
    for name in names:
        voter.call("POST", f"/v1/jobs/{name}/run?wait=20")
        before, after = (run["output"] for run in voter.executions(name) if run["success"])
        assert after == before, name
    command(voter, "import", "crontab", voter.unpacked / "crontab", "--give-back", "--yes")
    assert (voter.unpacked / "crontab").read_text() == (voter.unpacked / "crontab.original").read_text()
    assert [voter.call("GET", f"/v1/jobs/{name}")["disabled"] for name in names] == [True] * 3


def check_a_recorded_backup_is_replaced(voter: UpgradedAgent) -> None:
    """A file that the cluster has not recorded would be kept under another name."""
    file = voter.unpacked / "earlier.backup"
    earlier = file.read_bytes()
    command(voter, "backup", file)
    assert (list(voter.unpacked.glob("earlier.backup*")), file.read_bytes() != earlier) == ([file], True)


def check_each_file_prunes_only_its_own_jobs(voter: UpgradedAgent) -> None:
    """No file owns `api-plain`, but the export has its checksum."""

    def pruned(document: object, *options: str) -> set[str]:
        file, before = voter.unpacked / "pruning.yaml", set(voter.jobs())
        file.write_text(yaml.safe_dump(document, sort_keys=False))
        command(voter, "apply", file, "--prune", "--yes", *options)
        return before - set(voter.jobs())

    assert pruned({"jobs": []}) == {"file-adopted", "file-nobody", "file-plain"}
    assert pruned({"jobs": []}, "--source", "shop") == {"file-shop"}
    export = yaml.safe_load((voter.unpacked / "export.yaml").read_bytes())
    assert pruned(export | {"jobs": [job for job in export["jobs"] if job["name"] != "api-plain"]}) == {"api-plain"}
