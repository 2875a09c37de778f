"""`recover`, `restore` and the start checks of single agents on a real etcd: mistakes, interruptions and lost data."""

from __future__ import annotations

import os
import shutil
import time
from collections import Counter

import pytest

from meshcron.net.keys import SECRET_BYTES, ClusterKey
from tests.checker import COMMAND, read_starts
from tests.etcd import PREFIX, USER, Etcd
from tests.integration.agent.real_agent import LOOPBACK, RealAgent, meshcron, refusal, wait_for
from tests.integration.etcd.prefix import Prefix

pytestmark = pytest.mark.slow


class Site:
    """An etcd, a cluster key, and the agents that use them."""

    def __init__(self, directory, etcd):
        self.directory, self.etcd = directory, etcd
        self.key_file = directory / "cluster.key"
        self.key_file.touch(0o600)
        self.key_file.write_text(ClusterKey(os.urandom(SECRET_BYTES)).text)
        self.embedded = ("--key-file", str(self.key_file))
        self.on_etcd = (*self.embedded, "--ledger", etcd.url())
        self.agents = []

    def start(self, name, flags):
        agent = RealAgent(self.directory / name, *flags)
        self.agents.append(agent)
        agent.start()
        wait_for(lambda: agent.client("GET", "/ready").status == 200, "readiness")
        wait_for(lambda: agent.client("GET", "/v1/jobs").status == 200, "the commit of a new local token")
        return agent

    def stopped(self, name, flags, *jobs):
        """Run an agent, add and run `jobs`, and stop it. Returns all records."""
        agent = self.start(name, flags)
        for job in jobs:
            agent.add(job)
            agent.call("POST", f"/v1/jobs/{job}/run?wait=20")
        # The history that the agent has just read from etcd may not be in its database yet. A write waits for that.
        agent.add("barrier")
        agent.call("DELETE", "/v1/jobs/barrier")
        records = {job: agent.executions(job) for job in agent.jobs()}
        assert agent.stop() == 0
        return records

    def run(self, command, name, *arguments, code=0, **variables):
        """Run an offline command. If it is expected to fail, also assert that etcd is unchanged."""
        before = self.data() if code else None
        done = meshcron(command, "--data-dir", self.directory / name, "--no-mdns", *arguments, **variables)
        assert done.returncode == code, done
        assert not code or self.data() == before
        return done.stdout + done.stderr

    def data(self):
        return {key: value for key, value in self.etcd.dump().items() if not key.endswith("/leader")}

    def refusal(self, name, flags):
        return refusal(self.directory / name, *flags)


@pytest.fixture
def site(tmp_path):
    with Etcd(tmp_path / "etcd") as etcd:
        made = Site(tmp_path, etcd)
        yield made
        for agent in made.agents:
            if agent.running:
                agent.kill()


@pytest.mark.named
def test_moving_between_ledgers_gives_an_error_that_names_any_step_that_the_user_forgot(site):
    """A user moves a cluster from the embedded log to etcd and back, with `meshcron recover`. If a step is skipped or
    interrupted, the error says what to do, and repeating the step works."""
    records = site.stopped("a", site.embedded, "first")
    assert 'run "meshcron recover"' in site.refusal("a", site.on_etcd)
    assert "already uses the embedded log" in site.run("recover", "a", *site.on_etcd, "--to", "embedded", code=1)
    assert site.data() == {}
    site.run("recover", "a", *site.on_etcd)
    # Deleting this marker file simulates an interrupted `recover`.
    (site.directory / "a" / "recovered").unlink()
    assert 'repeat "meshcron recover"' in site.refusal("a", site.on_etcd)
    site.run("recover", "a", *site.on_etcd)
    assert "already prepared" in site.run("recover", "a", *site.on_etcd)
    assert "Add the setting" in site.refusal("a", site.embedded)
    assert site.stopped("a", site.on_etcd) == records

    assert "Put the setting back" in site.refusal("a", site.embedded)
    assert "put it back" in site.run("recover", "a", *site.embedded, "--to", "embedded", code=1)
    site.run("recover", "a", *site.on_etcd, "--to", "embedded")
    (site.directory / "a" / "recovered").unlink()
    site.run("recover", "a", *site.on_etcd, "--to", "embedded")
    assert 'remove the setting "ledger"' in site.refusal("a", site.on_etcd)
    assert 'remove the setting "ledger"' in site.run("recover", "empty", *site.on_etcd, code=1)
    assert site.stopped("a", site.embedded) == records


