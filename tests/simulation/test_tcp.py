"""The TCP-like links of the simulator: order, cuts, timeouts and crashes."""

from __future__ import annotations

from functools import partial

import pytest

from meshcron.core.timing import LAN, SLOW, Timing
from meshcron.formats import ledger_messages
from tests.simulation.cluster import Cluster, NetworkFaults
from tests.simulation.host import Host
from tests.simulation.scenes import follower, formed_cluster, led


class Pair:
    """Two machines that send each other numbers. Their agents do not run."""

    def __init__(self, timing: Timing = LAN) -> None:
        self.world = Cluster(1, timing)
        self.world.use_tcp()
        self.source, self.target = self.world.add(), self.world.add()
        self.received: list[int] = []

    def send(self, *numbers: int, published: bool = False) -> None:
        assert self.world.tcp is not None
        for number in numbers:
            self.world.tcp.send(self.source, self.target, partial(self.received.append, number), published=published)

    def after(self, seconds: float) -> list[int]:
        """Let time pass. Returns all numbers that have arrived."""
        self.world.run_for(seconds)
        return self.received

    def cut(self) -> None:
        """Establish the connection by sending 0, then cut the link."""
        self.send(0)
        assert self.after(0.01) == [0]
        self.world.split([self.source])


def test_a_bad_network_delays_messages_but_keeps_them_in_order() -> None:
    pair = Pair()
    pair.world.weather = NetworkFaults(loss=0.2, duplicate=0.3, delay_us=(5_000, 300_000), straggle=0.02)
    pair.send(*range(200))
    assert len(pair.after(0.3)) < 200, "a lost packet must stall the connection"
    assert pair.after(30) == list(range(200))


def test_a_partition_holds_messages_and_later_delivers_them_in_order() -> None:
    pair = Pair()
    pair.cut()
    for number in range(1, 6):
        pair.send(number)
        assert pair.after(0.5) == [0]
    pair.world.heal()
    pair.send(6)
    assert pair.after(0.21) == list(range(7))


@pytest.mark.parametrize("reverse", [False, True])
def test_a_one_way_partition_stalls_a_simulated_tcp_connection_in_both_directions(reverse: bool) -> None:
    pair = Pair()
    pair.send(0)
    pair.after(0.01)
    pair.world.cuts.add((pair.target, pair.source) if reverse else (pair.source, pair.target))
    pair.send(1)
    assert pair.after(1) == [0]
    pair.world.heal()
    assert pair.after(1) == [0, 1]


def test_a_simulated_broadcast_can_overtake_delayed_direct_messages() -> None:
    pair = Pair()
    pair.world.weather.delay_us = (100_000, 100_001)
    pair.send(1)
    pair.world.weather = NetworkFaults()
    pair.send(2)
    pair.send(3, published=True)
    assert pair.after(1) == [3, 1, 2]


@pytest.mark.parametrize(
    ("timing", "seconds", "expected"),
    [(LAN, 2.7, [0, 1, 2, 3]), (LAN, 3.3, [0, 3]), (SLOW, 11.7, [0, 1, 2, 3]), (SLOW, 12.3, [0, 3])],
)
def test_a_partition_that_outlasts_the_timeout_drops_messages(
    timing: Timing, seconds: float, expected: list[int]
) -> None:
    pair = Pair(timing)
    pair.cut()
    pair.send(1)
    pair.after(seconds)
    pair.send(2)
    pair.world.heal()
    pair.after(1)
    pair.send(3)
    assert pair.after(1) == expected


def test_a_restarted_receiver_gets_only_new_messages() -> None:
    pair = Pair()
    pair.cut()
    pair.send(1)
    pair.target.crash()
    pair.world.heal()
    pair.send(2)
    assert pair.after(1) == [0, 2]


@pytest.mark.parametrize(("power_failure", "expected"), [(False, [0, 1]), (True, [0])])
def test_messages_held_up_by_a_partition_still_arrive_if_the_sender_is_killed_but_not_if_it_loses_power(
    power_failure: bool, expected: list[int]
) -> None:
    pair = Pair()
    pair.cut()
    pair.send(1)
    pair.world.silent_chance = float(power_failure)
    pair.source.crash()
    pair.world.heal()
    assert pair.after(1) == expected


def test_a_process_that_starts_during_a_partition_connects_after_it() -> None:
    pair = Pair()
    pair.cut()
    pair.source.crash()
    pair.send(1)
    pair.world.heal()
    pair.after(1)
    pair.send(2)
    assert pair.after(1) == [0, 2]


@pytest.mark.parametrize("tcp", [False, True])
def test_log_messages_sent_during_a_partition_arrive_afterwards_only_with_simulated_tcp(
    tcp: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A follower is cut off for 0.7 s, while the leader keeps sending it Append messages. With simulated TCP, they
    arrive after the partition. Without it, they are lost."""
    world = formed_cluster(1)
    if tcp:
        world.use_tcp()
    world.run_for(1)
    isolated, give = follower(world), Host.give
    appends: list[object] = []

    def count(host: Host, event: object) -> None:
        if host is isolated and isinstance(getattr(event, "message", None), ledger_messages.Append):
            appends.append(event)
        give(host, event)  # type: ignore[arg-type]

    world.split([isolated])
    world.run_for(0.7)
    monkeypatch.setattr(Host, "give", count)
    led(world).pause(300_000)  # so that it sends no new appends
    world.heal()
    world.run_for(0.25)
    # The leader repeats an append every 100 ms, from the next heartbeat on, so at least four are held back.
    assert len(appends) >= 4 if tcp else not appends
