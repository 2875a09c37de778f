"""Older data never replaces a cluster that had a leader when it was restored or recovered."""

from __future__ import annotations

from collections import Counter

import pytest

from meshcron.core import effects
from meshcron.core.events import DataChosen
from meshcron.core.joining.rivals import UNCLEAR_US
from meshcron.core.members import continuity
from meshcron.domain.constants import SECOND_US
from meshcron.formats.messages import RETIRED
from meshcron.formats.rows import MetaRow
from tests.simulation.restore_scenes import Site
from tests.simulation.restore_seeds import KINDS, run_restore_seed
from tests.simulation.scenes import changed, follower, led, recover

HOUR_S = 3600


def assert_refused(site, new):
    site.world.heal()
    assert site.world.run_until(lambda: not new.is_up, 40), site.world.describe()
    site.world.run_for(2)
    site.assert_kept(new)
    assert (site.world.halts, site.world.alarms["outlived"]) == ({new.name: RETIRED}, 0)


def assert_followed(site, new):
    site.world.heal()
    assert site.world.run_until(lambda: site.have_followed(new), 40), site.world.describe()
    site.assert_no_alarm()


def restart(site, how, seconds=20):
    for host in site.old:
        getattr(host, how)()
    site.world.run_for(seconds)
    for host in site.old:
        host.start()
    site.world.run_for(5)


@pytest.mark.parametrize("on_etcd", [False, True])
def test_random_restores_lose_no_acknowledged_write(on_etcd):
    outcomes = Counter[str]()
    for seed in range(8):
        run_restore_seed(seed, outcomes, on_etcd=on_etcd)
    assert outcomes.keys() == set(KINDS.values())


def test_a_seed_in_which_the_lost_voters_would_return_within_a_failover():
    run_restore_seed(4100190, Counter())


def stop_voters(site):
    """Stop the voters, and return the disk of their leader."""
    leader = led(site.world)
    for host in [host for host in site.old if host.node_id in leader.agent.ledger.voters]:
        host.stop()
    site.world.run_for(1)
    return leader.disk


@pytest.mark.parametrize("choice", ["recover", "rejoin"])
@pytest.mark.parametrize("is_online", [True, False])
def test_a_replica_keeps_its_data_until_a_user_chooses_if_an_older_copy_is_adopted(is_online, choice):
    site = Site(1, 2, workers=1)
    world, voter, replica = site.world, led(site.world), follower(site.world)
    stop_voters(site)
    world.voter_rolled_back = True
    if not is_online:
        replica.crash()
    new = site.restore(adopted=site.backup)
    world.hosts.remove(voter)
    world.heal()
    world.run_for(20)
    if is_online:
        replica.crash()
    replica.start()
    world.run_for(20)
    assert (replica.agent.keeps_newer_data, replica.agent.state.uids.keys()) == (True, site.acknowledged)
    replica.give(DataChosen(choice))
    world.run_for(10)
    winner = replica if choice == "recover" else new
    assert_followed(site, winner)
    assert led(world).agent.state.uids.keys() == (site.acknowledged if choice == "recover" else site.backed_up)


@pytest.mark.parametrize("replicas", [1, 3])
def test_voters_that_were_off_refuse_the_adoption_of_an_older_copy(replicas):
    site = Site(2, replicas)
    stop_voters(site)
    new = site.restore(adopted=site.backup)
    site.world.run_for(20)
    for host in site.old:
        host.start()
    assert_refused(site, new)


def test_all_machines_follow_the_adoption_of_the_current_data():
    site = Site(3, 2, workers=1)
    voter = led(site.world)
    disk = stop_voters(site)
    new = site.restore(adopted=disk)
    site.world.hosts.remove(voter)
    assert_followed(site, new)
    assert site.world.alarms["rolled_back"] == 0


def test_the_seeds_notice_an_agent_that_follows_every_restore():
    always_off = changed("meshcron.core.members.continuity.ContinuityRecord.had_leader", lambda *_: False)
    with always_off, pytest.raises(AssertionError, match="50: "):
        run_restore_seed(3, Counter())


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize("ahead_seconds", [0, -48 * HOUR_S, 48 * HOUR_S])
def test_a_live_cluster_refuses_a_restore_whatever_its_clock_says(replicas, ahead_seconds):
    site = Site(1, replicas, workers=1)
    new = site.restore(clock_ahead_seconds=ahead_seconds)
    site.world.run_for(5)
    assert_refused(site, new)


