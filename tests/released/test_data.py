"""The current build opens everything in the data directory of a release."""

from __future__ import annotations

import hashlib
import json
import ssl
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from meshcron.domain.constants import SECOND_US
from meshcron.formats.pending import Join
from meshcron.formats.pending_rows import value_of
from meshcron.formats.protocol import OLDEST, PROTOCOL
from meshcron.runtime import volume
from tests.integration.agent.real_agent import wait_for
from tests.netns.network import enter
from tests.released.releases import (
    R_07EB1C5E,
    R_3BABC4DC,
    R_4B78B09E,
    R_8034C91,
    R_47544F77,
    R_AF03D821,
    R_AF91F863,
    R_C02FFA9B,
    R_CC49A8D4,
    R_DE51C23F,
    RELEASES,
    Release,
    releases_since,
)
from tests.released.replicas import stored_protocol
from tests.released.sample import FLAGS, MONDAY, THURSDAY, TUESDAY, load, served_certificate
from tests.released.upgraded import (
    UpgradedAgent,
    assert_ephemeral_job_is_remembered,
    assert_health_is_kept,
    assert_past_times_are_kept,
    export_as_in,
    known_part,
    recorded_export,
    stopped_agents,
    upgraded,
)
from tests.unit.api.api_client import Client

only_8034c91 = pytest.mark.parametrize("release", [R_8034C91], indirect=True, ids=str)
only_af03d821 = pytest.mark.parametrize("release", [R_AF03D821], indirect=True, ids=str)
only_4b78b09e = pytest.mark.parametrize("release", [R_4B78B09E], indirect=True, ids=str)
only_47544f77 = pytest.mark.parametrize("release", [R_47544F77], indirect=True, ids=str)
only_cc49a8d4 = pytest.mark.parametrize("release", [R_CC49A8D4], indirect=True, ids=str)
only_3babc4dc = pytest.mark.parametrize("release", [R_3BABC4DC], indirect=True, ids=str)
only_af91f863 = pytest.mark.parametrize("release", [R_AF91F863], indirect=True, ids=str)
since_8034c91 = pytest.mark.parametrize("release", releases_since(R_8034C91), indirect=True, ids=str)
before_health = pytest.mark.parametrize("release", RELEASES[: RELEASES.index(R_47544F77)], indirect=True, ids=str)

WITH_RECORDED_EDITS = [R_3BABC4DC, R_AF91F863, R_DE51C23F, R_C02FFA9B]
"""The releases whose archive has `changes.json` and the token of an editor."""

NAS_FLAGS = [
    *("--gate-port", "9946", "--mesh-port", "9947", "--pub-port", "9948"),
    *("--name", "nas", "--join", "127.0.0.1:8946", "--sometimes-offline"),
]
"""The options of the sleeping machine in the data of 47544f77."""

LAPTOP_FLAGS = ["laptop" if flag == "three" else flag for flag in FLAGS["sleeper"]]
"""The options of the machine `laptop` in the data since cc49a8d4."""


@pytest.fixture(scope="module")
def agent(release: Release, tmp_path_factory: pytest.TempPathFactory) -> Iterator[UpgradedAgent]:
    """The current build on the data of a release, shared by the tests that only read."""
    with upgraded(release, tmp_path_factory.mktemp("released")) as started:
        yield started


def output_of(agent: UpgradedAgent, execution: dict[str, Any]) -> str:
    response = agent.client("GET", f"/v1/executions/{quote(execution['job_name'])}/{execution['id']}/output")
    assert response.status == 200, response
    return response.body.decode()


def statuses_of(agent: UpgradedAgent, name: str) -> list[str]:
    return [one["status"] for one in agent.executions(name)]


def results_of(agent: UpgradedAgent, name: str) -> list[tuple[str, str]]:
    """The status of each execution, and its output if it has exited.

    The `output` of a record lacks whatever was copied over 2 s after the exit, as on a busy machine. The complete
    output gets it later, so wait for the expected results.
    """
    results = []
    for one in agent.executions(name):
        has_exited = one["status"] in {"success", "failed"}
        results.append((one["status"], output_of(agent, one) if has_exited else ""))
    return results


def permissions(client: Client, **headers: str) -> tuple[int, int]:
    """The HTTP statuses of a request that reads jobs, and of one that starts a job."""
    # The job `nowhere` does not exist, so a client that may start jobs gets 404 instead of 403.
    read, run = client("GET", "/v1/jobs", headers=headers), client("POST", "/v1/jobs/nowhere/run", headers=headers)
    return read.status, run.status


