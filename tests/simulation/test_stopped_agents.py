"""What a stopped agent is sent. It must fit into the agent's receive queue, or libzmq can abort the agent."""

from __future__ import annotations

from collections import Counter

import pytest

from meshcron.core.effects import Send
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.net.sockets.curve import LAN
from meshcron.net.transport import MESH_MESSAGES_MAX
from tests.simulation.scenes import follower, formed_cluster, led, put

OPEN_SECONDS = (LAN.ping_ms + LAN.silence_ms) // 1000
"""How long a connection to a stopped agent can stay open."""

RUNS_PER_SECOND = 50


@pytest.mark.parametrize("on_etcd", [False, True], ids=["embedded", "etcd"])
def test_the_messages_for_a_stopped_follower_fit_into_its_queue_at_50_manual_runs_a_second(on_etcd: bool) -> None:
    """Each run adds entries to the log, and an order for the follower, which the leader repeats."""
    world = formed_cluster(1, on_etcd=on_etcd)
    leader, stopped = led(world), follower(world)
    put(world, "everywhere", "@manually", concurrency="allow")
    sent: Counter[str] = Counter()

    def count(host: object, effect: object) -> bool:
        if host is leader and isinstance(effect, Send) and effect.to == stopped.node_id:
            sent[type(effect.message).__name__] += 1
        return False

    world.tap = count
    stopped.pause(OPEN_SECONDS * SECOND_US)
    for _ in range(OPEN_SECONDS * RUNS_PER_SECOND):
        world.ask(commands.RunJob("everywhere"))
        world.run_for(1 / RUNS_PER_SECOND)
    assert sent["Run"] > RUNS_PER_SECOND
    assert sent["Append"] < RUNS_PER_SECOND
    assert sent.total() < MESH_MESSAGES_MAX
