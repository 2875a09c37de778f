"""Tests the ways in which a run could be lost or duplicated on etcd, and the rule that prevents each.

test_etcd_members.py has the scenarios about membership, and test_etcd_mutations.py removes the rules.
"""

from __future__ import annotations

from collections import Counter

import pytest

from meshcron.core import effects, events
from meshcron.core.agent import Agent
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job, Status
from meshcron.errors import OutcomeUnknown
from meshcron.formats import ledger_messages
from meshcron.formats.etcd_values import RESTORED, Head
from tests.simulation.cluster import Cluster
from tests.simulation.etcd import Conditions, Keys
from tests.simulation.etcd_client import RECORDS_KEPT
from tests.simulation.etcd_faults import CLOSED_S, etcd_of, run_recover, stop_replicas
from tests.simulation.etcd_scenes import members_become, on_etcd, wipe
from tests.simulation.host import Host
from tests.simulation.invariants import check_once_a_tick
from tests.simulation.log_checks import applied_on
from tests.simulation.scenes import at_end, changed, follower, led, put, runs_of, voters_are
from tests.unit.core.recoveries import news_of_recovery

pytestmark = pytest.mark.slow

HOUR_US = 3_600 * SECOND_US


def ticking(seed: int, hosts: int = 3, **job: object) -> tuple[Cluster, int]:
    """A cluster on etcd with a short job that runs on every machine each second. Also returns the job's uid."""
    world = on_etcd(seed, hosts, has_mdns=True)
    world.lasts_us = 1_000
    uid = put(world, "tick", **job)
    world.run_for(3)
    return world, uid


def head_of(world: Cluster) -> Head:
    head = etcd_of(world).head
    assert head is not None
    return head


def request_job(world: Cluster, name: str) -> str:
    """Ask the leader to create a job, without waiting. Returns the id of the call."""
    return world.ask(commands.PutJob(Job(name=name, schedule="@every 1h", command="true")))


def is_created(world: Cluster, call: str) -> bool:
    return isinstance(world.answers.get(call), commands.JobResponse)


def job_names(agent: Agent) -> set[str]:
    return {one.job.name for one in agent.state.jobs.values()}


def hold_writes_of(world: Cluster, host: Host) -> None:
    etcd_of(world).hold = lambda sender, effect: sender is host and isinstance(effect, effects.WriteEtcd)


def repeated_ticks(world: Cluster) -> list[int]:
    """The ticks that started more than once on one machine, under any node id."""
    started = Counter(
        (world.latest_records[one].agent, world.latest_records[one].scheduled_wall_us) for one in world.starts
    )
    return sorted(tick for (_, tick), count in started.items() if count > 1)


def finish(world: Cluster) -> None:
    """Repair all faults. Check that every tick has one record, that none ran twice, and that etcd has the whole log."""
    etcd_of(world).hold = None
    at_end(world)
    check_once_a_tick(led(world))
    assert not repeated_ticks(world), "a tick ran twice"
    etcd_of(world).check_complete()


def stays_leaderless(world: Cluster, seconds: float) -> bool:
    return not world.run_until(lambda: any(host.is_up and host.agent.ledger.leads for host in world.hosts), seconds)


# Leases


def test_a_leader_whose_etcd_lease_was_revoked_writes_nothing() -> None:
    """An isolated leader still trusts a lease that etcd has revoked. Its write reaches etcd after another agent has
    taken over, and has no effect."""
    world, _ = ticking(500)
    etcd, old = etcd_of(world), led(world)
    world.split([old])
    etcd.hold = lambda sender, _effect: sender is old
    call = request_job(world, "late")
    etcd.revoke(etcd.keys.leader_lease)
    assert world.run_until(lambda: world.leader() not in (None, old), 1.3)
    assert old.agent.leading
    etcd.hold = None
    etcd.release()
    world.run_for(1)
    assert not is_created(world, call), "a replaced leader confirms a write"
    assert not old.agent.leading
    finish(world)
    assert job_names(led(world).agent) == {"tick"}


