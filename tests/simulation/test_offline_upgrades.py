"""Upgrades while a worker is offline: it holds the protocol back, and errors and warnings name it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core.agent import Agent
from meshcron.core.members.descriptions import KEY
from meshcron.domain.commands import JobResponse, PutJob, PutResource, RemoveMember
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job, Resource
from meshcron.domain.rotation import Rotation
from meshcron.errors import Conflict
from meshcron.formats.protocol import PROTOCOL
from tests.simulation.builds import Newer, install
from tests.simulation.cluster import SHORT, Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import ask, led, put, standing, voters_are

TRIAL_SECONDS = 30

NEEDS_NEWER = PutJob(Job(name="backup", schedule="@daily", command="true", owner="web"))


def upgraded_without_worker(voters: int = 1, *, on_etcd: bool = False) -> tuple[Cluster, Host]:
    """Return a cluster whose voters were upgraded to the next build while its worker was off, and that worker."""
    world = Cluster(15, replace(SHORT, agreed_us=TRIAL_SECONDS * SECOND_US), on_etcd=on_etcd)
    servers, worker = [world.add({}) for _ in range(voters)], world.add({}, can_vote=False)
    for host in world.hosts:
        host.start()
    voters_are(world, voters)
    world.run_for(2)
    put(world, "daily", schedule="@daily")
    worker.crash()
    for host in servers:
        install(host, Newer)
        world.run_for(5)
    led(world, 20)
    return world, worker


def warnings(host: Host) -> list[str]:
    return [text.partition(". Try: ")[0] for text in standing(host).agent_view().warnings]


def refusal(world: Cluster) -> str:
    response = ask(world, NEEDS_NEWER)
    assert isinstance(response, Conflict)
    return response.why


@pytest.mark.parametrize("on_etcd", [False, True])
def test_each_new_leader_waits_for_an_offline_worker_which_can_then_return(on_etcd: bool) -> None:
    world, worker = upgraded_without_worker(voters=3, on_etcd=on_etcd)
    first = led(world)
    first.crash()
    world.run_for(TRIAL_SECONDS + 15)
    assert refusal(world) == f"this needs a newer version of meshcron on {worker.name} (offline)"
    assert warnings(led(world)) == [
        f"new features are unavailable until meshcron is upgraded on {worker.name} (offline)"
    ]
    worker.start()
    world.run_for(5)
    assert refusal(world) == f"this needs a newer version of meshcron on {worker.name}"
    assert worker.agent.protocol == PROTOCOL


def test_a_worker_whose_version_was_not_stored_holds_the_protocol_back_until_it_reports() -> None:
    """A leader on etcd may have an empty disk."""
    world, worker = upgraded_without_worker()
    server = led(world)
    server.crash()
    del server.disk.tables["meta"][KEY + worker.node_id]
    server.start()
    world.run_for(15)
    unknown = f"{worker.name} (offline, version unknown)"
    assert refusal(world) == f"this needs a newer version of meshcron on {unknown}"
    assert warnings(server) == [f"new features are unavailable until meshcron is upgraded on {unknown}"]
    worker.build = Newer
    worker.start()
    world.run_for(5)
    assert isinstance(ask(world, NEEDS_NEWER), JobResponse)


def test_a_request_succeeds_as_soon_as_the_removal_of_the_offline_worker_has_begun() -> None:
    world, worker = upgraded_without_worker()
    ask(world, RemoveMember(worker.name))
    assert led(world).agent.state.member_of(worker.node_id) is not None
    assert isinstance(ask(world, NEEDS_NEWER), JobResponse)


def test_an_offline_worker_does_not_block_a_key_rotation() -> None:
    world, _ = upgraded_without_worker()
    assert isinstance(ask(world, PutResource(Rotation().as_resource())), Resource)
    assert led(world).agent.protocol == PROTOCOL


def test_a_worker_that_has_gone_back_to_the_old_build_is_reported_if_it_is_refused() -> None:
    """The report survives the server's restart, and ends with the worker's upgrade."""
    world, worker = upgraded_without_worker()
    server = led(world)
    worker.build = Newer
    worker.start()
    world.run_for(5)
    worker.crash()
    assert isinstance(ask(world, NEEDS_NEWER), JobResponse)
    world.halts = {}
    worker.build = Agent
    worker.start()
    world.run_for(5)
    worker.crash()
    install(server, Newer)
    world.run_for(15)
    assert warnings(server) == [f"the cluster has refused {worker.name}, because its version of meshcron is too old"]
    worker.build = Newer
    worker.start()
    world.run_for(5)
    assert server.agent.is_heard(worker.node_id, server.now())
    assert warnings(server) == []


def test_a_worker_that_disappears_soon_after_its_upgrade_is_named_until_its_trial_is_complete() -> None:
    world, worker = upgraded_without_worker()
    worker.build = Newer
    worker.start()
    world.run_for(5)
    assert warnings(led(world)) == []
    worker.crash()
    world.run_for(2 * TRIAL_SECONDS)
    expected = f"the upgrade is incomplete until the new version has run for ten minutes on {worker.name}"
    assert (warnings(led(world)), led(world).agent.protocol) == ([expected], PROTOCOL)
    worker.start()
    world.run_for(TRIAL_SECONDS + 5)
    assert (warnings(led(world)), led(world).agent.protocol) == ([], PROTOCOL + 1)