@pytest.mark.named
def test_a_cluster_can_leave_etcd_and_return_to_the_same_etcd_prefix(site):
    site.stopped("a", site.on_etcd, "first")
    site.run("recover", "a", *site.on_etcd, "--to", "embedded")
    records = site.stopped("a", site.embedded, "second")
    site.run("recover", "a", *site.on_etcd)
    assert site.stopped("a", site.on_etcd) == records
    # The cluster can also leave an etcd that is unreachable.
    site.etcd.kill()
    done = meshcron("recover", "--data-dir", site.directory / "a", "--no-mdns", *site.on_etcd, "--to", "embedded")
    assert (done.returncode, "add --without-etcd" in done.stderr) == (1, True), done
    assert "etcd was not contacted" in site.run("recover", "a", *site.on_etcd, "--to", "embedded", "--without-etcd")
    assert site.stopped("a", site.embedded) == records


@pytest.mark.named
def test_recover_refuses_the_etcd_prefix_of_another_or_a_running_cluster(site):
    site.stopped("other", site.embedded, "foreign")
    records = site.stopped("a", site.on_etcd, "first")
    assert "belongs to another cluster" in site.run("recover", "other", *site.on_etcd, code=1)
    assert "belongs to another cluster" in site.refusal("other", site.on_etcd)
    assert "check --data-dir" in site.run("recover", "typo", *site.embedded, "--ledger", site.etcd.url("/x"), code=1)
    assert not (site.directory / "typo").exists()
    shutil.copytree(site.directory / "a", site.directory / "copy")
    agent = site.start("a", site.on_etcd)
    for name in ("copy", "empty"):
        done = meshcron("recover", "--data-dir", site.directory / name, "--no-mdns", *site.on_etcd)
        assert (done.returncode, "one leads the cluster" in done.stderr) == (1, True), done
    agent.add("second")
    assert (agent.call("GET", "/v1/")["mesh"]["generation"], agent.executions("first")) == (0, records["first"])


@pytest.mark.named
def test_only_the_first_of_two_outdated_replicas_can_recover_a_cluster_on_etcd(site):
    """Two replicas were offline and lack the latest entries. `meshcron recover` on the first loads those entries from
    etcd. On the second it is refused, because the cluster has already been recovered."""
    site.stopped("a", site.on_etcd, "first")
    for name in ("behind", "outlived"):
        # Old copies of the data directory simulate the offline replicas.
        shutil.copytree(site.directory / "a", site.directory / name)
    records = site.stopped("a", site.on_etcd, "second")
    site.run("recover", "behind", *site.on_etcd)
    assert site.stopped("behind", site.on_etcd) == records
    assert "recovered without this agent" in site.run("recover", "outlived", *site.on_etcd, "--to", "embedded", code=1)


@pytest.mark.parametrize("loss", ["restored", pytest.param("emptied", marks=pytest.mark.named)])
def test_recover_on_a_replica_restores_the_records_that_etcd_has_lost(site, loss):
    site.stopped("a", site.on_etcd, "first")
    saved = site.etcd.save(site.directory / "etcd.backup")
    records = site.stopped("a", site.on_etcd, "second")
    site.etcd.restore(saved) if loss == "restored" else site.etcd.delete(PREFIX)
    agent = RealAgent(site.directory / "a", *site.on_etcd)
    site.agents.append(agent)
    agent.start()
    wait_for(lambda: "meshcron recover" in agent.log, "the remedy")
    agent.stop()
    site.run("recover", "a", *site.on_etcd)
    assert site.stopped("a", site.on_etcd) == records
    assert site.stopped("wiped", (*site.on_etcd, "--name", "two")) == records


