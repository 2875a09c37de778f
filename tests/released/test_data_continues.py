"""The unfinished runs in the data of the releases up to 0.6.0 continue in the current build."""

from __future__ import annotations

import hashlib
import json
import ssl
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from meshcron.domain.constants import SECOND_US
from meshcron.formats.pending import Join
from meshcron.formats.pending_rows import value_of
from meshcron.formats.protocol import OLDEST, PROTOCOL
from meshcron.runtime import volume
from tests.integration.agent.real_agent import wait_for
from tests.netns.network import enter
from tests.released.releases import (
    R_3BABC4DC,
    R_4B78B09E,
    R_47544F77,
    R_AF03D821,
    R_AF91F863,
    R_CC49A8D4,
    RELEASES,
    Release,
)
from tests.released.replicas import stored_protocol
from tests.released.sample import FLAGS, MONDAY, THURSDAY, TUESDAY, load, served_certificate
from tests.released.upgraded import (
    UpgradedAgent,
    assert_ephemeral_job_is_remembered,
    assert_health_is_kept,
    assert_history_is_kept,
    assert_past_times_are_kept,
    known_part,
    results_of,
    statuses_of,
    stopped_agents,
    upgraded,
)
from tests.selection import in_ci

NAS_FLAGS = [
    *("--gate-port", "9946", "--mesh-port", "9947", "--pub-port", "9948"),
    *("--name", "nas", "--join", "127.0.0.1:8946", "--sometimes-offline"),
]
"""The options of the sleeping machine in the data of 47544f77."""

LAPTOP_FLAGS = ["laptop" if flag == "three" else flag for flag in FLAGS["sleeper"]]
"""The options of the machine `laptop` in the data since cc49a8d4."""


def assert_shared_page_keeps_its_certificate(voter: UpgradedAgent) -> None:
    with ThreadPoolExecutor(1, initializer=enter, initargs=(voter.namespace,)) as in_namespace:
        certificate = ssl.PEM_cert_to_DER_cert(in_namespace.submit(served_certificate).result())
    fingerprint = hashlib.sha256(certificate).digest().hex(":").upper()
    assert fingerprint == (voter.unpacked / "share.fingerprint").read_text().strip()


@pytest.mark.slow
@pytest.mark.parametrize("release", in_ci(RELEASES[: RELEASES.index(R_47544F77)], R_4B78B09E), ids=str)
def test_jobs_without_health_records_get_them_from_their_history(release: Release, tmp_path: Path) -> None:
    """The offline workers in the data of af03d821 and 4b78b09e do not delay that. The jobs keep their history."""
    # The machines were off for three days, which must not make any job overdue.
    release = replace(release, restart_at=(datetime.fromisoformat(release.restart_at) + timedelta(days=3)).isoformat())
    with stopped_agents(release, tmp_path, "data") as [voter]:
        voter.module = "tests.soon_raised"  # looks for overdue jobs at once
        voter.start()
        voter.wait_until_ready()
        wait_for(lambda: "recorded the status of the jobs from their history" in voter.log, "the health records")

        health = {one["name"]: one["health"] for one in voter.call("GET", "/v1/jobs")}
        assert [name for name, one in health.items() if "overdue_since" in one] == []
        failing = "noisy" if release.commit == R_AF03D821.commit else "broken"
        expected = {"480d0a9": "disabled", "8034c91": "acknowledged"}.get(release.commit, "failed")
        assert (health[failing]["status"], health[failing]["result"]) == (expected, "failed")
        assert_history_is_kept(voter)
        assert known_part(voter.call("GET", "/v1/jobs"), release.responses["jobs"]) == release.responses["jobs"]
        assert [one.name for one in tmp_path.glob("*/set-aside*")] == []


