"""Notifications and log lines about machines that fail and return, and about wrong clocks."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core import effects, events
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.event_types import MACHINE_EVENTS
from meshcron.domain.notices import QUORUM_RESTORED, SOMETIMES_OFFLINE, Receiver, SendResult
from meshcron.formats.messages import AnyHeartbeat
from meshcron.runtime.status import AgentStatus
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.scenes import (
    OPS,
    add_receiver,
    ask,
    at_end,
    changed,
    follower,
    formed_cluster,
    led,
    put,
    voters_are,
)
from tests.unit.runtime.samples import FACTS

pytestmark = pytest.mark.slow

DOWN_AFTER_S = 12
"""The `down_after` setting. It is longer than a new leader waits for a machine's first heartbeat."""

REPORTED_S = DOWN_AFTER_S + 5

NIGHTLY = "0 3 * * *"


def watched(size: int = 3, *, laptops: tuple[int, ...] = (), workers: tuple[int, ...] = ()) -> Cluster:
    """A cluster with a receiver for machine events. Host n has the tag at=n and a lower priority than host n - 1."""
    world = Cluster(1)
    world.silent_chance = 1.0  # a crash is a power cut
    for at in range(size):
        host = world.add({"role": "web", "at": str(at)}, can_vote=at not in workers, priority=100 - at)
        host.down_after_us = DOWN_AFTER_S * SECOND_US
        host.facts = {SOMETIMES_OFFLINE: "true"} if at in laptops else {}
    for host in world.hosts:
        host.start()
    voters_are(world, next(count for count in (5, 3, 1) if count <= max(1, size - len(workers) - len(laptops))))
    world.run_for(1)
    add_receiver(world, "ops", OPS)
    world.run_for(2)
    return world


def alerts(world: Cluster, seconds: float = REPORTED_S) -> list[str]:
    """Let time pass. Returns the messages since the last call."""
    world.run_for(seconds)
    found = [", ".join(f"{one.event} {one.agent}" for one in message.notices) for message in world.notified]
    world.notified.clear()
    return found


def power_off(*hosts: Host) -> None:
    for host in hosts:
        host.crash()


def power_on(*hosts: Host) -> None:
    for host in hosts:
        host.start()


@pytest.mark.parametrize("is_leader", [False, True])
def test_a_machine_causes_one_alert_when_it_goes_down_and_another_when_it_returns(is_leader: bool) -> None:
    world = watched()
    victim = led(world) if is_leader else follower(world)
    power_off(victim)
    assert alerts(world, DOWN_AFTER_S - 1) == []
    assert alerts(world, 2 * DOWN_AFTER_S) == [f"machine_down {victim.name}"]
    power_on(victim)
    assert alerts(world) == [f"machine_up {victim.name}"]
    at_end(world)


def test_the_machine_down_alert_names_the_jobs_that_cannot_run_elsewhere() -> None:
    """A machine goes down, and the alert lists the jobs that depend on it. The alert to a job's owner lists only the
    jobs of that owner."""
    world = watched()
    victim = follower(world)
    # This receiver is not subscribed to machine events, so it gets no alert.
    add_receiver(world, "old", Receiver(kind="mail", to="root"))
    add_receiver(world, "owners", Receiver(kind="mail", to="", on=MACHINE_EVENTS))
    put(world, "everywhere", NIGHTLY)
    put(world, "pinned", NIGHTLY, tags={"at": f"{victim.tags['at']}:1"}, owner_email="ann@example.org")
    put(world, "tagged-later", NIGHTLY, tags={"disk": "big"})
    ask(world, commands.AssignTags(victim.name, {"disk": "big"}))
    put(world, "needs-three", NIGHTLY, tags={"role": "web:3"})
    put(world, "any-two", NIGHTLY, tags={"role": "web:2"}, owner_email="bob@example.org")
    put(world, "elsewhere", NIGHTLY, tags={"at": led(world).tags["at"]})
    put(world, "disabled", NIGHTLY, disabled=True)
    power_off(victim)
    world.run_for(REPORTED_S)
    power_on(victim)
    world.run_for(5)
    assert [(one.receiver, one.to, one.notices[0].jobs) for one in world.notified] == 2 * [
        ("ops", "", ("everywhere", "needs-three", "pinned", "tagged-later")),
        ("owners", "ann@example.org", ("pinned",)),
    ]


def test_new_leaders_do_not_repeat_a_machine_down_alert() -> None:
    """The alert is not repeated even after a power cut of the whole cluster, when no running agent has had contact with
    the machine."""
    world = watched(5)
    victim, others = world.hosts[4], world.hosts[:4]
    power_off(victim)
    world.run_for(5)
    first = led(world)
    power_off(first)
    world.run_for(3)
    power_on(first)
    assert alerts(world) == ["machine_down host4"]
    power_off(*others)
    power_on(*others)
    assert alerts(world, 2 * DOWN_AFTER_S) == []
    power_on(victim)
    assert alerts(world) == ["machine_up host4"]


