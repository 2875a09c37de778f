"""Every backup format, and the backup of every release, can be restored."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from meshcron.formats.protocol import OLDEST
from tests.etcd import Etcd
from tests.integration.agent.real_agent import RealAgent, meshcron, wait_for
from tests.released.releases import (
    LAST_RELEASE,
    R_07EB1C5E,
    R_3BABC4DC,
    R_4B78B09E,
    R_47544F77,
    R_AF03D821,
    R_AF91F863,
    R_C02FFA9B,
    R_CC49A8D4,
    R_DE51C23F,
    Release,
    releases_since,
)
from tests.released.replicas import stored_protocol
from tests.released.upgraded import (
    assert_defaults_are_kept,
    assert_ephemeral_job_is_remembered,
    assert_health_is_kept,
    assert_pairings_are_kept,
    assert_past_times_are_kept,
    assert_rounds_are_kept,
    export_without_lines,
    known_part,
    recorded_export,
    stopped_agents,
    upgraded,
)
from tests.selection import in_ci
from tests.unit.api.api_client import Client

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent


def test_a_backup_in_format_1_can_be_restored(tmp_path: Path) -> None:
    restore_format_1(tmp_path)


@pytest.mark.named
def test_a_backup_in_format_1_can_be_restored_to_etcd(tmp_path: Path) -> None:
    with Etcd(tmp_path / "etcd") as etcd:
        restore_format_1(tmp_path, MESHCRON_LEDGER=etcd.url(), MESHCRON_KEY_FILE=str(tmp_path / "cluster.key"))


def restore_format_1(tmp_path: Path, **variables: str) -> None:
    """Restore the sample backup, and check that the API returns the saved values, the token works, and a job gets its
    secret."""
    sample = json.loads((HERE / "backup-1.json").read_text(encoding="utf-8"))
    (tmp_path / "passphrase").write_text(sample["passphrase"])
    agent = RealAgent(tmp_path / "data")
    args = ("--data-dir", agent.directory, "--passphrase-file", tmp_path / "passphrase", "--no-mdns", "--yes")
    done = meshcron("restore", HERE / "backup-1.bin", *args, **variables)
    assert done.returncode == 0, done
    agent.start(**variables)
    try:
        for path, saved in sample["responses"].items():
            found = zip(agent.call("GET", path), saved, strict=True)
            assert [{key: one[key] for key in old} for one, old in found] == saved
        assert Client(agent.client.port, sample["token"])("GET", "/v1/jobs").status == 200
        agent.call("POST", "/v1/jobs/secret/run?wait=20")
        assert agent.executions("secret")[-1]["status"] == "success"
    finally:
        agent.kill()


@pytest.mark.parametrize("release", in_ci(releases_since(R_AF03D821), LAST_RELEASE), ids=str)
def test_a_backup_from_an_earlier_release_can_be_restored(release: Release, tmp_path: Path) -> None:
    """After the restore, the API returns the same jobs, calendars and receivers as the release did, and the tokens
    work. The secrets still decrypt, even if the cluster key had been rotated."""
    with upgraded(release, tmp_path, from_backup=True) as agent:
        assert export_without_lines(agent) == recorded_export(tmp_path)
        recorded = {name: release.responses[name] for name in ("calendars", "notify", "pause", "secrets")}
        assert known_part({name: agent.call("GET", f"/v1/{name}") for name in recorded}, recorded) == recorded
        assert agent.client_with("reader.token")("GET", "/v1/jobs").status == 200
        if release != R_4B78B09E:
            assert agent.client_with("revoked.token")("GET", "/v1/jobs").status == 401
        if release == R_47544F77:
            assert_health_is_kept(agent, "broken", "known", "stale", "yearly")
        if release == R_CC49A8D4:
            assert_health_is_kept(agent, "partial", "upload", "nightly")
            assert [one["status"] for one in agent.executions("often")] == ["failed"] + ["success"] * 100
        if release == R_3BABC4DC:
            assert_health_is_kept(agent, "daily", "upload", "db1", "db2", "db3")
        if release in {R_3BABC4DC, R_AF91F863, R_DE51C23F, R_C02FFA9B}:
            changes = json.loads((tmp_path / "changes.json").read_bytes())
            assert known_part(agent.call("GET", "/v1/changes"), changes) == changes
        if release == R_AF91F863:
            assert_health_is_kept(agent, "daily", "upload", "dropped", "postponed")
            assert_past_times_are_kept(agent)
            assert_ephemeral_job_is_remembered(agent)
        if release == R_DE51C23F:
            assert_health_is_kept(agent, "dump", "right", "south", "publish")
            assert_rounds_are_kept(agent)
        if release == R_C02FFA9B:
            assert_health_is_kept(agent, "probe", "report", "merge")
            assert_pairings_are_kept(agent)
        if release == R_07EB1C5E:
            assert_defaults_are_kept(agent)
            assert agent.client_with("ci.token")("POST", "/v1/jobs/umask/run?wait=20").status == 200
            assert [one["output"] for one in agent.executions("umask")] == ["0077\n"] * 2
        if release == R_4B78B09E:
            assert {job["name"] for job in agent.call("GET", "/v1/standalone")} == {"snapshot", "held", "prune"}
            agent.call("POST", "/v1/unpause", {"tag": "meshcron.host=one"})
        [before] = [one for one in release.responses["executions"] if one["job_name"] == release.secret_job]
        agent.call("POST", f"/v1/jobs/{release.secret_job}/run?wait=20")
        after = agent.executions(release.secret_job)[-1]
        assert (after["id"] != before["id"], after["output"]) == (True, before["output"])


def test_a_backup_of_protocol_4_is_converted_in_a_restore_as_a_new_cluster(tmp_path: Path) -> None:
    with stopped_agents(R_AF03D821, tmp_path, "data") as [agent]:
        agent.restore("--as-new-cluster")
        agent.flags = ()  # the new cluster has its own key
        agent.start()
        wait_for(lambda: agent.client("GET", "/ready").status == 200, "a ready agent")
        assert stored_protocol(agent.directory) >= OLDEST
        assert agent.call("GET", "/v1/")["mesh"]["paused"]
        assert agent.jobs() == [job["name"] for job in recorded_export(tmp_path)]
        agent.add("fresh")
        assert agent.call("POST", "/v1/jobs/fresh/run?wait=20")["status"] == "success"
