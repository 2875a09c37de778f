"""A home cluster that runs an earlier release is upgraded machine by machine, while two jobs run every second."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from meshcron.formats.protocol import UNASKED
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, MeshAgent, RealCluster, Watch
from tests.released.releases import R_AF03D821, OldAgent, Release, releases_since

pytestmark = [pytest.mark.named, pytest.mark.parametrize("release", releases_since(R_AF03D821), indirect=True, ids=str)]

SLEEPERS = ("nas", "laptop")


@pytest.fixture
def home(tmp_path: Path, release: Release, old_build: dict[str, str]) -> Iterator[RealCluster]:
    """Three agents of the release. The NAS founds the cluster, although it has `sometimes_offline`, like the laptop.

    In af03d821 all three vote. In later releases only one does: first the NAS, then the server.
    """
    with closing(RealCluster(tmp_path / "home", ["server", *SLEEPERS])) as real:
        real.agents = [
            OldAgent(one.directory, real.key_file, old_build, *["--sometimes-offline"] * (one.name in SLEEPERS))
            for one in real.agents
        ]
        real["nas"].start()
        wait_for(lambda: real["nas"].leader_name, "a cluster", FORM_SECONDS)
        real.heal(3 if release == R_AF03D821 else 1, FORM_SECONDS)
        real.leader.add("private", umask="027")  # raises the protocol to that of the release
        yield real


def upgrade(home: RealCluster, watch: Watch, name: str) -> None:
    """Stop the old agent gracefully, and start the current build with the same data and settings."""
    old = home[name]
    new = MeshAgent(old.directory, home.key_file, *old.flags)
    new.module = "tests.soon_raised"
    watch.away(old)
    assert old.stop() == 0
    home.agents[home.agents.index(old)] = new
    new.start()
    wait_for(lambda: home.is_one(3) or home.is_one(1), f"the return of {name}", FORM_SECONDS)
    watch.back(new)
    watch.wait_for_more(5)


def voters(agent: MeshAgent) -> list[str]:
    return [one["Name"] for one in agent.members if one["voter"]]


@pytest.mark.parametrize("order", [("server", "laptop", "nas"), ("nas", "laptop", "server")], ids="-".join)
def test_48_a_rolling_upgrade_of_a_home_cluster_loses_no_run(
    home: RealCluster, release: Release, order: tuple[str, ...]
) -> None:
    """A server and two machines that may sleep are upgraded one by one. Jobs keep running, except on the machine that
    is restarting. Afterwards the server is the only voter, and runs jobs while the other two are off."""
    watch, server = Watch(home, "upgrade"), "server"
    watch.begin()
    for job in ("single", "everywhere"):  # by default, ticks are merged if the only voter needs over 10 s to restart
        home.leader.call("PATCH", f"/v1/jobs/{job}-upgrade", {"catch_up": "all"})
    watch.wait_for_more(2)
    assert home.leader.mesh["protocol"] == release.protocol
    for name in order:
        upgrade(home, watch, name)
    wait_for(lambda: all(voters(one) == [server] for one in home.agents), "the votes on the server", FORM_SECONDS)
    wait_for(lambda: all(one.mesh["protocol"] == UNASKED for one in home.agents), "the raised protocol", FORM_SECONDS)

    home.heal(voters=1)
    for name in SLEEPERS:
        watch.away(home[name])
        assert home[name].stop() == 0
    home[server].add("alone")
    watch.wait_for_more(10)

    excused = watch.end().excused
    assert [line for line in excused if not (line.startswith("everywhere") and "recorded as skipped" in line)] == []
    assert list(home.directory.glob("*/set-aside*")) == []