def test_a_power_cut_and_a_rolling_restart_cause_no_alert() -> None:
    world = watched()
    power_off(*world.hosts)
    world.run_for(3600)
    for host in world.hosts:
        power_on(host)
        world.run_for(4)
    for host in world.hosts:
        power_off(host)
        world.run_for(DOWN_AFTER_S - 4)
        power_on(host)
        world.run_for(3)
    assert alerts(world) == []


def test_a_machine_that_repeatedly_goes_offline_is_reported_as_down_only_once() -> None:
    """Three short outages cause no alert. Two long outages follow, with a brief return between them, and count as a
    single outage."""
    world = watched()
    victim = world.hosts[2]
    for off_s in (5, 5, 5, 2 * REPORTED_S, REPORTED_S):
        power_off(victim)
        world.run_for(off_s)
        power_on(victim)
        assert world.run_until(lambda: all(one.agent.is_heard(victim.node_id, one.now()) for one in world.hosts), 9)
        world.run_for(1.2)
    assert alerts(world) == ["machine_down host2", "machine_up host2"]


def test_a_new_leader_gives_the_others_time_to_reconnect() -> None:
    """After a long network outage, the new leader has had no contact with the third machine for more than `down_after`.
    It sends no alert if that machine reconnects soon."""
    world = watched()
    world.tap = lambda _, effect: isinstance(effect, effects.Deliver)  # no route to the receiver
    world.split(*([host] for host in world.hosts))
    world.run_for(REPORTED_S)
    world.tap = None
    world.heal()
    world.split(world.hosts[:2], world.hosts[2:])
    led(world, 20)
    world.run_for(6)
    world.heal()
    assert alerts(world) == []


@pytest.mark.parametrize("when", ["running", "off", "reported"])
def test_a_removed_machine_causes_no_further_alert(when: str) -> None:
    """The removed machine sends no `no_quorum` alert either, although its agent runs and has no leader."""
    world = watched(4)
    victim = follower(world, 2)
    if when != "running":
        power_off(victim)
    assert alerts(world, REPORTED_S if when == "reported" else 2) == [f"machine_down {victim.name}"] * (
        when == "reported"
    )
    ask(world, commands.RemoveMember(victim.name))
    world.run_for(3)
    assert (len(led(world).agent.state.members), led(world).agent.state.down) == (3, {})
    world.hold = lambda _, target, message: target is victim and isinstance(message, AnyHeartbeat)  # it has no access
    if not victim.is_up:
        power_on(victim)
    assert alerts(world, 2 * DOWN_AFTER_S) == []


@pytest.mark.parametrize("returns", [True, False])
def test_a_new_member_gets_the_full_grace_period_before_it_is_reported_as_down(returns: bool) -> None:
    """A machine joins, and then sends no heartbeats. The grace period, `down_after`, counts from the time at which it
    joined, and not from the start of the leader."""
    world = watched()
    world.run_for(DOWN_AFTER_S)
    newcomer = world.add({}, priority=1)
    world.tap = lambda host, effect: host is newcomer and isinstance(effect, effects.Publish)
    power_on(newcomer)
    assert alerts(world, 6) == []
    assert led(world).log[-1] == "machine joined the cluster: host3"
    assert newcomer.log.count(f"leader elected: {led(world).name}") == 1
    if returns:
        world.tap = None
    assert alerts(world) == ([] if returns else ["machine_down host3"])


def test_a_reinstalled_machine_is_reported_as_back() -> None:
    world = watched()
    victim = follower(world)
    power_off(victim)
    assert alerts(world, 31) == [f"machine_down {victim.name}"]
    victim.wipe()
    power_on(victim)
    assert alerts(world, 2 * DOWN_AFTER_S) == [f"machine_up {victim.name}"]


def test_an_offline_laptop_causes_no_alert_even_if_the_leader_never_heard_from_it() -> None:
    world = watched(4, laptops=(3,))
    power_off(*world.hosts)
    power_on(*world.hosts[:3])
    assert alerts(world, 2 * DOWN_AFTER_S) == []
    power_on(world.hosts[3])
    assert alerts(world, 5) == []