def test_a_frozen_leader_steps_down_before_it_does_anything() -> None:
    """Another agent takes over while the leader is frozen. The old leader's first event on resuming is a write request,
    which it rejects without writing to etcd."""
    world, _ = ticking(501)
    old = led(world)
    old.pause(60 * SECOND_US)
    world.split([old])
    assert world.run_until(lambda: world.leader() not in (None, old), 3)
    writes: list[effects.Effect] = []
    etcd_of(world).hold = lambda sender, effect: sender is old and bool(writes.append(effect))
    old.backlog.insert(0, events.Proposed("call", commands.SetPaused(paused=True)))
    old.wake_up()
    assert not any(isinstance(one, effects.WriteEtcd) for one in writes), "a leader writes after its lease"
    assert isinstance(world.answers["call"], Exception)
    finish(world)


# Lost responses and late requests


def test_a_write_whose_response_is_lost_is_committed_once() -> None:
    """etcd commits a write, but its response is lost. The leader retries, and finds that etcd already has the write.
    The client gets its response, and the leader keeps its term."""
    world, _ = ticking(502)
    etcd, term = etcd_of(world), head_of(world).term
    etcd.conditions = Conditions(lost_response=1.0)
    call = request_job(world, "once")
    world.run_for(0.3)
    assert world.happened["lost response of etcd"]
    assert not is_created(world, call)
    etcd.conditions = Conditions()
    world.run_for(1)
    assert is_created(world, call), "a committed write is not confirmed"
    finish(world)
    assert head_of(world).term == term


def test_an_outdated_write_that_reaches_etcd_late_changes_nothing() -> None:
    """The leader records in etcd how many members it reaches. A write of a lower number, sent while one member was
    down, arrives after that member has returned. etcd must not apply it."""
    world = on_etcd(503, has_mdns=True)
    world.run_for(2)
    etcd, other = etcd_of(world), follower(world)
    etcd.hold = lambda _sender, effect: isinstance(effect, effects.WriteEtcd) and not etcd.hung
    other.crash()
    world.run_for(3)
    other.start()
    world.run_for(3)
    assert etcd.hung
    before = etcd.backup().values
    etcd.release()
    assert etcd.keys.values == before, "a late request has changed etcd"
    assert etcd.leader is not None
    assert etcd.leader.reachable == 2


# Terms and the commit index


def test_only_one_of_two_agents_racing_for_the_leader_key_wins() -> None:
    """Two agents find the leader key free, and their transactions reach etcd at the same instant. Exactly one becomes
    the leader of the next term."""
    world, _ = ticking(504)
    etcd, term = etcd_of(world), head_of(world).term
    asked: set[Host] = set()
    etcd.hold = lambda sender, effect: isinstance(effect, effects.AcquireLeaderKey) and not asked.add(sender)
    led(world).crash()
    assert world.run_until(lambda: len(asked) == 2, 0.4)
    etcd.hold = None
    etcd.release()
    world.run_for(1)
    assert [host.agent.ledger.term for host in world.hosts if host.is_up and host.agent.leading] == [term + 1]
    finish(world)


def test_an_agent_that_lost_its_data_does_not_reuse_an_election_term() -> None:
    """The only agent of a cluster on etcd loses its data directory. It must read the last term from etcd, and lead in
    the next term."""
    world, _ = ticking(520, hosts=1)
    for term in (2, 3):
        wipe(*world.hosts)
        assert led(world, 10).agent.ledger.term == term
    finish(world)


def test_an_entry_that_never_reached_etcd_is_never_committed() -> None:
    """The only agent writes an entry to its own disk, and restarts before the entry reaches etcd. When the agent
    becomes the leader again, it discards that entry."""
    world, _ = ticking(505, hosts=1)
    host = led(world)
    hold_writes_of(world, host)
    call = request_job(world, "unconfirmed")
    world.run_for(1)
    assert any(b"unconfirmed" in row.body for row in host.disk.log.values())
    assert not is_created(world, call), "a write is confirmed before etcd has it"
    host.crash()
    etcd_of(world).hold = None
    host.start()
    led(world)
    etcd_of(world).release()
    finish(world)
    assert job_names(host.agent) == {"tick"}


def test_a_new_leader_reads_an_entry_that_only_etcd_has() -> None:
    """The old leader acknowledges a write, and is wiped before any replica gets the entry. The new leader reads it from
    etcd."""
    world, _ = ticking(506)
    old = led(world)
    world.split([old])
    call = request_job(world, "confirmed")
    assert world.run_until(lambda: is_created(world, call), 0.2)
    wipe(old)
    assert "confirmed" in job_names(led(world).agent), "14: a confirmed write is gone"
    finish(world)


