"""A job fails, and somebody is told, whenever the leader dies meanwhile."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from meshcron.core import effects
from meshcron.core.catalog.state.notice_queues import WAITING
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Resource
from meshcron.domain.notices import Receiver
from meshcron.formats import entries
from meshcron.formats.rows import LogRow, MetaRow
from tests.simulation.cluster import DELIVERY_US, Cluster, Host
from tests.simulation.scenes import ask, at_end, grown, led, put, run_now

Moment = Callable[[effects.Effect], bool]


def notified(seed: int) -> Cluster:
    """A cluster with a receiver, and with a job that runs until it is told to end."""
    world = grown(seed)
    receiver = Receiver(kind="webhook", to="http://localhost/")
    answer = ask(world, commands.PutResource(Resource("receiver", "ops", msgspec.json.encode(receiver).decode())))
    assert isinstance(answer, Resource)
    world.lasts_us = 3_600 * SECOND_US
    put(world, "backup", "@manually", tags={"role": "web:1"})
    return world


def fails(world: Cluster) -> None:
    """The job runs once, and fails."""
    run_now(world, "backup")
    assert world.run_until(lambda: any(host.processes for host in world.hosts), 10)
    host = next(host for host in world.hosts if host.processes)
    host.end(next(iter(host.processes)), 1, None)


def writes_a_notice(effect: effects.Effect) -> bool:
    """The run has ended by a committed entry, and the leader has not written down what follows from it."""
    rows = effect.rows if isinstance(effect, effects.Persist) else ()
    return any(isinstance(row, MetaRow) and row.key.startswith(WAITING) for row in rows)


def begins_a_try(effect: effects.Effect) -> bool:
    """The leader is about to write the try into its log."""
    rows = effect.rows if isinstance(effect, effects.Persist) else ()
    return any(isinstance(row, LogRow) and isinstance(entries.decode(row.body), entries.NoticeTry) for row in rows)


def sends(effect: effects.Effect) -> bool:
    """The try is committed, and nothing has left."""
    return isinstance(effect, effects.Deliver)


@pytest.mark.parametrize("moment", [writes_a_notice, begins_a_try, sends])
def test_a_leader_that_dies_before_it_sends_costs_no_message(moment: Moment) -> None:
    """The next leader finds the notice in the log, and sends it once."""
    world = notified(5)
    died: list[str] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        if died or host is not world.leader() or not moment(effect):
            return False
        died.append(host.name)
        host.crash()
        return True

    world.tap = tap
    fails(world)
    assert world.run_until(lambda: bool(world.notified), 30), f"nobody was told\n{world.describe()}"
    assert died
    at_end(world)
    assert [[(one.event, one.job) for one in message.notices] for message in world.notified] == [
        [("failure", "backup")]
    ]


def test_a_leader_that_dies_while_it_sends_causes_one_repetition() -> None:
    """With the same id and the same text, so the receiver can tell."""
    world = notified(6)
    fails(world)
    assert world.run_until(lambda: bool(world.notified), 30)
    world.run_for(DELIVERY_US / SECOND_US / 2)
    led(world).crash()
    at_end(world)
    first, second = world.notified
    assert first == second


def test_without_a_death_each_message_is_sent_once() -> None:
    """A failure, and the recovery after it."""
    world = notified(7)
    fails(world)
    world.run_for(5)
    world.lasts_us = SECOND_US
    run_now(world, "backup")
    at_end(world)
    assert [[one.event for one in message.notices] for message in world.notified] == [["failure"], ["recovery"]]
