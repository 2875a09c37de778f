"""A failed run is notified, no matter at which step the leader crashes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec
import pytest

from meshcron.core import effects
from meshcron.core.catalog.state.notice_queues import WAITING
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Resource
from meshcron.domain.notices import Receiver, SendResult
from meshcron.formats import entries
from meshcron.formats.rows import LogRow, MetaRow
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.performer import DELIVERY_US
from tests.simulation.scenes import OPS, add_receiver, ask, at_end, formed_cluster, led, put, run_now

Moment = Callable[[effects.Effect], bool]


def with_receiver(seed: int) -> Cluster:
    """Return a cluster with a receiver, and with a job whose process runs until the test ends it."""
    world = formed_cluster(seed)
    receiver = Receiver(kind="webhook", to="http://localhost/")
    response = ask(world, commands.PutResource(Resource("receiver", "ops", msgspec.json.encode(receiver).decode())))
    assert isinstance(response, Resource)
    world.lasts_us = 3_600 * SECOND_US
    put(world, "backup", "@manually", tags={"role": "web:1"})
    return world


def fail_one_run(world: Cluster) -> None:
    """Run the job once, and make it fail."""
    run_now(world, "backup")
    assert world.run_until(lambda: any(host.processes for host in world.hosts), 10)
    host = next(host for host in world.hosts if host.processes)
    host.launcher.end(next(iter(host.processes)), 1, None)


def writes_a_notice(effect: effects.Effect) -> bool:
    """Whether the effect stores the notification that follows from a committed result."""
    rows = effect.rows if isinstance(effect, effects.Persist) else ()
    return any(isinstance(row, MetaRow) and row.key.startswith(WAITING) for row in rows)


def begins_an_attempt(effect: effects.Effect) -> bool:
    """Whether the effect writes a delivery attempt to the log."""
    rows = effect.rows if isinstance(effect, effects.Persist) else ()
    return any(isinstance(row, LogRow) and isinstance(entries.decode(row.body), entries.NoticeTry) for row in rows)


def sends(effect: effects.Effect) -> bool:
    """Whether the effect delivers a notification. The attempt is committed by then."""
    return isinstance(effect, effects.Deliver)


@pytest.mark.parametrize("moment", [writes_a_notice, begins_an_attempt, sends])
def test_a_leader_crash_before_delivery_loses_no_notification(moment: Moment) -> None:
    """The next leader finds the notification in the log, and sends it once."""
    world = with_receiver(5)
    died: list[str] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        if died or host is not world.leader() or not moment(effect):
            return False
        died.append(host.name)
        host.crash()
        return True

    world.tap = tap
    fail_one_run(world)
    assert world.run_until(lambda: bool(world.notified), 30), f"nobody was told\n{world.describe()}"
    assert died
    at_end(world)
    assert [[(one.event, one.job) for one in message.notices] for message in world.notified] == [
        [("failure", "backup")]
    ]


def test_a_leader_crash_during_delivery_repeats_the_notification_once() -> None:
    """The repeated message has the same id and text, so the receiver can recognize the duplicate."""
    world = with_receiver(6)
    fail_one_run(world)
    assert world.run_until(lambda: bool(world.notified), 30)
    world.run_for(DELIVERY_US / SECOND_US / 2)
    led(world).crash()
    at_end(world)
    first, second = world.notified
    assert first == second


@pytest.mark.parametrize("leader_crashes", [False, True])
def test_a_failure_and_its_held_recovery_are_each_notified_once(leader_crashes: bool) -> None:
    world = with_receiver(7)
    fail_one_run(world)
    world.run_for(5)
    world.lasts_us = SECOND_US
    run_now(world, "backup")
    world.run_for(5)
    if leader_crashes:
        led(world).crash()
    world.run_for(30)
    assert len(world.notified) == 1
    world.run_for(30)
    at_end(world)
    assert [[one.event for one in message.notices] for message in world.notified] == [["failure"], ["recovery"]]


@pytest.mark.parametrize(
    ("ends_s", "machines"),
    [((0, 0, 0), [3]), ((0, 2, 4), [3]), ((0, 1, 20), [2, 1])],
    ids=["at once", "within seconds", "one runs on"],
)
def test_the_failures_of_one_run_share_a_message(ends_s: tuple[int, ...], machines: list[int]) -> None:
    world = with_receiver(8)
    put(world, "update", "@manually")
    run_now(world, "update")
    assert world.run_until(lambda: all(host.processes for host in world.hosts), 10)
    for host, end_s in zip(world.hosts, ends_s, strict=True):
        host.later(end_s * SECOND_US, partial(host.launcher.end, next(iter(host.processes)), 1, None))
    world.run_for(6)
    assert len(world.notified) == 1
    world.run_for(70)
    assert [len(message.notices) for message in world.notified] == machines


def test_the_failures_of_a_standalone_job_on_several_machines_share_a_message() -> None:
    world = with_receiver(9)
    put(world, "update", "* * * * *", standalone=True)
    assert world.run_until(lambda: all(host.processes for host in world.hosts), 70)
    for host in world.hosts:
        host.launcher.end(next(iter(host.processes)), 1, None)
        world.run_for(0.5)
    world.run_for(6)
    assert [len(message.notices) for message in world.notified] == [3]


def test_the_next_leader_sends_a_deferred_recipient_its_mail() -> None:
    world = with_receiver(10)
    world.receives = lambda message: SendResult("450 greylisted", deferred=() if message.to else ("ann",))
    fail_one_run(world)
    world.run_for(3)
    led(world).crash()
    world.receives = lambda _: SendResult()
    world.run_for(20)
    assert [(message.to, message.notices[0].event) for message in world.notified] == [
        ("", "failure"),
        ("ann", "failure"),
    ]


def test_a_deferred_recipient_gets_the_alert_about_a_lost_majority() -> None:
    world = formed_cluster(11)
    add_receiver(world, "ops", OPS)
    world.receives = lambda message: SendResult() if message.to else SendResult("450 greylisted", deferred=("ann",))
    world.run_for(1)
    for host in world.hosts[1:]:
        host.crash()
    world.run_for(200)
    assert [(message.to, message.notices[0].event) for message in world.notified] == [
        ("", "no_quorum"),
        ("ann", "no_quorum"),
    ]
