"""A monitor alerts exactly once for a missing ping, and never for an acknowledged one, whenever the leader fails."""

from __future__ import annotations

import msgspec
import pytest

from meshcron.core import effects
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job, Resource
from meshcron.domain.notices import Receiver
from meshcron.formats import entries
from meshcron.formats.rows import ExecutionRow, LogRow
from tests.simulation import invariants
from tests.simulation.scenes import ask, formed_cluster, led, runs_of

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("prompt_recoveries")]

PERIOD_S, GRACE_S = 12, 4


def monitored(*, on_etcd=False):
    """A cluster with a receiver and a monitor, and the monitor's uid."""
    world = formed_cluster(5, on_etcd=on_etcd)
    receiver = msgspec.json.encode(Receiver(kind="webhook", to="http://localhost/")).decode()
    assert isinstance(ask(world, commands.PutResource(Resource("receiver", "ops", receiver))), Resource)
    job = Job(name="router", schedule=f"@every {PERIOD_S}s", executor="monitor", grace_us=GRACE_S * SECOND_US)
    ask(world, commands.PutJob(job))
    return world, ask(world, commands.SetPingUrl("router", "hash")).view.uid


def ping(world, signal="end"):
    assert isinstance(ask(world, commands.RecordPing("hash", commands.Ping(signal))), commands.JobResponse)


def outcome(world, uid):
    """The monitor's records and the alerts, after the failed machine has returned and all replicas agree."""
    world.tap = None
    for host in world.hosts:
        if not host.is_up:
            host.start()
    world.run_for(5)
    invariants.check_replay(led(world))
    assert all(host.agent.state.monitors == led(world).agent.state.monitors for host in world.hosts)
    alerts = [one.event for message in world.notified for one in message.notices if one.job]
    return [one.status.value for one in runs_of(world, uid)], alerts


def rows_of(effect):
    return effect.rows if isinstance(effect, effects.Persist) else ()


def proposes(effect):
    return any(
        isinstance(row, LogRow) and isinstance(entries.decode(row.body), entries.PingsMissed) for row in rows_of(effect)
    )


def applies(effect):
    return any(isinstance(row, ExecutionRow) for row in rows_of(effect))


def alerts(effect):
    return isinstance(effect, effects.Deliver)


@pytest.mark.parametrize(("moment", "on_etcd"), [(proposes, False), (applies, False), (alerts, False), (applies, True)])
def test_a_missed_ping_causes_exactly_one_alert_even_if_the_leader_crashes(moment, on_etcd):
    world, uid = monitored(on_etcd=on_etcd)
    died = []

    def tap(host, effect):
        if died or host is not world.leader() or not moment(effect):
            return False
        died.append(host)
        host.crash()
        return True

    world.tap = tap
    assert world.run_until(lambda: bool(world.notified), PERIOD_S + GRACE_S + 10)
    assert len(died) == 1
    assert outcome(world, uid) == (["lost"], ["missed"])


@pytest.mark.parametrize(
    ("signals", "expected"),
    [
        (["end"], (["success"], [])),
        (["start", "end"], (["success"], [])),
        (["start"], (["timeout"], ["failure"])),
    ],
)
def test_an_acknowledged_ping_survives_a_leader_crash(signals, expected):
    """The leader acknowledges a monitor's ping, and then crashes. The new leader must know of that ping."""
    world, uid = monitored()
    # The first ping arrives during the grace time.
    world.run_for(PERIOD_S + 1)
    ping(world, signals[0])
    led(world).crash()
    led(world)
    for signal in signals[1:]:
        ping(world, signal)
    world.run_for(GRACE_S)
    assert outcome(world, uid) == expected