# Outages


@pytest.mark.parametrize("fault", ["outage", "quota"])
def test_armed_runs_start_while_etcd_accepts_no_writes(fault: str) -> None:
    """While etcd is down or full, runs that were already dispatched still start. Their results are recorded when etcd
    works again."""
    world, uid = ticking(507)
    etcd, began_us = etcd_of(world), world.true_wall_us
    armed = {one.id for one in runs_of(world, uid) if one.scheduled_wall_us > began_us}
    assert armed
    (etcd.stop if fault == "outage" else etcd.fill_quota)()
    world.run_for(40)
    assert all(world.starts[one] == 1 for one in armed)
    assert not any(world.latest_records[one].status.final for one in armed)
    assert world.leader() is None, "an agent leads although etcd takes no writes"
    assert all(host.agent.ledger.problem for host in world.hosts)
    etcd.heal()
    finish(world)
    assert {world.latest_records[one].status for one in armed} == {Status.SUCCESS}
    # The later ticks of the outage share one `skipped` record.
    missed = [one for one in runs_of(world, uid) if one.status is Status.SKIPPED]
    assert [one.count > 20 for one in missed] == [True]
    assert not any(host.agent.ledger.problem for host in world.hosts)


def test_a_leader_that_cannot_reach_etcd_is_replaced() -> None:
    """A leader loses its connection to etcd, but still reaches the other agents. Another agent takes over, and the old
    leader follows it."""
    world, _ = ticking(508)
    old = led(world)
    etcd_of(world).cut_off.add(old)
    assert world.run_until(lambda: world.leader() not in (None, old), 4), "18: no other agent takes over"
    put(world, "after", "@every 1h")
    world.run_for(1)
    assert job_names(old.agent) == {"tick", "after"}
    finish(world)


# Snapshots


def test_agents_that_lost_their_data_restore_the_newest_run_records_from_etcd() -> None:
    """All agents lose their data directories, and load the snapshot that is stored in etcd. That snapshot has only the
    newest run records, so the older ones are lost."""
    with changed("meshcron.core.ledger.etcd.writer.SNAPSHOT_AFTER_BYTES", 2_000):
        world, uid = ticking(509)
        world.run_for(30)
        etcd, snapshot = etcd_of(world), head_of(world).snapshot
        assert snapshot is not None
        assert world.happened["snapshot in etcd"] > 1
        assert etcd.batches_after(0) == etcd.batches_after(snapshot.index)
        assert len([key for key in etcd.keys.values if key.startswith("snapshot/")]) == snapshot.chunks
        before = [one for one in runs_of(world, uid) if one.status.final]
        wipe(*world.hosts)
        members_become(world, world.hosts, 15)
        kept = [one for one in before if one in runs_of(world, uid)]
        assert RECORDS_KEPT <= len(kept) < len(before)
        assert all(one in kept for one in before[-RECORDS_KEPT + 3 :])
        finish(world)


def test_an_agent_does_not_lead_until_the_etcd_snapshot_is_on_its_disk() -> None:
    """A wiped agent has loaded etcd's snapshot, but leads only when its slow disk has stored it. Otherwise it could
    send a follower a snapshot of its empty disk."""
    with changed("meshcron.core.ledger.etcd.writer.SNAPSHOT_AFTER_BYTES", 2_000):
        world, _ = ticking(521, hosts=1)
        assert head_of(world).snapshot is not None
        (first,) = world.hosts
        first.hanging_disk = True
        wipe(first)
        assert world.run_until(lambda: bool(first.agent.state.cluster), 10)
        second = world.add()
        second.start()
        events_before = world.events
        world.run_for(1.5)
        assert not applied_on(first.disk)
        assert not first.agent.ledger.leads, "it leads with an empty disk"
        assert world.events - events_before < 1_000, "it wakes in a loop while it waits"
        first.hanging_disk = False
        members_become(world, world.hosts, 30)
        finish(world)
        assert second.agent.is_replica


# A restored etcd


