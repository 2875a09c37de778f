"""Nine PCs and a server that joined last are upgraded from 0.5.0, while a room of three PCs is off."""

from __future__ import annotations

import compileall
import sqlite3
from collections.abc import Collection, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from meshcron.core.ledger.log import KEPT_BYTES
from meshcron.formats.protocol import UNASKED
from tests.integration.agent.real_agent import ROOT, wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, SHORT_TIMERS, MeshAgent, RealCluster, Watch
from tests.released.releases import R_3BABC4DC, OldAgent, Release

pytestmark = [pytest.mark.named, pytest.mark.parametrize("release", [R_3BABC4DC], indirect=True, ids=str)]

PCS = [f"pc{number}" for number in range(1, 10)]

TIMING = ("--timing", "slow")
"""Ten agents share the processors of one machine."""

SCRIPT_BYTES = 60_000
"""The size of a command that is just within the limit of a job."""


@pytest.fixture
def lab(tmp_path: Path, old_build: dict[str, str]) -> Iterator[RealCluster]:
    """Ten agents of the release, of which five PCs vote and three are learners. `pc9` and the server have no log."""
    assert compileall.compile_dir(old_build["PYTHONPATH"], quiet=1)  # once, instead of at each of the 13 starts
    build = old_build | {"PYTHONPATH": f"{old_build['PYTHONPATH']}:{ROOT}"}  # the release, with the timers of the tests
    with closing(RealCluster(tmp_path / "lab", [*PCS, "server"])) as real:
        real.agents = [
            OldAgent(one.directory, real.key_file, build, *TIMING, *["--sometimes-offline"] * (one.name in PCS))
            for one in real.agents
        ]
        join(real, ["pc1"])
        compact_log(real["pc1"])
        for names in (PCS[1:-1], PCS[-1:], ["server"]):
            join(real, names)
        real.heal(5, FORM_SECONDS)
        yield real


def join(lab: RealCluster, names: Collection[str]) -> None:
    for name in names:
        lab[name].module = SHORT_TIMERS
        lab[name].spawn()
    wait_for(lambda: all(lab[name].leader_name in PCS for name in names), f"the join of {names}", 3 * FORM_SECONDS)
    wait_for(lambda: {*names} <= statuses(lab["pc1"]).keys(), f"the members {names}", FORM_SECONDS)


def statuses(agent: MeshAgent) -> dict[str, str]:
    return {one["Name"]: one["statusText"] for one in agent.members}


def voters(agent: MeshAgent) -> list[str]:
    return [one["Name"] for one in agent.members if one["voter"]]


def wait_until_offline(lab: RealCluster, names: Collection[str]) -> None:
    """Wait until each other agent lists exactly these members as failed, and the others as alive."""
    expected = {name: "failed" if name in names else "alive" for name in lab.names}
    others = [agent for agent in lab.agents if agent.name not in names]
    wait_for(lambda: all(statuses(one) == expected for one in others), f"only {names} offline", FORM_SECONDS)


def first_entry(agent: MeshAgent) -> int | None:
    """The lowest index in the log on an agent's disk, or None if the log is empty."""
    with closing(sqlite3.connect(f"file:{agent.directory}/database?mode=ro", uri=True)) as database:
        index: int | None = database.execute("SELECT min(idx) FROM log").fetchone()[0]
        return index


def compact_log(leader: MeshAgent) -> None:
    """Edit a large job until the start of the log is dropped, so that each new replica needs a snapshot."""
    for edit in range(2 * KEPT_BYTES // SCRIPT_BYTES + 1):
        leader.add("large", f"true {edit} ".ljust(SCRIPT_BYTES, "x"))
    wait_for(lambda: first_entry(leader) > 1, "a compacted log")


def upgrade(lab: RealCluster, watch: Watch, *names: str) -> None:
    """Stop the old agents gracefully, and start the current build with the same data and settings."""
    for old in [lab[name] for name in names]:
        new = MeshAgent(old.directory, lab.key_file, *old.flags)
        new.module = "tests.soon_raised"
        watch.away(old)
        assert old.stop() == 0
        lab.agents[lab.agents.index(old)] = new
    power_on(lab, watch, names)


def power_on(lab: RealCluster, watch: Watch, names: Collection[str]) -> None:
    """Start agents, and wait until the leader has heard them."""
    for name in names:
        lab[name].spawn()
    for agent in (lab[name] for name in names):
        wait_for((agent.directory / "agent.json").exists, f"the start of {agent.name}", FORM_SECONDS)
        wait_for(lambda agent=agent: agent.client("GET", "/ready").status == 200, agent.name, FORM_SECONDS)
    wait_for(lambda: {statuses(lab.leader)[name] for name in names} == {"alive"}, f"{names} online", FORM_SECONDS)
    watch.wait_for_more(1)
    for name in names:
        watch.back(lab[name])


def test_ten_machines_are_upgraded_while_a_room_is_off_and_no_tick_runs_twice(
    lab: RealCluster, release: Release
) -> None:
    """The room has two of the five voters, and loses power halfway through the upgrade. The server gets a snapshot and
    the only vote, and carries on without any PC. The room returns with the release, and holds the protocol back until
    it is upgraded too."""
    watch = Watch(lab, "room", everywhere_seconds=10)
    watch.begin()
    for job in ("single", "everywhere"):  # by default, ticks are merged while a restart leaves no majority
        lab.leader.call("PATCH", f"/v1/jobs/{job}-room", {"catch_up": "all"})
    leader = lab.leader
    jobs, followers = leader.call("GET", "/v1/export"), [name for name in voters(leader) if name != leader.name]
    assert (leader.mesh["protocol"], first_entry(lab["server"])) == (release.protocol, None)
    assert min(first_entry(lab[name]) for name in voters(leader)) > 1, "the server would need no snapshot"
    room = [*followers[:2], PCS[-1]]
    others = [name for name in PCS if name not in room]

    upgrade(lab, watch, "server", *(name for name in others if name not in voters(leader)))
    for name in room:
        watch.kill(lab[name])
    watch.wait_for_more(4)
    assert first_entry(lab["server"]) is None
    for name in (*followers[2:], leader.name):
        upgrade(lab, watch, name)

    server = lab["server"]
    wait_for(lambda: all(voters(lab[name]) == ["server"] for name in others), "the vote on the server", FORM_SECONDS)
    wait_until_offline(lab, room)

    for name in others:
        watch.kill(lab[name])
    wait_until_offline(lab, PCS)
    assert (server.leader_name, voters(server), server.call("GET", "/v1/export")) == ("server", ["server"], jobs)
    server.call("POST", "/v1/jobs/large/run-on?wait=20", {"agents": ["server"]})
    assert [(one["node_name"], one["status"]) for one in server.executions("large")] == [("server", "success")]
    watch.wait_for_more(4)
    power_on(lab, watch, others)
    wait_until_offline(lab, room)

    power_on(lab, watch, room)
    watch.wait_for_more(6)
    wait_until_offline(lab, ())
    for names in (room[:-1], room[-1:]):
        assert server.mesh["protocol"] == release.protocol
        upgrade(lab, watch, *names)
    wait_for(lambda: all(one.mesh["protocol"] == UNASKED for one in lab.agents), "the raised protocol", FORM_SECONDS)

    lab.heal(voters=1)
    watch.end()
    assert (voters(server), list(lab.directory.glob("*/set-aside*"))) == (["server"], [])