@pytest.mark.slow
@pytest.mark.nightly
def test_waiting_runs_monitors_and_job_tokens_work_after_an_upgrade(tmp_path_factory: pytest.TempPathFactory) -> None:
    """The old release leaves two waiting runs, an unfinished run of a monitor, and a token that is limited to one job.
    After the upgrade, all three runs can finish, and the token still starts only its job."""
    with upgraded(R_AF03D821, tmp_path_factory.mktemp("continued")) as agent:
        statuses = partial(statuses_of, agent)
        assert agent.call("GET", "/v1/jobs/backup")["next"] == "2027-01-01T02:10:04Z", "the seed of H and of the jitter"
        assert (statuses("copy"), statuses("guarded")) == (["waiting"], ["waiting"])
        agent.call("PATCH", "/v1/jobs/copy", {"needs": [], "wake": False})

        assert statuses("router") == ["success", "failed", "running"]
        assert agent.client("GET", (agent.unpacked / "router.ping").read_text().strip()).status == 200
        assert statuses("router") == ["success", "failed", "success"]

        # The job of the token `ci` was renamed before the upgrade.
        runs = [("ci", "backup"), ("ci", "secret"), ("reader", "backup"), ("revoked", "backup")]
        responses = [agent.client_with(f"{token}.token")("POST", f"/v1/jobs/{job}/run") for token, job in runs]
        assert [response.status for response in responses] == [200, 403, 403, 401]
        wait_for(lambda: statuses("report") == ["success"] * 2, "a second run of the child")
        wait_for(lambda: statuses("copy") == ["success"], "the run that no longer needs a machine", 40)
        assert statuses("guarded") == ["waiting"]
        cwd = tmp_path_factory.mktemp("guarded")
        (cwd / "ready.example").write_text("yes")
        agent.call("PATCH", "/v1/jobs/guarded", {"cwd": str(cwd)})
        wait_for(lambda: statuses("guarded") == ["success"], "the run whose check passes now", 90)


@pytest.mark.slow
def test_an_upgraded_worker_reports_its_standalone_runs_from_before_the_upgrade(tmp_path: Path) -> None:
    """A worker of an old release ran a standalone job four times while it was cut off from the voter. Both are then
    upgraded. When the voter is back, the worker reports each of those runs once."""
    with stopped_agents(R_4B78B09E, tmp_path, "data", "worker") as (voter, worker):
        # The upgraded worker keeps its secrets and pauses, and runs its jobs alone.
        worker.start(*FLAGS["worker"], "--when-idle", "true")
        recorded = json.loads((tmp_path / "local.json").read_bytes())[:2]
        assert known_part(worker.call("GET", "/v1/local/jobs")[:2], recorded) == recorded
        wait_for(lambda: worker.call("GET", "/v1/local/jobs")[2]["last_run"]["scheduled_at"] > R_4B78B09E.restart_at)

        # The upgraded voter keeps its certificate, and starts a run that was waiting for a lock.
        voter.start(*FLAGS["data"])
        voter.wait_until_ready()

        def succeeded() -> list[dict[str, Any]]:
            return [one for one in voter.executions("snapshot") if one["success"]]

        wait_for(lambda: any(one["scheduled_at"] > R_4B78B09E.restart_at for one in succeeded()), "the reports")
        ticks = [one["scheduled_at"] for one in succeeded()]
        assert [ticks.count(tick) for tick in json.loads((tmp_path / "unreported.json").read_bytes())] == [1] * 4
        [before] = [one for one in R_4B78B09E.responses["executions"] if one["job_name"] == "snapshot"]
        assert {(one["node_name"], one["output"]) for one in succeeded()} == {("two", before["output"])}

        assert_shared_page_keeps_its_certificate(voter)
        wait_for(lambda: results_of(voter, "queued") == [("success", "after slow\n")], "the lock", 60)