def is_closed(world: Cluster) -> bool:
    head = etcd_of(world).head
    return head is not None and head.closed == RESTORED


def recover_on(world: Cluster, host: Host) -> None:
    """Stop all replicas, recover the cluster on one of them, and start them again."""
    stop_replicas(world)
    run_recover(world, host)
    host.start()
    assert led(world, 10) is host
    for other in world.hosts:
        if not other.is_up:
            other.start()
    members_become(world, world.hosts, 15)


@pytest.mark.parametrize("is_emptied", [False, True])
def test_no_agent_leads_after_etcd_is_restored_from_a_backup_until_the_cluster_is_recovered(is_emptied: bool) -> None:
    """The agents notice that they have newer entries than etcd, and stop electing a leader. After `meshcron recover`,
    the cluster works again, and still has a job that was created after the backup."""
    world, _ = ticking(510)
    etcd, newest = etcd_of(world), led(world)
    backup = Keys() if is_emptied else etcd.backup()
    put(world, "later", "@every 1h")
    world.run_for(5)
    etcd.restore(backup)
    assert world.run_until(lambda: is_closed(world), CLOSED_S), "nobody notices that etcd was restored"
    assert stays_leaderless(world, 15)
    for host in world.hosts:
        remedy = host.agent.ledger.problem.partition("; ")[2]
        assert remedy.startswith('first compare the setting "ledger"')
        assert "meshcron recover" in remedy
    recover_on(world, newest)
    finish(world)
    assert job_names(led(world).agent) == {"tick", "later"}


def test_an_outdated_agent_learns_from_heartbeats_that_etcd_was_restored_from_a_backup() -> None:
    """Only one agent can reach the restored etcd, and its own log is as old as the backup. The heartbeats of the other
    agents show that newer entries exist, so it refuses to lead."""
    world, _ = ticking(511)
    etcd, stale = etcd_of(world), follower(world)
    stale.crash()
    world.run_for(1)
    backup = etcd.backup()
    world.run_for(5)
    etcd.cut_off = set(world.hosts)
    stale.start()
    world.hold = lambda _source, target, message: target is stale and isinstance(message, ledger_messages.Append)
    world.run_for(4)
    assert stale.agent.state.applied.index <= backup.values["head"].index  # type: ignore[union-attr]
    etcd.restore(backup)
    etcd.cut_off.remove(stale)
    assert stays_leaderless(world, CLOSED_S), "an agent leads on a restored etcd"
    assert is_closed(world)


def test_a_slow_read_is_not_mistaken_for_an_etcd_restore() -> None:
    """A follower asks etcd for the end of the log, and applies many entries before the response arrives. etcd then
    seems to lack entries, but the follower must not mark its log as closed."""
    world, _ = ticking(512)
    etcd_of(world).conditions = Conditions(delay_us=(100_000, 200_000))
    for number in range(300):
        request_job(world, f"job-{number % 3}")
        world.run_for(0.1)
    assert not is_closed(world), "a healthy etcd is closed"
    finish(world)


def restored_without_witnesses(seed: int) -> Cluster:
    """Return a cluster whose disks were wiped while etcd was restored to its state of 15 s before. No agent runs."""
    world, _ = ticking(seed, hosts=1)
    backup = etcd_of(world).backup()
    world.run_for(15)
    for host in stop_replicas(world):
        host.wipe()
    etcd_of(world).restore(backup)
    world.forget_entries()
    return world


def test_restoring_etcd_from_a_backup_is_not_detected_if_all_agents_lost_their_data_too() -> None:
    """Only the agents' own data can show that etcd has gone back in time. Without that data, the cluster repeats the
    ticks that ran after the backup. This is a documented limit."""
    world = restored_without_witnesses(513)
    world.hosts[0].start()
    led(world, 10)
    world.run_for(10)
    assert not is_closed(world)
    assert repeated_ticks(world)


def test_recover_after_an_etcd_restore_with_wiped_disks_runs_nothing_twice() -> None:
    """After etcd is restored and all disks are wiped, the documented remedy is `meshcron recover` before any agent
    starts. Ticks that may have run are recorded as `lost`."""
    world = restored_without_witnesses(513)
    recover_on(world, world.hosts[0])
    world.run_for(10)
    assert not repeated_ticks(world), "a tick ran twice"
    finish(world)
    assert {one.reason for one in led(world).disk.executions.values() if one.status is Status.LOST} == {"recovered"}


