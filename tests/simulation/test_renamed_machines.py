"""A machine restarts under another name, and keeps its jobs and its pause."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import HOUR_US, SECOND_US
from meshcron.domain.model import HOST_TAG
from tests.simulation.host import Host
from tests.simulation.scenes import at_end, led, put, standing
from tests.simulation.standalone_scenes import Site, every, is_gapless


def boot_as(site: Site, names: dict[Host, str], seconds_off: float = 1) -> None:
    for host, name in names.items():
        host.crash()
        host.name, host.facts, host.boot_start = name, {HOST_TAG: name}, host.starts_taken + 1
    site.run(seconds_off)
    for host in names:
        host.start()
    site.run(15)


def named_site(workers: int) -> Site:
    site = Site(workers=workers)
    boot_as(site, {host: host.name for host in site.world.hosts})
    return site


def pause(site: Site, name: str, until_wall_us: int = 0) -> None:
    site.do(commands.SetPaused(True, tag=f"{HOST_TAG}={name}", until_wall_us=until_wall_us))


def pauses(site: Site) -> dict[str, int]:
    return {tag: part.until_wall_us for tag, part in led(site.world).agent.state.paused_parts.items()}


@pytest.mark.parametrize("workers", [0, 1])
def test_a_renamed_machine_runs_each_tick_of_its_jobs_and_its_reboot_job(workers):
    site = named_site(workers)
    host, old = site.worker, site.worker.name
    pinned = {"tags": {HOST_TAG: old}, "catch_up": "all"}
    uids = [
        put(site.world, "pinned", every(4), **pinned),
        put(site.world, "counted", every(4), **pinned | {"tags": {HOST_TAG: f"{old}:1"}}),
        put(site.world, "needy", every(4), needs=(old,), **pinned),
        site.add("standalone", every(4), **pinned),
    ]
    boot = put(site.world, "boot", "@reboot", **pinned)
    site.run(6)
    for name in ("nas", old):
        boot_as(site, {host: name}, seconds_off=9)
        for uid in uids:
            ticks = sorted(site.ticks(uid))
            assert is_gapless(ticks, 4), (site.job(uid).job.name, site.skips(uid))
            assert ticks[-1] >= site.now - 5
        assert [(site.job(uid).job.tags[HOST_TAG], site.job(uid).job.needs) for uid in uids] == [
            (name, ()),
            (f"{name}:1", ()),
            (name, (name,)),
            (name, ()),
        ]
        assert site.holders(uids[-1]) == [(name, "active")]
    assert [start.machine for start in site.starts if start.uid == boot] == ["nas", old]
    at_end(site.world)


@pytest.mark.parametrize("workers", [0, 1])
def test_a_paused_machine_starts_nothing_under_its_new_name(workers):
    site = named_site(workers)
    pause(site, site.worker.name)
    put(site.world, "tagged", tags={"at": str(workers)})
    site.add("standalone", tags={"at": str(workers)})
    boot_as(site, {site.worker: "nas"})
    assert (pauses(site), site.starts) == ({f"{HOST_TAG}=nas": 0}, [])
    at_end(site.world)


@pytest.mark.parametrize(("old_hours", "new_hours"), [(1, 2), (2, 1)])
def test_the_later_end_applies_if_both_names_are_paused(old_hours, new_hours):
    site = named_site(0)
    put(site.world, "job", "@manually")
    now_us = int(site.now) * SECOND_US
    pause(site, site.worker.name, now_us + old_hours * HOUR_US)
    pause(site, "nas", now_us + new_hours * HOUR_US)
    boot_as(site, {site.worker: "nas"})
    assert pauses(site) == {f"{HOST_TAG}=nas": now_us + 2 * HOUR_US}


def test_machines_that_swap_their_names_keep_their_names_in_the_cluster_and_their_jobs():
    site = named_site(2)
    first, second = site.workers
    names = {host: host.name for host in site.workers}
    uid = put(site.world, "pinned", tags={HOST_TAG: first.name})
    boot_as(site, {first: second.name, second: first.name})
    assert site.ticks(uid, first)
    assert not site.ticks(uid, second)
    views = {view.node_id: view.facts[HOST_TAG] for view in standing(site.voter).member_views()}
    assert {host: views[host.node_id] for host in site.workers} == names


def test_a_machine_that_is_recovered_under_a_new_name_keeps_its_jobs():
    site = named_site(0)
    uid = put(site.world, "pinned", tags={HOST_TAG: site.voter.name})
    site.voter.recovers = True
    boot_as(site, {site.voter: "nas"})
    assert site.job(uid).job.tags == {HOST_TAG: "nas"}
    assert site.ticks(uid, site.voter)


def test_a_new_machine_with_the_former_name_of_another_gets_none_of_its_jobs():
    site = named_site(0)
    old = site.voter.name
    uid = put(site.world, "pinned", tags={HOST_TAG: old})
    boot_as(site, {site.voter: "nas"})
    newcomer = site.world.add(can_vote=False)
    newcomer.name, newcomer.facts = old, {HOST_TAG: old}
    site.starts.clear()
    newcomer.start()
    site.run(15)
    assert len(led(site.world).agent.state.members) == 2
    assert {start.machine for start in site.starts if start.uid == uid} == {"nas"}