@pytest.mark.parametrize("survivor_leads", [False, True])
def test_the_last_running_machine_of_three_sends_one_alert_for_each_outage(survivor_leads: bool) -> None:
    """Two of three machines lose power. The third sends one `no_quorum` alert, and does not repeat it after a restart.
    A `machine_up` alert follows for each machine that returns."""
    world = watched()
    put(world, "backup", NIGHTLY)
    survivor = led(world) if survivor_leads else follower(world)
    first, second = (host for host in world.hosts if host is not survivor)
    power_off(first, second)
    assert alerts(world, DOWN_AFTER_S - 1) == []
    world.run_for(5)
    assert [(one.offline, one.jobs) for one in world.notified[0].notices] == [((first.name, second.name), ("backup",))]
    power_off(survivor)
    power_on(survivor)
    assert alerts(world) == [f"no_quorum {survivor.name}"]
    power_on(first)
    world.run_for(REPORTED_S)
    assert [(one.reason, one.offline) for one in world.notified[0].notices] == [(QUORUM_RESTORED, (second.name,))]
    assert alerts(world, 5) == [f"machine_up {first.name}"]
    power_on(second)
    assert alerts(world, 8) == [f"machine_up {second.name}"]
    power_off(first, second)
    assert alerts(world) == [f"no_quorum {survivor.name}"]
    power_on(first, second)
    [back] = alerts(world)
    assert sorted(back.split(", ")) == [f"machine_up {first.name}", f"machine_up {second.name}"]
    at_end(world)


def test_in_a_cluster_of_two_each_machine_reports_the_other() -> None:
    world = watched(2)
    voter, other = led(world), follower(world)
    for victim, alert in ((other, f"machine_down {other.name}"), (voter, f"no_quorum {other.name}")):
        power_off(victim)
        assert alerts(world, 2 * DOWN_AFTER_S) == [alert]
        power_on(victim)
        assert alerts(world, 8) == [f"machine_up {victim.name}"]


def test_only_one_surviving_machine_sends_the_alert_that_the_majority_is_lost() -> None:
    """Three of five machines lose power. The survivor with the highest rank sends the `no_quorum` alert. When that
    machine fails too, the last one does not repeat the alert."""
    world = watched(5)
    power_off(*world.hosts[:3])
    with changed("tests.simulation.performer.DELIVERY_US", 3 * SECOND_US):
        assert alerts(world, 3 * DOWN_AFTER_S) == ["no_quorum host3"]
    power_off(world.hosts[3])
    assert alerts(world) == []


def test_a_worker_never_sends_a_no_quorum_alert() -> None:
    world = watched(2, workers=(1,))
    power_off(world.hosts[0])
    assert alerts(world, 3 * DOWN_AFTER_S) == []


@pytest.mark.parametrize("workers", [(), (2,)])
def test_the_failure_of_the_only_always_on_machine_causes_one_alert(workers: tuple[int, ...]) -> None:
    """A cluster has one server, and two machines that may sleep or do not vote. The server loses power while the other
    two are on. One of them sends a `no_quorum` alert."""
    world = watched(3, laptops=(1,) if workers else (1, 2), workers=workers)
    server, nas, _ = world.hosts
    power_off(server)
    assert alerts(world, DOWN_AFTER_S - 1) == []
    assert alerts(world, 4 * DOWN_AFTER_S) == [f"no_quorum {nas.name}"]
    assert "no contact with host0 for 59 s; if they are permanently gone" in status_of(nas).why_not_ready()
    power_on(server)
    assert alerts(world) == [f"machine_up {server.name}"]
    at_end(world)


def test_a_laptop_that_reconnects_during_a_short_server_restart_sends_no_alert() -> None:
    """A laptop has been away for a long time, and returns while the server is restarting. Its time away does not count
    as an outage of the server, so no alert is sent."""
    world = watched(3, laptops=(1, 2))
    server, laptop, nas = world.hosts
    world.split([laptop], [server, nas])
    assert alerts(world, 3 * DOWN_AFTER_S) == []
    assert "that is normal while this machine is away" in status_of(laptop).why_not_ready()
    power_off(server)
    world.run_for(3)
    world.heal()
    world.run_for(6)
    power_on(server)
    assert alerts(world) == []


def test_no_alert_if_the_only_voter_is_asleep() -> None:
    world = watched(3, laptops=(0, 1), workers=(2,))
    power_off(led(world))
    assert alerts(world, 3 * DOWN_AFTER_S) == []


def test_a_server_sends_the_no_quorum_alert_without_waiting_for_a_higher_ranked_laptop() -> None:
    world = watched(5, laptops=(0,))
    power_off(*world.hosts[2:])
    assert alerts(world) == ["no_quorum host1"]


