"""The only voter returns from a snapshot. `systemd/test_rollback.py` does that with whole machines."""

from __future__ import annotations

import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, MeshAgent, RealCluster
from tests.integration.mesh.rollbacks import has_successor, roll_back, take_snapshot
from tests.integration.mesh.test_adoption import start_first, wait_until_ready
from tests.integration.mesh.test_diagnosis import doctor
from tests.integration.notify.loopback import Mailbox
from tests.ports import HERE

pytestmark = pytest.mark.slow

CAUSE = "first, the only voter, was rolled back, or its disk has lost data"

LOST = "first was rolled back, and the cluster has lost data"

TAKEN_OVER = "first was rolled back, and another machine has taken over"

END = "\n\nRead more: meshcron status, on the machine concerned\n"

TAKEOVER_MAIL = (
    f"{TAKEN_OVER}.\n\n  {CAUSE}. second has taken over with the newer data, and first joins again as a new member. "
    f"Runs that were due or running meanwhile are recorded as lost, and are not repeated{END}"
)

EFFECTS = (
    f"{CAUSE}. The cluster has lost its changes and history from the snapshot until TIME UTC. Deleted jobs may be "
    "back, and revoked tokens may work again. Runs of that period have no result, even if they still run, and first "
    "may have repeated some. second has kept the newer data"
)

VOTER_MAIL = (
    f'{LOST}.\n\n  {EFFECTS}.\n  Try: run "meshcron status" on second, which prints the command that brings it '
    f"back{END}"
)

REPLICA_MAIL = (
    f"{LOST}.\n\n  {CAUSE}. second has kept the newer data, until TIME UTC, and runs only standalone jobs until you "
    'choose.\n  Try: "meshcron recover" on second brings all of it back, and undoes the changes since the rollback; '
    f'"meshcron recover --rejoin" continues with the data of first instead{END}'
)


def without_time(text):
    return re.sub(r"\d{4}-\d\d-\d\d \d\d:\d\d(:\d\d)?", "TIME", text)


def on(agent: MeshAgent, *args: str, code: int = 0) -> str:
    return cli(*args, "--data-dir", agent.directory, code=code)


class Site:
    """Two servers with a mail receiver, the job `old` and the token `ci`."""

    def __init__(self, cluster: RealCluster, box: Mailbox) -> None:
        self.cluster, self.box = cluster, box
        self.first, self.second = start_first(cluster), cluster["second"]
        cluster.heal(voters=1, seconds=FORM_SECONDS)
        on(self.first, "notify", "add", "me", "me@example.org", "--server", f"smtp://{HERE}:{box.port}")
        self.token = self.first.call("POST", "/v1/tokens", {"name": "ci", "role": "viewer"})["token"]
        self.admin_token = (self.first.directory / "admin.token").read_text()
        wait_for(lambda: has_successor(self.first), "the replica's copy")

    def make_changes(self) -> None:
        """Set a secret, pause a job and revoke a token, and wait until the replica has all that."""
        wait_until_ready(self.first)
        assert meshcron("secret", "set", "KEY", "--data-dir", self.first.directory, stdin="swordfish").returncode == 0
        self.first.add("newer", "echo $KEY | rev", secrets=["KEY"], tags={"role": "web"})
        on(self.first, "pause", "old")
        on(self.first, "token", "rm", "ci")
        wait_for(lambda: has_successor(self.first), "the replica's copy")

    def mails(self, count: int) -> list[str]:
        wait_for(lambda: len(self.box.mails) >= count, "the mails", FORM_SECONDS)
        return [without_time(mail.get_content()) for mail in self.box.mails]

    def wait_until_united(self) -> None:
        wait_for(lambda: self.cluster.is_one(voters=1), "one cluster", FORM_SECONDS)
        for agent in self.cluster.agents:
            wait_until_ready(agent)

    def status_with(self, token: str, agent: MeshAgent) -> int:
        client = agent.client
        client.token = token.strip()
        return client("GET", "/v1/jobs").status

    def check_changes(self) -> None:
        """Check on both machines that the changes are in force, and that programs still find `admin.token`."""
        self.wait_until_united()
        assert (self.first.directory / "admin.token").read_text() == self.admin_token
        for agent in self.cluster.agents:
            assert agent.jobs() == ["newer", "old"]
            assert "paused" in on(agent, "show", "old")
            assert (self.status_with(self.token, agent), self.status_with(self.admin_token, agent)) == (401, 200)
        assert "hsifdrows" in on(self.first, "run", "newer", "--wait")

    def roll_back_without_replica(self) -> None:
        """The voter accepts a write before the replica returns, so both have changes."""
        snapshot = take_snapshot(self.first)
        self.make_changes()
        self.second.kill()
        roll_back(self.first, snapshot)
        wait_until_ready(self.first)
        self.first.add("meanwhile")
        self.second.start()
        assert sorted(self.mails(2)) == sorted([VOTER_MAIL, REPLICA_MAIL])
        assert self.first.jobs() == ["meanwhile", "old"]
        wait_for((self.second.directory / "newer-data").exists, "the offer")


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with Mailbox() as box, closing(RealCluster(tmp_path / "my site", ["first", "second"])) as cluster:
        yield Site(cluster, box)