@pytest.mark.named
def test_no_tick_runs_twice_after_etcd_is_restored_and_all_agents_lose_their_disks(site):
    starts = site.directory / "starts"
    starts.touch()
    agent = site.start("a", site.on_etcd)
    agent.add("ticking", COMMAND.format(file=starts), "* * * * * *", concurrency="allow", catch_up="all")
    wait_for(lambda: read_starts(starts), "a start")
    saved = site.etcd.save(site.directory / "etcd.backup")
    count = len(read_starts(starts))
    wait_for(lambda: len(read_starts(starts)) > count + 5, "starts that the backup does not know")
    agent.kill()
    site.etcd.restore(saved)
    assert "loaded from etcd" in site.run("recover", "lost", *site.on_etcd)
    assert "loaded from etcd" in site.run("recover", "new", *site.on_etcd)  # the first machine was lost too
    recovered_us = time.time_ns() // 1000
    agent = site.start("new", site.on_etcd)
    wait_for(lambda: read_starts(starts)[-1].tick_us > recovered_us, "a new start")
    assert max(Counter(one.tick_us for one in read_starts(starts)).values()) == 1
    assert "recovered" in {one["reason"] for one in agent.executions("ticking")}


@pytest.mark.named
def test_no_tick_runs_twice_after_a_password_protected_etcd_is_restored_from_a_backup(tmp_path):
    starts = tmp_path / "starts"
    starts.touch()
    with Etcd(tmp_path / "etcd", password=True) as etcd:
        site = Site(tmp_path, etcd)
        flags = (*site.on_etcd, "--ledger-user", USER, "--ledger-password-file", str(etcd.password_file))
        with Prefix(etcd, f"{PREFIX}-other") as other:  # a restored etcd starts its log again, far below this index
            writer = other.leader()
            for _ in range(500):
                writer.append(b"entry")
        try:
            agent = site.start("a", flags)
            agent.add("ticking", COMMAND.format(file=starts), "* * * * * *", tags={"meshcron.os": "linux:1"})
            saved = etcd.save(tmp_path / "etcd.backup")
            wait_for(lambda: len(read_starts(starts)) > 7, "starts that the backup does not know", 60)
            etcd.restore(saved)
            site.agents.append(new := RealAgent(tmp_path / "new", *flags, "--name", "two"))
            new.start()
            wait_for(lambda: all("meshcron recover" in one.log for one in site.agents), "the closed prefix")
            assert max(Counter(one.tick_us for one in read_starts(starts)).values()) == 1
        finally:
            for one in site.agents:
                one.kill()


@pytest.mark.named
def test_a_long_election_timeout_of_etcd_is_reported(site):
    site.etcd.options.append("--election-timeout=5000")
    site.etcd.kill()
    site.etcd.start()
    agent = site.start("a", site.on_etcd)
    warning = "etcd grants a lease of 8 s instead of 2 s"
    wait_for(lambda: warning in agent.log, "the warning")
    assert warning in meshcron("status", "--data-dir", agent.directory).stderr


def damage(directory):
    """Overwrite the last page. The agent was stopped, so the write-ahead log is not needed."""
    (directory / "database-wal").unlink(missing_ok=True)
    with (directory / "database").open("r+b") as file:
        file.seek(-100, os.SEEK_END)
        file.write(b"damaged")


