"""Tests that tags assigned by an admin select machines for jobs, and reach the agents."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.model import Member, Status
from meshcron.errors import InvalidRequest, NotFound
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import ask, follower, formed_cluster, led, put, run_now, runs_of, standing, voters_are

pytestmark = pytest.mark.slow


def assign(world: Cluster, host: Host, **changes: str | None) -> None:
    """Assign tags, and update the copy that the simulator uses to check where jobs run."""
    assert isinstance(ask(world, commands.AssignTags(host.name, changes)), Member)
    world.tags[host.node_id] = host.tags | {key: value for key, value in changes.items() if value is not None}


def test_a_tag_assigned_to_an_offline_worker_takes_effect_and_survives_restarts() -> None:
    """The worker's configuration has `role=old`, and the assigned tag `role=db` overrides it. The configured value
    applies again when the assigned tag is removed."""
    world = formed_cluster(301)
    world.lasts_us = 1000
    worker = world.add({"role": "old", "zone": "a"}, can_vote=False)
    worker.start()
    voters_are(world, 3)
    world.run_for(2)
    worker.crash()
    assign(world, worker, role="db")
    uid = put(world, "backup", "@manually", tags={"role": "db", "zone": "a"})
    for restarted in ([], [worker], world.hosts):
        for host in restarted:
            host.crash()
        for host in restarted or [worker]:
            host.start()
        world.tags[worker.node_id] = {"role": "db", "zone": "a"}  # a start resets the simulator's copy
        world.run_for(12)
        assert worker.agent.known.effective_tags == {"role": "db", "zone": "a"}
        run_now(world, "backup")
        world.run_for(3)
    assert [(one.agent, one.status) for one in runs_of(world, uid)] == [(worker.name, Status.SUCCESS)] * 3
    view = next(one for one in standing(follower(world)).member_views() if one.name == worker.name)
    assert (view.tags, view.assigned_tags) == ({"role": "db", "zone": "a"}, {"role": "db"})
    assert [one.tags["role"] for one in led(world).agent.state.described.values()].count("old") == 1
    assign(world, worker, role=None)
    world.run_for(1)
    assert (worker.agent.known.effective_tags, led(world).agent.state.assigned) == (worker.tags, {})


def test_a_machine_keeps_its_assigned_tags_until_it_is_removed_from_the_cluster() -> None:
    """An admin assigns a tag to a machine. The tag survives the loss of the machine's disk, and a change of its name.
    Removing the machine deletes the tag."""
    world = formed_cluster(302)
    worker = world.add(can_vote=False)
    worker.start()
    voters_are(world, 3)
    assign(world, worker, disk="big")
    worker.crash()
    worker.wipe()
    worker.start()
    assert world.run_until(lambda: led(world).agent.state.member_of(worker.node_id) is not None, 60)
    world.run_for(2)
    assert worker.agent.known.effective_tags == {"role": "web", "disk": "big"}
    worker.crash()
    worker.name = "renamed"
    worker.start()
    world.run_for(5)
    assert led(world).agent.state.assigned == {"renamed": {"disk": "big"}}
    ask(world, commands.RemoveMember(worker.name))
    assert world.run_until(lambda: led(world).agent.state.member_of(worker.node_id) is None, 20)
    assert led(world).agent.state.assigned == {}


def test_concurrent_tag_assignments_merge_and_invalid_ones_are_rejected() -> None:
    """Two requests assign different tags to one machine at the same time, and the machine gets both. Requests with
    oversized tags, or for an unknown machine, are rejected."""
    world = formed_cluster(303, 1)
    host = world.hosts[0]
    for key in "ab":
        world.ask(commands.AssignTags(host.name, {key: "1"}))
    world.run_for(1)
    large: dict[str, str | None] = dict.fromkeys("cdefghijklm", "x" * 200)
    assert isinstance(ask(world, commands.AssignTags(host.name, large)), InvalidRequest)
    assert isinstance(ask(world, commands.AssignTags("nobody", {"a": "2"})), NotFound)
    assert host.agent.state.assigned == {host.name: {"a": "1", "b": "1"}}