@pytest.mark.expects_rollback
def test_the_replica_takes_over_after_a_rollback_but_not_after_a_power_cut(site: Site) -> None:
    for agents in ([site.first], site.cluster.agents):
        for agent in agents:
            agent.kill()
        site.cluster.heal()
        wait_until_ready(site.first)
    snapshot = take_snapshot(site.first)
    site.make_changes()
    assert (site.box.mails, site.second.leader_name) == ([], "first")
    assert "rolled back" not in site.first.log + site.second.log

    roll_back(site.first, snapshot)
    assert site.mails(1) == [TAKEOVER_MAIL]
    site.check_changes()
    assert site.mails(1) == [TAKEOVER_MAIL]


@pytest.mark.expects_rollback
def test_the_printed_command_brings_all_newer_data_back(site: Site) -> None:
    site.roll_back_without_replica()
    assert without_time(doctor(site.first.directory)[1]["jobs", "warning"]) == EFFECTS
    status = " ".join(meshcron("status", "--data-dir", site.second.directory).stdout.split())
    assert '"meshcron recover" on second brings all of it back' in status
    assert "the cluster continues with this machine's data" in on(site.second, "recover")
    site.check_changes()
    assert site.mails(3)[2:] == [TAKEOVER_MAIL]


@pytest.mark.expects_rollback
def test_after_a_rejoin_the_commands_of_status_restore_the_newer_jobs(site: Site) -> None:
    site.roll_back_without_replica()
    assert "has no data that a rolled-back voter has lost" in on(site.first, "recover", "--rejoin", code=1)
    assert site.second.stop() == 0
    assert on(site.second, "recover", "--rejoin").startswith("start the agent")
    site.second.start()
    site.wait_until_united()
    status = " ".join(on(site.second, "status").split())
    compare, restore, delete = map(shlex.split, re.findall(r'"((?:meshcron apply|rm) [^"]+)"', status))
    assert meshcron("secret", "set", "KEY", "--data-dir", site.first.directory, stdin="again").returncode == 0
    assert "meanwhile" in on(site.second, *compare[1:])
    assert site.first.jobs() == ["meanwhile", "old"]
    on(site.second, *restore[1:])
    assert site.first.jobs() == ["meanwhile", "newer", "old"]
    on(site.second, "rename", "newer", "renamed")  # no file defines a restored job
    Path(delete[1]).unlink()
    assert "newer-jobs" not in on(site.second, "status")
    for agent in site.cluster.agents:
        status = " ".join(on(agent, "status").split())
        assert ("second has joined again" in status, "prints the command" in status) == (True, False)


def adopt_copy(agent: MeshAgent, copy: Path) -> None:
    """Start a stopped agent on `copy`, in a new directory at the old path."""
    agent.directory.rename(agent.directory.with_suffix(".replaced"))
    shutil.copytree(copy, agent.directory)
    (agent.directory / "adopt").touch()
    agent.spawn()
    wait_for(lambda: not (agent.directory / "adopt").exists(), "the adoption", FORM_SECONDS)


@pytest.mark.expects_rollback
def test_the_replica_keeps_its_newer_data_if_an_older_copy_is_adopted(site: Site) -> None:
    snapshot = take_snapshot(site.first)
    site.make_changes()
    assert site.first.stop() == 0
    adopt_copy(site.first, snapshot)
    assert site.mails(1) == [REPLICA_MAIL]
    wait_for((site.second.directory / "newer-data").exists, "the offer")
    assert "the cluster continues with this machine's data" in on(site.second, "recover")
    site.check_changes()
    assert site.mails(2) == [REPLICA_MAIL, TAKEOVER_MAIL]


def test_the_replica_follows_a_move_of_the_current_data_without_an_alarm(site: Site) -> None:
    site.make_changes()
    assert site.first.stop() == 0
    adopt_copy(site.first, site.first.directory.with_suffix(".replaced"))
    wait_for(lambda: any(site.second.directory.glob("set-aside-*")), "the replica to follow", FORM_SECONDS)
    site.check_changes()
    assert site.box.mails == []