def device_permissions(agent: UpgradedAgent, name: str) -> tuple[int, int]:
    """The permissions of a browser that sends a cookie of the archive."""
    browser = agent.client
    browser.token = None
    return permissions(browser, Cookie=(agent.unpacked / f"{name}.cookie").read_text().strip(), Origin=agent.url)


def assert_shared_page_keeps_its_certificate(voter: UpgradedAgent) -> None:
    with ThreadPoolExecutor(1, initializer=enter, initargs=(voter.namespace,)) as in_namespace:
        certificate = ssl.PEM_cert_to_DER_cert(in_namespace.submit(served_certificate).result())
    fingerprint = hashlib.sha256(certificate).digest().hex(":").upper()
    assert fingerprint == (voter.unpacked / "share.fingerprint").read_text().strip()


def test_a_cluster_has_the_protocol_of_the_last_release_as_soon_as_it_is_ready(agent: UpgradedAgent) -> None:
    """It does not wait for its offline machines."""
    assert stored_protocol(agent.directory) == OLDEST


def test_jobs_keep_their_settings_after_an_upgrade(agent: UpgradedAgent, release: Release) -> None:
    """Every job of the release's data is returned unchanged, including acknowledged failures and pauses."""
    recorded = release.responses["jobs"]
    assert known_part(agent.call("GET", "/v1/jobs"), recorded) == recorded


def test_executions_keep_their_records_and_outputs_after_an_upgrade(agent: UpgradedAgent, release: Release) -> None:
    assert_history_is_kept(agent, release)


def assert_history_is_kept(agent: UpgradedAgent, release: Release) -> None:
    """Assert that the times, exit codes, reasons and complete outputs of the recorded executions are unchanged."""
    recorded = release.responses["executions"]
    with ThreadPoolExecutor(8) as pool:  # each request for the output of an offline machine waits for a timeout
        outputs = list(pool.map(partial(output_of, agent), recorded))
    found = [
        agent.call("GET", f"/v1/executions/{quote(one['job_name'])}/{one['id']}") | {"output": output}
        for one, output in zip(recorded, outputs, strict=True)
    ]
    assert known_part(found, recorded) == recorded


def test_an_execution_interrupted_by_the_upgrade_ends_as_failed_or_lost(agent: UpgradedAgent, release: Release) -> None:
    """A job was running when the old agent was killed. Its process is gone, so the upgraded agent closes the
    execution."""
    name = "forever" if release == R_47544F77 else "slow"
    wait_for(lambda: statuses_of(agent, name) in (["failed"], ["lost"]), f"the end of {name}")


def test_tokens_are_kept_after_an_upgrade(agent: UpgradedAgent, release: Release) -> None:
    """Tokens keep their names, roles and expiry times, and the admin token still authenticates."""
    response = agent.client_with("data/admin.token")("GET", "/v1/tokens")
    assert response.status == 200, response
    recorded = release.responses["tokens"]
    assert known_part([token for token in response.json if not token["node_id"]], recorded) == recorded


@pytest.mark.slow
@before_health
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
        assert_history_is_kept(voter, release)
        assert known_part(voter.call("GET", "/v1/jobs"), release.responses["jobs"]) == release.responses["jobs"]
        assert [one.name for one in tmp_path.glob("*/set-aside*")] == []


@pytest.mark.parametrize("release", [R_8034C91, *WITH_RECORDED_EDITS], indirect=True, ids=str)
@pytest.mark.parametrize(
    ("token", "read", "write"), [("reader", 200, 403), ("deploy", 200, 200), ("revoked", 401, 401)]
)
def test_tokens_keep_their_permissions_after_an_upgrade(
    agent: UpgradedAgent, token: str, read: int, write: int
) -> None:
    """The viewer reads, the editor also writes, and the revoked token stays revoked."""
    client = agent.client_with(f"{token}.token")
    change = {"jobs": [{"name": "new", "schedule": "@manually", "command": "true"}], "dry_run": True}
    assert (client("GET", "/v1/jobs").status, client("POST", "/v1/apply", change).status) == (read, write)


