"""Older data is put back on a machine that cannot reach its cluster, and the two meet later."""

from __future__ import annotations

import re
import shutil
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from tests.integration.agent.commands import cli, restore
from tests.integration.agent.real_agent import meshcron, wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, MeshAgent, RealCluster
from tests.integration.mesh.removals import run
from tests.integration.mesh.test_adoption import only_through, start_first, wait_until_ready
from tests.integration.notify.loopback import Mailbox
from tests.ports import HERE
from tests.unit.api.api_client import Client

pytestmark = pytest.mark.slow

MAIL = """\
The meshcron cluster of first needs attention.

  older data of this cluster was restored or recovered elsewhere, found at 127.0.0.1 on TIME UTC. This cluster keeps \
its newer data, and stops the other agents while it has a leader. Jobs may have run twice.
  Try: "meshcron status" on that machine, which says how to go on

Read more: meshcron status, on the machine concerned
"""

OLDER, NEWER = ([], False, 200), (["password"], True, 401)
"""The results of `Site.changes_on`."""


class Site:
    """A voter and a replica. A backup and a copy of the voter lack a secret, a pause and the revocation of a token."""

    def __init__(self, cluster, box):
        self.cluster, self.box = cluster, box
        self.others = []
        self.first = first = start_first(cluster)
        self.here = "--data-dir", first.directory
        self.backup, self.image = cluster.directory / "backup", cluster.directory / "image"
        cli("notify", "add", "me", "me@example.org", "--server", f"smtp://{HERE}:{box.port}", *self.here)
        token = first.call("POST", "/v1/tokens", {"name": "leaked", "role": "viewer"})
        self._token = token["token"]
        cli("backup", self.backup, *self.here)
        first.stop()  # it returns on other ports, which neither the backup nor the copy knows
        shutil.copytree(first.directory, self.image)
        cluster.heal(voters=1, seconds=FORM_SECONDS)
        first.call("PUT", "/v1/secrets/password", {"value": "newer"})
        cli("disable", "old", *self.here)
        cli("token", "rm", "leaked", *self.here)

    def changes_on(self, agent):
        """The secrets, whether the job is disabled, and the response to the token."""
        secrets = [secret["name"] for secret in agent.call("GET", "/v1/secrets")]
        response = Client(urlsplit(agent.url).port, self._token)("GET", "/v1/jobs")
        return secrets, agent.call("GET", "/v1/jobs/old")["disabled"], response.status

    def put_back(self, how):
        """Start an agent with the older data, which neither looks for others nor is announced."""
        agent = MeshAgent(self.cluster.directory / how, self.cluster.key_file)
        key = "--key-file", self.cluster.key_file
        if how == "restore":
            restore(self.backup, agent.directory, *key, "--yes")
        else:
            shutil.copytree(self.image, agent.directory)
        if how == "adoption":
            (agent.directory / "adopt").touch()
        elif how != "restore":
            cli("recover", "--data-dir", agent.directory, "--no-mdns", *key, *["--salvage"] * (how == "salvage"))
        self.others.append(agent)
        agent.start("--no-mdns")
        wait_until_ready(agent)
        assert self.changes_on(agent) == OLDER
        return agent

    def start_beside(self, restored):
        """Start the old machines, with the address of the agent that has the older data."""
        address = f"{HERE}:{restored.record['gate_port']}"
        for agent in self.cluster.agents:
            agent.spawn("--join", address)
        for agent in self.cluster.agents:
            agent.wait()

    def quarantined(self):
        return [path.parent.name for path in self.cluster.directory.glob("*/set-aside-*")]

    def setup_mails(self):
        return [mail.get_content() for mail in self.box.mails if "needs attention" in mail["Subject"]]


@pytest.fixture
def site(tmp_path):
    with Mailbox() as box, closing(RealCluster(tmp_path, ["first", "second"])) as cluster:
        site = Site(cluster, box)
        yield site
        for agent in site.others:
            if agent.running:
                agent.kill()


def assert_stops(agent):
    assert agent.process.wait(FORM_SECONDS) == 1
    assert "has newer data than was restored or recovered. The data here is kept" in agent.log


def test_a_cluster_that_has_restarted_refuses_a_restore_and_notifies_until_the_user_insists(site):
    cluster, restored = site.cluster, site.put_back("restore")
    for agent in cluster.agents:
        assert agent.stop() == 0
    site.start_beside(restored)
    assert_stops(restored)
    [mail] = wait_for(site.setup_mails, "the mail", FORM_SECONDS)
    assert re.sub(r"\d{4}-\d\d-\d\d \d\d:\d\d(:\d\d)?", "TIME", mail) == MAIL
    assert "keeps its newer data" in " ".join(cli("status", *site.here).split())
    assert ([site.changes_on(agent) for agent in cluster.agents], site.quarantined()) == ([NEWER] * 2, [])

    status = meshcron("status", "--data-dir", restored.directory)
    assert 'stop its agents, run "meshcron recover" here' in " ".join(status.stderr.split())
    recover = "recover", "--data-dir", restored.directory, "--key-file", cluster.key_file
    assert "stop those agents first" in cli(*recover, *only_through(site.first), code=1)
    for agent in cluster.agents:
        assert agent.stop() == 0
    cli(*recover, "--no-mdns")
    cluster.agents.insert(0, restored)
    cluster.heal(voters=3, seconds=FORM_SECONDS)
    assert (site.changes_on(restored), sorted(site.quarantined())) == (OLDER, ["first", "second"])


@pytest.mark.named
def test_a_cluster_refuses_a_recovered_copy_an_adoption_a_salvage_and_the_recovery_of_its_replica(site):
    for how in ("recover", "adoption", "salvage"):
        agent = site.put_back(how)
        agent.stop()
        agent.spawn(*only_through(site.first))
        assert_stops(agent)
    second = site.cluster["second"]
    second.stop()
    (second.directory / "others").unlink()
    run(second, "recover", "--key-file", site.cluster.key_file, "--no-mdns")
    second.spawn()
    assert_stops(second)
    assert (site.changes_on(site.first), site.quarantined()) == (NEWER, [])
    assert cli("status", *site.here).count("warning: older data") == 4


def test_a_power_cut_and_a_restore_after_the_loss_of_the_cluster_raise_no_alarm(site):
    cluster = site.cluster
    cluster.close()
    cluster.heal()
    assert site.changes_on(site.first) == NEWER
    cluster.close()
    restored = site.put_back("restore")
    site.start_beside(restored)
    cluster.agents.append(restored)
    cluster.heal(voters=3, seconds=FORM_SECONDS)
    assert (site.changes_on(restored), sorted(site.quarantined())) == (OLDER, ["first", "second"])
    assert [agent.name for agent in cluster.agents if "recovery_refused" in agent.log] == []
    assert "elsewhere" not in cli("status", "--data-dir", restored.directory)
    assert site.setup_mails() == []