@pytest.mark.named
def test_a_damaged_or_copied_database_is_discarded_only_if_etcd_has_the_data(site):
    records = site.stopped("a", site.on_etcd, "first")
    for name in ("copy", "last"):
        shutil.copytree(site.directory / "a", site.directory / name)
    damage(site.directory / "a")
    assert site.stopped("a", (*site.on_etcd, "--name", "two")) == records
    assert site.stopped("copy", (*site.on_etcd, "--name", "three", "--adopt-data-dir")) == records
    assert [len(list((site.directory / name).glob("set-aside-*"))) for name in ("a", "copy")] == [1, 1]

    site.etcd.delete(PREFIX)
    assert 'run "meshcron recover"' in site.run("up", "last", *LOOPBACK, *site.on_etcd, "--adopt-data-dir", code=1)
    assert "Put the setting back" in site.refusal("last", site.embedded)
    damage(site.directory / "a")
    assert "--salvage" in site.refusal("a", site.on_etcd)
    site.run("recover", "a", "--salvage")
    assert 'run "meshcron recover"' in site.refusal("a", site.on_etcd)
    assert site.data() == {}
    site.run("recover", "a", *site.on_etcd)
    assert site.stopped("a", site.on_etcd).keys() == records.keys()


def back_up(site, name, flags, file):
    agent = site.start(name, flags)
    passphrase = site.directory / "passphrase"
    passphrase.write_text("a long passphrase\n")
    done = meshcron("backup", site.directory / file, "--data-dir", agent.directory, "--passphrase-file", passphrase)
    assert done.returncode == 0, done
    agent.stop()
    return site.directory / file, "--passphrase-file", passphrase, "--yes"


@pytest.mark.named
def test_a_backup_can_be_restored_on_the_other_kind_of_ledger(site):
    """A backup of a cluster that uses the embedded log is restored on etcd, and the reverse."""
    site.stopped("a", site.embedded, "first")
    backup = back_up(site, "a", site.embedded, "embedded.backup")
    # The new machine has no cluster key, so the restore saves the key from the backup.
    site.key_file.unlink()
    ledger = ("--ledger", site.etcd.url())
    assert "set key_file" in site.run("restore", "b", *backup, *ledger, code=1)
    site.run("restore", "b", *backup, *ledger, MESHCRON_KEY_FILE=str(site.key_file))
    records = site.stopped("b", site.on_etcd, "second")
    assert sorted(records) == ["first", "second"]
    backup = back_up(site, "b", site.on_etcd, "etcd.backup")
    assert "ran on etcd" in site.run("restore", "c", *backup)
    assert site.stopped("c", ()) == records


@pytest.mark.named
def test_restoring_a_backup_to_etcd_refuses_a_prefix_that_is_in_use(site):
    records = site.stopped("a", site.on_etcd, "first")
    backup = back_up(site, "a", site.on_etcd, "etcd.backup")
    key, drill_key = ({"MESHCRON_KEY_FILE": str(site.directory / name)} for name in ("cluster.key", "drill.key"))
    used, empty = ("--ledger", site.etcd.url()), ("--ledger", site.etcd.url("/drill"))
    refused = site.run("restore", "b", *backup, *used, code=1, **key)
    assert "still has a cluster" in refused
    assert f'"etcdctl del --prefix {PREFIX}/"' in refused
    # Restoring as a new cluster also needs a new cluster key.
    drill = (*backup, "--as-new-cluster")
    assert "a key of its own" in site.run("restore", "drill", *drill, *empty, code=1, **key)
    assert "another cluster key" in site.run("restore", "drill", *drill, *used, code=1, **drill_key)
    for _ in range(2):  # the first attempt simulates an interrupted restore
        shutil.rmtree(site.directory / "drill", ignore_errors=True)
        site.run("restore", "drill", *drill, *empty, **drill_key)
    assert site.stopped("drill", (*empty, "--key-file", drill_key["MESHCRON_KEY_FILE"])) == records
    site.run("restore", "embedded-drill", *drill)
    assert site.stopped("embedded-drill", ()) == records

    site.etcd.delete(f"{PREFIX}/")
    for _ in range(2):
        site.run("restore", "a", *backup, *used, **key)
    assert site.stopped("a", site.on_etcd) == records