def test_the_volume_that_a_release_recorded_is_awaited_after_an_upgrade(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    R_47544F77.unpack_data(tmp_path)
    monkeypatch.setattr(volume, "record_file", lambda: tmp_path / "volumes.json")
    monkeypatch.setattr(volume, "mount_types", lambda: {"/": "ext4"})
    assert "is on the volume /srv, which is not mounted" in str(volume.missing_volume(Path("/srv/data")))


@pytest.mark.slow
@pytest.mark.nightly
def test_the_unfinished_runs_of_0_3_0_continue_after_an_upgrade(tmp_path: Path) -> None:
    """The second parent completes a round, a container starts, and a sleeping machine returns without its process,
    which releases a lock. Each starts the run that was waiting for it. The cluster reaches the newest protocol."""
    with stopped_agents(R_47544F77, tmp_path, "data", "sleeper") as (voter, nas):
        results = partial(results_of, voter)
        with (tmp_path / "bin/containers").open("a") as containers:
            containers.write("shop-db-1 shop db\n")
        voter.module = nas.module = "tests.soon_raised"
        voter.start(*FLAGS["data"])
        voter.wait_until_ready()
        assert_shared_page_keeps_its_certificate(voter)

        assert results("both") == []
        voter.call("POST", "/v1/jobs/second/run")
        wait_for(lambda: results("both") == [("success", "after both\n")], "the child of both parents")

        assert (statuses_of(voter, "nap"), statuses_of(voter, "scrub")) == (["running"], ["waiting"])
        nas.start(*NAS_FLAGS)
        wait_for(lambda: statuses_of(voter, "nap") in (["failed"], ["lost"]), "the end of the sleeping run")
        wait_for(lambda: results("scrub") == [("success", "scrubbed\n")], "the run that waited for the lock")
        wait_for(lambda: results("dump") == [("success", "ROWS OF SHOP-DB-1\n")], "the run in the container", 90)

        wait_for(lambda: voter.call("GET", "/v1/")["mesh"]["protocol"] == PROTOCOL, "the newest protocol", 60)
        assert_health_is_kept(voter, "broken", "known", "stale", "yearly")
        assert_history_is_kept(voter)
        assert list(tmp_path.glob("*/set-aside*")) == []


@pytest.mark.slow
@pytest.mark.nightly
def test_the_unfinished_runs_of_0_4_0_continue_after_an_upgrade(tmp_path: Path) -> None:
    """A worker reports a standalone run, a laptop boots after its shutdown, and two containers become ready. The
    machine that the cluster has refused is still named, and can be removed."""
    with stopped_agents(R_CC49A8D4, tmp_path, "data", "worker", "laptop") as (voter, worker, laptop):
        results, statuses = partial(results_of, voter), partial(statuses_of, voter)
        voter.module = worker.module = laptop.module = "tests.soon_raised"
        worker.start(*FLAGS["worker"], "--sometimes-offline")
        recorded = json.loads((tmp_path / "local.json").read_bytes())
        assert known_part(worker.call("GET", "/v1/local/jobs"), recorded) == recorded

        (tmp_path / "bin/containers").write_text("shop-db-1 shop db healthy\nstore-db-1 store db healthy\n")
        voter.start(*FLAGS["data"])
        voter.wait_until_ready()
        assert_shared_page_keeps_its_certificate(voter)
        wait_for(lambda: results("snapshot") == [("success", "files vanished\n")], "the standalone run", 60)
        assert [(one["warning_exit_code"], one["cpu_ms"]) for one in voter.executions("snapshot")] == [(24, 2)]
        wait_for(lambda: {statuses("hung")[0], *statuses("nap")} <= {"failed", "lost"}, "the end of the open runs")

        assert (statuses("sensor"), statuses("sync")) == (["killed"], ["failed", "waiting"])
        laptop.start(*LAPTOP_FLAGS)
        wait_for(lambda: results("sync") == [("failed", ""), ("success", "synced\n")], "the retry", 60)
        wait_for(lambda: statuses("sensor") == ["killed", "success"], "the run at the boot")
        wait_for(lambda: results("dump") == [("success", "rows of shop-db-1\n")], "the healthy container", 90)
        wait_for(lambda: results("moved") == [("success", "rows of store-db-1\n")], "the new container", 90)

        assert [one["Name"] for one in voter.call("GET", "/v1/members") if one["refused"]] == ["old"]
        assert stored_protocol(voter.directory) == OLDEST
        assert voter.client("DELETE", "/v1/members/old").status == 202
        wait_for(lambda: voter.call("GET", "/v1/")["mesh"]["protocol"] == PROTOCOL, "the newest protocol", 60)
        assert_health_is_kept(voter, "partial", "upload", "report", "nightly", "often")
        assert_history_is_kept(voter)
        assert list(tmp_path.glob("*/set-aside*")) == []


@pytest.mark.slow
@pytest.mark.nightly
def test_the_unfinished_runs_of_0_5_0_continue_after_an_upgrade(tmp_path: Path) -> None:
    """A backfill and a rerun get their lock, and an interrupted backfill gets its second attempt. A child starts when
    the machine of its parent boots, long after its own deadline. Each keeps its time and its parameter."""
    release = replace(R_3BABC4DC, restart_at="2026-12-31T23:00:00Z")
    with stopped_agents(release, tmp_path, "data", "laptop") as (voter, laptop):
        results = partial(results_of, voter)
        voter.module = laptop.module = "tests.soon_raised"
        voter.start(*FLAGS["data"])
        voter.wait_until_ready()
        times = {"archive": MONDAY, "load": TUESDAY, "report": THURSDAY, "publish": THURSDAY}
        for name, time in times.items():
            wait_for(lambda name=name, time=time: results(name)[-1] == ("success", f"{time} nas\n"), name, 60)
        runs = [voter.executions(name)[-1] for name in times]
        assert [one["attempt"] for one in runs] == [1, 2, 1, 1]
        assert [one["job_name"] for one in runs if one.get("backfill")] == ["archive", "load"]
        # Seven notifications were waiting. The end of `slow` and the recovery of `report` add two.
        assert [(one["waiting"], one["given_up"]) for one in voter.call("GET", "/v1/notify")] == [(9, 0)]

        assert statuses_of(voter, "cleanup") == ["waiting"]
        laptop.start(*LAPTOP_FLAGS)
        wait_for(lambda: results("cleanup") == [("success", "failed nas\n")], "the child after the boot", 60)

        wait_for(lambda: voter.call("GET", "/v1/")["mesh"]["protocol"] == PROTOCOL, "the newest protocol", 60)
        assert_health_is_kept(voter, "daily", "upload", "db1", "db2", "db3")
        assert_history_is_kept(voter)
        assert list(tmp_path.glob("*/set-aside*")) == []


def success_for(logical_time: str) -> tuple[str, str]:
    """The result of a job of 0.6.0 that prints its logical time and date."""
    return "success", f"{logical_time} {logical_time[:10]}\n"


def test_a_round_of_0_6_0_keeps_the_time_at_which_a_disabled_parent_is_expected(tmp_path: Path) -> None:
    R_AF91F863.unpack_data(tmp_path)
    pending = map(value_of, load(tmp_path / "data").owed)
    [join] = (one for one in pending if isinstance(one, Join))
    first_tick = datetime.fromisoformat("2099-01-02T02:00:00+09:00")
    assert join.round is not None
    assert join.round.expected == {"right": int(first_tick.timestamp()) * SECOND_US}


@pytest.mark.slow
def test_the_result_of_a_parent_of_0_6_0_is_paired_with_the_next_time_of_the_other_parent(tmp_path: Path) -> None:
    """`left` has succeeded at 09:13 on January 2, and `right` has the time 02:00."""
    january_3 = "2027-01-03T02:00:00+09:00"
    with upgraded(replace(R_AF91F863, restart_at="2027-01-03T03:00:00+09:00"), tmp_path) as voter:
        assert results_of(voter, "merge") == []
        voter.call("POST", "/v1/jobs/right/run-as-of", {"time": january_3})
        wait_for(lambda: results_of(voter, "merge") == [success_for(january_3)], "the child of both parents")


@pytest.mark.slow
@pytest.mark.nightly
def test_the_unfinished_runs_of_0_6_0_continue_after_an_upgrade(tmp_path: Path) -> None:
    """Three runs wait behind an interrupted one, and an inherited run for a lock. A worker has a standalone run to
    report. Each keeps its logical time."""
    with stopped_agents(R_AF91F863, tmp_path, "data", "laptop") as (voter, laptop):
        results = partial(results_of, voter)
        voter.module = laptop.module = "tests.soon_raised"
        laptop.start(*LAPTOP_FLAGS)
        recorded = json.loads((tmp_path / "local.json").read_bytes())
        assert known_part(laptop.call("GET", "/v1/local/jobs"), recorded) == recorded

        voter.start(*FLAGS["data"])
        voter.wait_until_ready()
        wait_for(lambda: results("snapshot") == [success_for("2027-01-02T09:14:09+09:00")], "the standalone run", 60)
        wait_for(lambda: results("update") == [success_for("2027-01-02T09:13:25+09:00")], "the inherited run", 60)

        june_2, june_3, live = "2026-06-02T02:00:00+09:00", "2026-06-03T02:00:00+09:00", "2027-01-02T09:13:35+09:00"
        expected = [success_for(time) for time in (june_2, june_3, live)]
        wait_for(lambda: results("report")[1:] == expected, "the waiting runs", 60)
        by_start = sorted(voter.executions("report")[1:], key=lambda one: datetime.fromisoformat(one["started_at"]))
        assert [one["logical_time"] for one in by_start] == [live, june_2, june_3]
        # Three notifications were waiting. The interrupted runs of `slow` and `report` add two.
        assert [(one["waiting"], one["given_up"]) for one in voter.call("GET", "/v1/notify")] == [(5, 0)]

        wait_for(lambda: voter.call("GET", "/v1/")["mesh"]["protocol"] == PROTOCOL, "the newest protocol", 60)
        assert_ephemeral_job_is_remembered(voter)
        assert_past_times_are_kept(voter)
        assert_health_is_kept(voter, "daily", "upload", "dropped", "postponed")
        assert_history_is_kept(voter)
        assert list(tmp_path.glob("*/set-aside*")) == []