def test_a_failed_alert_delivery_is_retried() -> None:
    world = watched()
    failed: list[str] = []

    def refuse_once(host: Host, effect: effects.Effect) -> bool:
        if failed or not isinstance(effect, effects.Deliver):
            return False
        failed.append(effect.message.id)
        host.later(1000, lambda: host.give(events.Delivered(failed[0], SendResult("timed out"))))
        return True

    world.tap = refuse_once
    power_off(*world.hosts[1:])
    world.run_for(4 * DOWN_AFTER_S)
    assert [one.id for one in world.notified] == failed != []


def test_a_machine_that_is_cut_off_and_then_reconnects_is_reported_as_back_only_once() -> None:
    """During the partition, the isolated machine sends a `no_quorum` alert, and the others send `machine_down`. Only
    one `machine_up` alert follows."""
    world = watched()
    alone = follower(world)
    world.split([alone], [host for host in world.hosts if host is not alone])
    assert sorted(alerts(world)) == [f"machine_down {alone.name}", f"no_quorum {alone.name}"]
    world.heal()
    assert alerts(world) == [f"machine_up {alone.name}"]


def test_a_machine_that_resumes_from_suspend_sends_no_alert_itself() -> None:
    world = watched()
    sleeper = follower(world)
    world.split([sleeper], [host for host in world.hosts if host is not sleeper])
    world.run_for(3)
    sleeper.pause(REPORTED_S * SECOND_US)
    world.run_for(REPORTED_S + 3)
    world.heal()
    assert alerts(world, 8) == [f"machine_down {sleeper.name}", f"machine_up {sleeper.name}"]


def test_joins_failures_and_elections_get_one_log_line_each() -> None:
    world = formed_cluster(1)
    world.run_for(2)
    old, witness = led(world), follower(world)
    assert witness.log.count(f"machine joined the cluster: {witness.name}") == 1
    witness.log.clear()
    power_off(old)
    world.run_for(15)
    new = led(world)
    power_on(old)
    world.run_for(3)
    world.add({}).start()
    world.run_for(5)
    ask(world, commands.RemoveMember("host3"))
    world.run_for(5)
    assert sorted(witness.log) == [
        f"leader elected: {new.name}",
        f"machine is back online: {old.name}",
        f"machine is offline: {old.name}",
        "machine joined the cluster: host3",
        "machine left the cluster: host3",
    ]


def status_of(host: Host) -> AgentStatus:
    return AgentStatus(host.agent, replace(FACTS, node_id=host.node_id, name=host.name, warnings=()), host.now)


def clock_alerts(world: Cluster, seconds: float = 70) -> list[str]:
    world.run_for(seconds)
    found = [one.reason for message in world.notified for one in message.notices if one.event == "clock"]
    world.notified.clear()
    return found


def test_a_wrong_clock_is_reported_once_and_shown_on_every_machine() -> None:
    """The leader's clock is set five minutes ahead. One alert is sent, and every machine shows a warning. The next
    leader does not repeat the alert."""
    world = watched()
    wrong = led(world)
    problem = f"the clock of {wrong.name} is 5 min ahead of the cluster's time"
    # After the clock has been corrected, a new error is reported again.
    for _ in range(2):
        wrong.turn_clock(300 * SECOND_US)
        assert clock_alerts(world) == [problem]
        for host in world.hosts:
            status = status_of(host)
            skews_s = {one.name: round(one.clock_skew_ms / 1000) for one in status.member_views()}
            assert skews_s == {one.name: 300 * (one is wrong) for one in world.hosts}
            assert [one.text for one in status.warnings()] == [f"{problem}. Try: meshcron doctor"]
        leader = led(world)
        leader.crash()
        world.run_for(3)
        leader.start()
        assert clock_alerts(world) == []
        wrong.turn_clock(-300 * SECOND_US)
        assert clock_alerts(world, 5) == []


def test_a_cluster_of_two_reports_a_clock_difference_without_saying_which_clock_is_wrong() -> None:
    world = watched(2)
    voter, other = led(world), follower(world)
    voter.turn_clock(300 * SECOND_US)
    problem = f"the clocks of {voter.name} and {other.name} differ by 5 min; schedules follow {voter.name}"
    assert sorted(clock_alerts(world)) == [problem, "the cluster's time was set forward by 5 min"]
    assert [one.text for one in status_of(other).warnings()] == [f"{problem}. Try: meshcron doctor"]


def test_disagreeing_voter_clocks_are_reported_but_a_small_step_is_not() -> None:
    world = watched()
    for host in world.hosts:
        host.turn_clock(-5 * SECOND_US)
    assert clock_alerts(world, 10) == []
    for host in world.hosts:
        host.turn_clock(host.number * 60 * SECOND_US)
    problem = "the clocks of the voters differ by up to 2 min; schedules follow none until most agree"
    assert clock_alerts(world) == [problem]
    assert [one.text for one in status_of(led(world)).warnings()] == [f"{problem}. Try: meshcron doctor"]