@pytest.mark.parametrize("case", ["leader", "follower", "etcd_down", "emptied"])
def test_recovering_a_cluster_under_a_wrong_etcd_prefix_closes_the_log_under_the_old_prefix(case: str) -> None:
    """An operator runs `meshcron recover` with a mistyped etcd prefix, which creates a second log. An agent that learns
    of this closes the old log. Otherwise each log would have a leader, and ticks would run twice."""
    world, _ = ticking(515)
    etcd, leader, other = etcd_of(world), led(world), follower(world)
    informed, recovered = (other, leader) if case == "follower" else (leader, other)
    news = news_of_recovery(informed.agent, ledger_messages.next_generation(0, recovered.node_id), informed.now())
    old_id = informed.node_id
    if case != "follower":
        recovered.crash()
    if case == "emptied":
        etcd.restore(Keys())
    if case == "etcd_down":
        etcd.stop()
    informed.give(news)
    if case == "etcd_down":
        world.run_for(12)
        assert informed.node_id == old_id, "it forgets the recovery before the head is closed"
        etcd.start()
    assert world.run_until(lambda: informed.node_id != old_id, 15), "it does not start over"
    assert head_of(world).closed, "the old prefix stays open"
    world.run_for(2)
    assert stays_leaderless(world, 10)
    assert 'setting "ledger" probably differs' in informed.agent.ledger.problem


def test_agents_rejoin_a_cluster_that_was_recovered_under_the_same_etcd_prefix() -> None:
    """One agent is recovered with `meshcron recover`, while two others cannot reach etcd. Those two hear of the
    recovery first. They must rejoin, and must not close the log in etcd as outdated."""
    world, _ = ticking(516)
    etcd, chosen = etcd_of(world), led(world)
    others = {host: host.node_id for host in world.hosts if host is not chosen}
    etcd.cut_off = set(others)
    chosen.crash()
    run_recover(world, chosen)
    chosen.start()
    assert led(world, 10) is chosen
    term = head_of(world).term
    for host in others:
        host.give(news_of_recovery(host.agent, chosen.agent.generation, host.now()))
    etcd.cut_off.clear()
    members_become(world, world.hosts, 15)
    assert all(host.node_id != old_id for host, old_id in others.items())
    assert (head_of(world).closed, head_of(world).term) == ("", term)
    finish(world)


# Moving back to the embedded log


@pytest.mark.parametrize("is_wiped", [False, True])
def test_no_agent_can_lead_through_etcd_after_the_cluster_has_moved_to_the_embedded_log(is_wiped: bool) -> None:
    """The cluster has stopped using etcd, but one isolated agent is still configured for it. That agent must neither
    become the leader nor write to etcd."""
    world, _ = ticking(514)
    moved, old = led(world), follower(world)
    stop_replicas(world)
    run_recover(world, moved, to_embedded=True)
    moved.uses_etcd = False
    moved.start()
    assert led(world) is moved
    world.split([old])
    if is_wiped:
        old.wipe()
    closed = head_of(world)
    old.start()
    world.run_for(20)
    assert head_of(world) == closed, "an agent writes to a closed head"
    assert not old.agent.ledger.leads
    assert 'remove the setting "ledger"' in old.agent.ledger.problem
    assert not repeated_ticks(world)


# A leader that reaches only etcd


def test_a_leader_that_can_reach_etcd_but_no_other_agent_is_replaced() -> None:
    """The leader is cut off from the other agents, but can still renew its lease in etcd. Another agent takes over
    after 5 s, and the old leader does not take the leadership back."""
    world, _ = ticking(515)
    old = led(world)
    world.split([old])
    assert world.run_until(lambda: world.leader() not in (None, old), 8), "18: the isolated leader keeps the key"
    term = head_of(world).term
    world.run_for(30)
    assert head_of(world).term == term, "an isolated agent takes the key"
    assert not old.agent.leading
    finish(world)


# Clocks