@since_8034c91
@pytest.mark.parametrize("resource", ["calendars", "notify", "pause", "secrets"])
def test_calendars_receivers_pauses_and_secrets_are_kept_after_an_upgrade(
    agent: UpgradedAgent, release: Release, resource: str
) -> None:
    """The API returns each resource as the release did. A receiver also keeps its password and its pending
    notification."""
    recorded = release.responses[resource]
    assert known_part(agent.call("GET", f"/v1/{resource}"), recorded) == recorded


@since_8034c91
def test_the_job_export_is_unchanged_after_an_upgrade(agent: UpgradedAgent, release: Release) -> None:
    """The definitions of jobs show no difference after the upgrade, and jobs keep their source."""
    exported = export_as_in(release, agent)
    if release == R_07EB1C5E:  # this job was added after the export
        exported = [job for job in exported if job["name"] != "last"]
    assert exported == recorded_export(agent.unpacked)
    applied = {
        R_8034C91: ["applied", "applied-too"],
        R_AF03D821: ["applied"],
        R_07EB1C5E: ["file-child", "file-plain", "file-workdays"],
    }.get(release, [])
    assert [job["name"] for job in agent.call("GET", "/v1/export?source=git")] == applied


@since_8034c91
def test_the_audit_log_is_kept_after_an_upgrade(agent: UpgradedAgent, release: Release) -> None:
    """All audit entries keep their actor, their time, and their old and new values."""
    recorded = json.loads((agent.unpacked / "audit.json").read_bytes())
    audit = agent.call("GET", "/v1/audit?count=1000")
    if release == R_07EB1C5E:  # this job was added and edited after the recording
        audit = [entry for entry in audit if entry["name"] != "last"]
    assert known_part(audit, recorded) == recorded


@since_8034c91
def test_the_changes_from_before_an_upgrade_can_be_reverted(agent: UpgradedAgent) -> None:
    changes = agent.call("GET", "/v1/changes")
    assert changes
    for change in changes:
        response = agent.client("POST", f"/v1/changes/{change['id']}/revert", {"dry_run": True})
        assert response.status == (409 if change["obstacle"] else 200), response


@only_8034c91
def test_a_run_that_waited_for_a_lock_starts_after_an_upgrade(agent: UpgradedAgent) -> None:
    """Before the upgrade, a manual run of `backup` was waiting for the lock that `slow` held. It now runs
    and succeeds."""

    def finished() -> list[dict[str, Any]]:
        found = [one for one in agent.executions("backup") if one["run_id"] == "16-m52"]
        return [one for one in found if one["status"] in {"success", "failed", "skipped", "lost"}]

    [execution] = wait_for(finished, "the end of the waiting run")
    assert (execution["status"], output_of(agent, execution)) == ("success", "backup at level 9\n")


@since_8034c91
def test_secrets_still_decrypt_after_an_upgrade(release: Release, tmp_path_factory: pytest.TempPathFactory) -> None:
    """A job prints the SHA-256 of two secrets. It prints the same after the upgrade as it did before."""
    name = release.secret_job
    [recorded] = [one for one in release.responses["executions"] if one["job_name"] == name]
    with upgraded(release, tmp_path_factory.mktemp("secrets")) as agent:  # a run would change the shared audit log
        if release == R_4B78B09E:
            agent.call("POST", "/v1/unpause", {"tag": "meshcron.host=one"})
        agent.call("POST", f"/v1/jobs/{name}/run")

        def succeeded() -> list[dict[str, Any]]:
            return [one for one in agent.executions(name) if one["success"] and one["id"] != recorded["id"]]

        [execution] = wait_for(succeeded, "a new successful run")
        assert output_of(agent, execution) == recorded["output"]