def test_a_restore_is_refused_after_its_clock_was_corrected():
    site = Site(2, 1)
    new = site.restore(clock_ahead_seconds=HOUR_S)
    site.world.run_for(5)
    new.turn_clock(-HOUR_S * SECOND_US)
    site.world.run_for(15)
    restart(site, "stop")
    assert_refused(site, new)


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize("how", ["stop", "crash"])
def test_an_idle_cluster_refuses_a_restore_after_all_its_machines_have_restarted(replicas, how):
    with changed("meshcron.core.members.continuity.IDLE_SAVE_US", 20 * SECOND_US):
        site = Site(3, replicas)
        new = site.restore()
        site.world.run_for(22 if how == "crash" else 2)
        restart(site, how)
        assert_refused(site, new)


def test_a_member_that_was_off_during_the_restore_learns_from_the_others_that_the_cluster_ran():
    site = Site(4, 3)
    absent = follower(site.world)
    absent.crash()
    site.world.run_for(5)
    new = site.restore()
    site.world.run_for(5)
    absent.start()
    site.world.run_for(5)
    site.world.heal()
    site.world.split_around([absent], [new], [host for host in site.old if host is not absent])
    assert site.world.run_until(lambda: not new.is_up, 40)
    assert_refused(site, new)


def test_the_only_voter_refuses_the_recovery_of_its_replica():
    site = Site(5, 2)
    replica = follower(site.world)
    site.world.split([replica])
    site.write()
    site.world.run_for(3)
    recover(replica)
    assert_refused(site, replica)


def test_survivors_without_a_leader_follow_whatever_the_clock_of_the_restore_says():
    site = Site(6, 3, workers=1)
    for host in site.old[:2]:
        host.crash()
    site.world.run_for(5)
    new = site.restore(clock_ahead_seconds=-HOUR_S)
    del site.world.hosts[:2]
    assert_followed(site, new)


def test_a_machine_that_boots_with_an_old_time_follows_once_its_clock_is_set():
    site = Site(7, 1)
    [old], world = site.old, site.world
    world.run_for(90)
    old.stop()
    world.run_for(60)
    new = site.restore()
    world.run_for(55)
    old.turn_clock(-112 * SECOND_US)
    world.heal()
    old.start()
    world.run_for(20)
    assert (old.agent.generation, new.is_up) == (0, True)
    old.turn_clock(112 * SECOND_US)
    assert_followed(site, new)


def test_both_sides_keep_running_and_warn_if_their_clocks_leave_it_unclear():
    site = Site(8, 1)
    [old], world = site.old, site.world
    new = site.restore(clock_ahead_seconds=HOUR_S)
    world.run_for(5)
    restart(site, "stop")
    world.heal()
    world.run_for(UNCLEAR_US / SECOND_US + 20)
    assert [rival.is_unclear for rival in old.agent.rival_warnings(old.now())] == [True]
    assert (old.agent.generation, new.is_up) == (0, True)
    new.turn_clock(-HOUR_S * SECOND_US)
    assert_refused(site, new)


def test_a_voter_that_resumes_from_a_snapshot_with_its_memory_follows_its_recovered_replica():
    site = Site(9, 2)
    world, voter, replica = site.world, led(site.world), follower(site.world)
    world.run_for(30)
    world.split([voter])
    voter.pause(20 * SECOND_US)
    world.run_for(5)
    recover(replica)
    world.run_for(14)
    voter.boot_shift_us -= 20 * SECOND_US  # its clocks have stood still
    voter.turn_clock(-20 * SECOND_US)
    world.run_for(1.5)
    assert_followed(site, replica)


def test_the_only_voter_does_not_follow_a_recovered_replica_that_has_rebooted_with_a_fast_clock():
    site = Site(11, 2)
    world, voter, replica = site.world, led(site.world), follower(site.world)
    world.split([replica])
    world.run_for(3)
    recover(replica)
    world.run_for(3)
    replica.stop()
    world.run_for(3)
    replica.turn_clock(HOUR_S * SECOND_US)
    replica.start()
    world.heal()
    world.run_for(UNCLEAR_US / SECOND_US + 20)
    assert [rival.is_unclear for rival in voter.agent.rival_warnings(voter.now())] == [True]
    assert (voter.agent.generation, replica.is_up) == (0, True)


def test_an_idle_replica_stores_its_record_at_the_long_interval_and_a_worker_never():
    with changed("meshcron.core.members.continuity.IDLE_SAVE_US", 30 * SECOND_US):
        site = Site(10, 3, workers=1)
        writers = []

        def tap(host, effect):
            rows = effect.rows if isinstance(effect, effects.Persist) else ()
            writers.extend(host.name for row in rows if isinstance(row, MetaRow) and row.key == continuity.KEY)

        site.world.tap = tap
        site.world.run_for(30)
    assert sorted(writers) == [host.name for host in site.old[:3]]