@pytest.mark.parametrize("shift_us", [HOUR_US, -HOUR_US])
def test_an_agent_with_an_empty_disk_and_a_wrong_clock_does_not_lead(shift_us: int) -> None:
    """A wiped agent has no stored time, so with a wrong clock it would schedule the ticks of the wrong hour. It leads
    only after its clock is corrected."""
    world, _ = ticking(516, hosts=1)
    (host,) = world.hosts
    host.turn_clock(shift_us)
    wipe(host)
    assert stays_leaderless(world, 15), "an agent with a wrong clock leads"
    assert "check NTP" in host.agent.ledger.problem
    host.turn_clock(-shift_us)
    led(world)
    finish(world)
    assert host.agent.state.epoch == 0


def test_a_new_leader_with_a_wrong_clock_takes_the_time_from_the_other_voters() -> None:
    """All agents restart, and the only one that can reach etcd has a wrong clock. It becomes the leader, and learns the
    right time from the heartbeats of the others."""
    world, _ = ticking(517)
    wrong = follower(world)
    stop_replicas(world)
    wrong.turn_clock(HOUR_US)
    etcd_of(world).cut_off = set(world.hosts) - {wrong}
    for host in world.hosts:
        host.start()
    assert led(world, 10) is wrong
    off_us = wrong.agent.clock.wall_us(wrong.now()) - world.true_wall_us
    assert abs(off_us) < SECOND_US, "the cluster follows a wrong clock"
    finish(world)


# Dissolving and handing over


def test_an_empty_cluster_on_etcd_does_not_merge_into_another_cluster() -> None:
    """A cluster on etcd has no jobs, and discovers another cluster that has the same key. Its agent must stay where it
    is: after a move, it would load its old cluster from etcd again."""
    world = on_etcd(518, 1, has_mdns=True)
    ours, other = world.hosts[0], world.add()
    world.split([ours])
    other.uses_etcd = False
    other.start()
    assert world.run_until(lambda: other.agent.leading, 10)
    other.give(events.Proposed("call", commands.PutJob(Job(name="job", schedule="@every 1h", command="true"))))
    node_id = ours.node_id
    world.run_for(1)
    world.heal()
    world.run_for(20)
    assert ours.node_id == node_id, "the cluster on etcd has dissolved"
    assert ours.agent.leading
    assert world.alarms["two_clusters"]


def test_a_leadership_transfer_waits_until_etcd_has_every_entry() -> None:
    """Leadership is transferred while etcd is slow and clients write continuously. No write ends with an unknown
    outcome."""
    world, _ = ticking(519)
    old, heir = led(world), follower(world)
    heir.crash()
    heir.priority = 200
    heir.start()
    voters_are(world, 3)
    world.run_for(28)
    etcd_of(world).conditions = Conditions(delay_us=(20_000, 40_000))
    for number in range(1_000):
        request_job(world, f"job-{number % 3}")
        world.run_for(0.03)
        if world.leader() is heir:
            break
    assert world.leader() is heir is not old, "leadership is not transferred"
    world.run_for(1)
    assert not any(isinstance(one, OutcomeUnknown) for one in world.answers.values()), "a transfer drops entries"
    finish(world)


# Agents that are not eligible to lead


def test_an_agent_with_a_copied_data_directory_does_not_take_the_leader_key() -> None:
    """Only the agent with a copied data directory reaches etcd. It must not lead, because it would also start the runs
    that the original has accepted."""
    world, _ = ticking(560)
    original = follower(world)
    etcd_of(world).cut_off |= set(world.hosts)
    world.run_for(3)
    copied = world.add()
    copied.copy_of(original)
    copied.start()
    assert stays_leaderless(world, 10), "a copy leads"
    assert (original.is_up, copied.is_up) == (True, False)


def test_a_worker_does_not_become_the_leader_when_it_restarts_with_access_to_etcd() -> None:
    """A worker is reconfigured to use etcd, and restarts. The other agents still know it as a worker, so they would
    ignore its orders if it became the leader."""
    world, _ = ticking(561)
    voters, worker = set(world.hosts), world.add(can_vote=False)
    worker.start()
    members_become(world, world.hosts, 15)
    worker.crash()
    etcd_of(world).cut_off |= voters
    world.run_for(3)
    worker.can_vote = worker.uses_etcd = True
    worker.start()
    assert stays_leaderless(world, 10), "a worker leads"
    etcd_of(world).cut_off.clear()
    finish(world)