@pytest.mark.slow
@only_af03d821
def test_a_job_from_an_earlier_release_can_be_made_standalone(
    release: Release, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """The job `secret` is made standalone after the upgrade, and still gets its secrets when its machine starts it."""
    [recorded] = [one for one in release.responses["executions"] if one["job_name"] == "secret"]
    change = {"standalone": True, "schedule": "* * * * * *", "tags": {"meshcron.host": "one"}}
    with upgraded(release, tmp_path_factory.mktemp("standalone")) as agent:
        agent.call("PATCH", "/v1/jobs/secret", change)

        def succeeded() -> list[dict[str, Any]]:
            return [one for one in agent.executions("secret") if one["success"] and one["id"] != recorded["id"]]

        assert output_of(agent, wait_for(succeeded, "a new successful run")[0]) == recorded["output"]


@only_af03d821
def test_an_upgrade_keeps_the_members_and_the_invitations_and_the_cluster_key(
    agent: UpgradedAgent, release: Release
) -> None:
    """The old release had a voter, an offline worker, a partly used invitation, and a rotated cluster key. After the
    upgrade, the API shows the same roles, tags, invitation and key fingerprint."""
    members = [(one["Name"], one["voter"], one["assigned_tags"]) for one in agent.call("GET", "/v1/members")]
    assert members == [("one", True, {"rack": "7", "zone": "a"}), ("two", False, {"role": "nas"})]
    recorded = release.responses["invitations"]
    assert known_part(agent.call("GET", "/v1/invitations"), recorded) == recorded
    mesh = agent.call("GET", "/v1/")["mesh"]
    assert mesh["fingerprint"] == "6151940a974bc16e"
    assert mesh["last_backup"] == "2026-12-27T11:47:31.663613Z"


@pytest.mark.slow
@only_af03d821
def test_waiting_runs_monitors_and_job_tokens_work_after_an_upgrade(
    release: Release, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """The old release leaves two waiting runs, an unfinished run of a monitor, and a token that is limited to one job.
    After the upgrade, all three runs can finish, and the token still starts only its job."""
    with upgraded(release, tmp_path_factory.mktemp("continued")) as agent:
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


@only_4b78b09e
def test_runs_that_were_waiting_in_an_old_release_still_wait_after_an_upgrade(agent: UpgradedAgent) -> None:
    """Before the upgrade, one run waits for a machine, one for an `only_if` check, and one for a container. All three
    are still waiting afterwards."""
    history = json.loads((agent.unpacked / "history.json").read_bytes())
    recorded = [one for one in history if one["job_name"] in {"copy", "guarded", "dump"}]
    for one in recorded:
        # The texts that say why a run waits may change at any time.
        del one["reason"]
    assert [one["status"] for one in recorded] == ["waiting"] * 3
    assert known_part([agent.executions(one["job_name"])[0] for one in recorded], recorded) == recorded


@only_4b78b09e
def test_remembered_browsers_and_operator_tokens_keep_their_permissions_after_an_upgrade(agent: UpgradedAgent) -> None:
    """After the upgrade, a remembered browser is still signed in, and a revoked one is still signed out. An operator
    token may still start jobs, and a read-only token may not."""
    browser = agent.client
    browser.token = None
    cookies = [(agent.unpacked / f"{name}.cookie").read_text().strip() for name in ("device", "revoked")]
    assert [browser("GET", "/ui/jobs", headers={"Cookie": cookie}).status for cookie in cookies] == [200, 302]
    # The job `nowhere` does not exist, so a token that may start jobs gets 404 instead of 403.
    requests = [("family", "nowhere"), ("reader", "nowhere"), ("ci", "secret")]
    responses = [agent.client_with(f"{token}.token")("POST", f"/v1/jobs/{job}/run") for token, job in requests]
    assert [response.status for response in responses] == [404, 403, 403]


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


@only_47544f77
def test_jobs_keep_their_health_after_an_upgrade(agent: UpgradedAgent, release: Release) -> None:
    """The jobs are failed, acknowledged, overdue, waiting, new or fine. Only `forever` changes, because its process is
    gone."""
    assert_health_is_kept(agent, *(job["name"] for job in release.responses["jobs"] if job["name"] != "forever"))


@only_47544f77
def test_a_sleeping_run_keeps_its_lock_and_waiting_runs_still_wait_after_an_upgrade(agent: UpgradedAgent) -> None:
    """The run of `nap` is open on a sleeping machine, `scrub` waits for its lock, and `dump` for a container."""
    history = json.loads((agent.unpacked / "history.json").read_bytes())
    recorded = [one for one in history if one["job_name"] in {"scrub", "nap", "dump"}]
    for one in recorded:
        del one["reason"]  # its text may change at any time
    assert [one["status"] for one in recorded] == ["waiting", "running", "waiting"]
    assert known_part([one for old in recorded for one in agent.executions(old["job_name"])], recorded) == recorded


@only_47544f77
def test_a_receiver_keeps_its_waiting_notifications_after_an_upgrade(agent: UpgradedAgent) -> None:
    """Three notifications were waiting. The fourth is about the interrupted run of `forever`."""
    wait_for(lambda: statuses_of(agent, "forever") != ["running"], "the end of forever")
    assert [(one["waiting"], one["given_up"]) for one in agent.call("GET", "/v1/notify")] == [(4, 0)]


@only_47544f77
def test_devices_and_tokens_keep_their_roles_after_an_upgrade(agent: UpgradedAgent) -> None:
    """One device is an operator, one a viewer, and one was revoked. So was one of the two tokens."""
    devices = [device_permissions(agent, name) for name in ("device", "guest", "revoked")]
    assert devices == [(200, 404), (200, 403), (401, 401)]
    tokens = [permissions(agent.client_with(f"{name}.token")) for name in ("reader", "revoked")]
    assert tokens == [(200, 403), (401, 401)]


def test_the_volume_that_a_release_recorded_is_awaited_after_an_upgrade(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    R_47544F77.unpack_data(tmp_path)
    monkeypatch.setattr(volume, "record_file", lambda: tmp_path / "volumes.json")
    monkeypatch.setattr(volume, "mount_types", lambda: {"/": "ext4"})
    assert "is on the volume /srv, which is not mounted" in str(volume.missing_volume(Path("/srv/data")))


@pytest.mark.slow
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
        assert_history_is_kept(voter, R_47544F77)
        assert list(tmp_path.glob("*/set-aside*")) == []


@only_cc49a8d4
def test_jobs_keep_their_warnings_and_the_causes_of_being_overdue_after_an_upgrade(agent: UpgradedAgent) -> None:
    """`partial` has a warning, `upload` a disabled parent, `report` a parent that was not needed, and `nightly` a
    missed run. `hung` has an open run, whose description changes because its machine is offline now."""
    assert_health_is_kept(agent, "partial", "upload", "report", "nightly", "often")
    hung = agent.call("GET", "/v1/jobs/hung")["health"]
    assert (hung["status"], hung["overdue_since"]) == ("overdue", "2026-12-31T07:49:28.960077Z")


@only_cc49a8d4
def test_a_failure_that_outlived_pruning_is_kept_after_an_upgrade(agent: UpgradedAgent) -> None:
    assert statuses_of(agent, "often") == ["failed"] + ["success"] * 100


@only_cc49a8d4
def test_the_runs_of_offline_machines_and_of_a_missing_container_stay_open_after_an_upgrade(
    agent: UpgradedAgent,
) -> None:
    """One run waits for a container, two are open on an offline worker, and a retry waits for its machine's boot."""
    history = json.loads((agent.unpacked / "history.json").read_bytes())
    # `dump` may start: the stand-in for docker has the real clock, so its container seems too old to be starting.
    others = [one for one in history if one["job_name"] not in {"slow", "dump"}]
    recorded = [one for one in others if one["status"] in {"waiting", "running"}]
    for one in recorded:
        del one["reason"]  # its text may change at any time
    assert [one["job_name"] for one in recorded] == ["moved", "nap", "hung", "sync"]
    found = [agent.call("GET", f"/v1/executions/{one['job_name']}/{one['id']}") for one in recorded]
    assert known_part(found, recorded) == recorded


@only_cc49a8d4
def test_an_extended_device_stays_signed_in_and_the_device_that_it_replaced_does_not(agent: UpgradedAgent) -> None:
    assert [device_permissions(agent, name) for name in ("device", "revoked")] == [(200, 404), (401, 401)]


@pytest.mark.slow
def test_a_run_that_0_4_0_missed_causes_a_recovery_for_the_receiver_that_was_notified(tmp_path: Path) -> None:
    """Both receivers subscribe to `recovery`, but only `hook` to `missed`. Four notifications were waiting for
    `hook`, and the interrupted run of `slow` adds one for each receiver."""
    with upgraded(R_CC49A8D4, tmp_path) as agent:

        def waiting() -> dict[str, int]:
            return {one["name"]: one["waiting"] for one in agent.call("GET", "/v1/notify")}

        wait_for(lambda: statuses_of(agent, "slow") != ["running"], "the end of slow")
        assert waiting() == {"hook": 5, "summary": 1}
        agent.call("POST", "/v1/jobs/nightly/run")
        wait_for(lambda: statuses_of(agent, "nightly") == ["skipped", "success"], "the success")
        assert waiting() == {"hook": 6, "summary": 1}


@pytest.mark.slow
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
        assert_history_is_kept(voter, R_CC49A8D4)
        assert list(tmp_path.glob("*/set-aside*")) == []


@only_3babc4dc
def test_jobs_with_runs_for_past_times_keep_their_health_after_an_upgrade(agent: UpgradedAgent) -> None:
    """`daily` has failed for its latest time and for a backfill, which skipped `upload`. `sync` was ended by a
    shutdown, and its child `cleanup` waits for that machine. The other three have failed with the same error."""
    assert_health_is_kept(agent, "daily", "upload", "sync", "cleanup", "db1", "db2", "db3")


@pytest.mark.parametrize("release", WITH_RECORDED_EDITS, indirect=True, ids=str)
def test_the_list_of_changes_is_kept_after_an_upgrade(agent: UpgradedAgent) -> None:
    recorded = json.loads((agent.unpacked / "changes.json").read_bytes())
    assert known_part(agent.call("GET", "/v1/changes"), recorded) == recorded


@pytest.mark.slow
def test_an_edit_before_a_rename_and_the_deletions_of_0_5_0_are_reverted_after_an_upgrade(tmp_path: Path) -> None:
    with upgraded(R_3BABC4DC, tmp_path) as agent:
        ids = {(one["name"], one["action"]): one["id"] for one in agent.call("GET", "/v1/changes")}
        for change in (("draft", "change"), ("removed", "delete"), ("removed-child", "delete")):
            agent.call("POST", f"/v1/changes/{ids[change]}/revert")
        edited, child = (agent.call("GET", f"/v1/jobs/{name}") for name in ("edited", "removed-child"))
        assert (edited["command"], edited["retries"]) == ("#!/bin/sh\necho Grüße\necho original\n", 0)
        assert child["parent_jobs"] == ["removed"]


@pytest.mark.slow
def test_a_skipped_backfill_of_0_5_0_is_repeated_with_its_time_and_parameter_after_an_upgrade(tmp_path: Path) -> None:
    recorded = [one for one in R_3BABC4DC.responses["executions"] if one["job_name"] == "upload"]
    [skipped] = [one for one in recorded if one["as_of"] == TUESDAY]
    with upgraded(R_3BABC4DC, tmp_path) as agent:
        agent.call("POST", f"/v1/runs/{skipped['run_id']}/rerun?wait=20")
        [repeated] = agent.executions("upload")[len(recorded) :]
    assert (repeated["backfill"], repeated["node_name"], repeated["output"]) == (True, "one", f"{TUESDAY} nas\n")


@pytest.mark.slow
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
        assert_history_is_kept(voter, release)
        assert list(tmp_path.glob("*/set-aside*")) == []


def success_for(logical_time: str) -> tuple[str, str]:
    """The result of a job of 0.6.0 that prints its logical time and date."""
    return "success", f"{logical_time} {logical_time[:10]}\n"


@only_af91f863
def test_past_times_keep_their_states_after_an_upgrade(agent: UpgradedAgent) -> None:
    assert_past_times_are_kept(agent)
    assert_health_is_kept(agent, "daily", "upload")


@only_af91f863
def test_one_time_jobs_keep_their_health_after_an_upgrade(agent: UpgradedAgent) -> None:
    """The only run of `dropped` was missed. A new time has cancelled the run of `postponed`, which is no problem."""
    assert_health_is_kept(agent, "dropped", "postponed")


@only_af91f863
def test_runs_that_ended_without_an_agent_succeed_after_an_upgrade(agent: UpgradedAgent) -> None:
    """`callback` is a forked HTTP job. The ephemeral job `moved` got a new time during its run, so it stays."""
    wait_for(lambda: results_of(agent, "callback") == [("success", "HTTP 200 OK\ndone\n")] * 5, "the HTTP job")
    wait_for(lambda: results_of(agent, "moved") == [("success", "done\n")], "the ephemeral job")
    assert agent.call("GET", "/v1/jobs/moved")["next"] == "2099-01-01T00:00:00Z"


@only_af91f863
def test_schedules_keep_their_working_days_after_an_upgrade(agent: UpgradedAgent) -> None:
    """The days are `LW` and `15W`. January 31 and February 28 are Saturdays, and February 15 is a Sunday."""

    def days(name: str) -> list[str]:
        times = agent.call("GET", f"/v1/jobs/{name}/times?since=2026-01-01T00:00:00Z&until=2026-03-01T00:00:00Z")
        return [one["logical_time"][:10] for one in times]

    assert days("monthly") == ["2026-01-30", "2026-02-27"]
    assert days("payroll") == ["2026-01-15", "2026-02-16"]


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
        assert_history_is_kept(voter, R_AF91F863)
        assert list(tmp_path.glob("*/set-aside*")) == []
