"""Orders that are delayed, repeated, reordered, or sent by a former leader."""

from __future__ import annotations

from contextlib import AbstractContextManager

import msgspec
import pytest

from meshcron.core import effects
from meshcron.core.timing import SLOW, Timing
from meshcron.domain import commands
from meshcron.domain.constants import OUTPUT_TAIL_BYTES, SECOND_US
from meshcron.domain.model import Status
from meshcron.formats import messages
from tests.simulation.cluster import SHORT, Cluster, Host, Weather
from tests.simulation.scenes import (
    ask,
    at_end,
    changed,
    follower,
    grown,
    led,
    put,
    run_now,
    runs_of,
    voters_are,
)


@pytest.mark.slow
def test_17_a_copy_of_an_order_that_hung_for_an_hour_starts_nothing() -> None:
    """The agent has long forgotten the execution, and even the hour: its durable mark has not."""
    a_copy_hangs(3_600)


def nobody_names_the_start() -> AbstractContextManager[None]:
    """Orders as of a leader that has not heard which start of an agent it speaks to."""
    return changed("meshcron.core.leader.leader.LeaderTerm._start_of", lambda _term, _node_id: "")


@pytest.mark.slow
def test_17_nor_does_a_copy_that_does_not_name_the_start_it_is_for() -> None:
    """Such a one is refused because of the mark alone."""
    with nobody_names_the_start():
        a_copy_hangs(3_600)


def a_copy_hangs(hung_s: int) -> None:
    """In a queue, while another copy is obeyed, reported and forgotten."""
    world = Cluster(6, msgspec.structs.replace(SLOW, stable_us=2 * SECOND_US))
    leader = world.add({"role": "web"})
    worker = world.add({"role": "worker"})
    leader.start()
    world.run_for(4)
    worker.start()
    voters_are(world, 1)
    world.run_for(3)  # until it was heard
    put(world, "rare", "@every 24h", tags={"role": "worker"})
    world.lasts_us = 1000
    copies: list[str] = []

    def hold(source: Host, target: Host, message: messages.Message) -> bool:
        if isinstance(message, messages.Run) and message.specs and not copies:
            copies.extend(order.execution_id for order in message.orders)
            return True
        return False

    world.hold = hold
    run_now(world, "rare")
    world.run_for(hung_s)
    assert world.starts[copies[0]] == 1, "another copy came through"
    assert copies[0] not in worker.disk.tables["seen"], "and was forgotten"
    worker.crash()
    world.split([worker])
    worker.start()  # nobody has told it the time yet
    world.release()
    world.run_for(2)
    assert world.starts[copies[0]] == 1
    at_end(world)


def far_away(timing: Timing, learning_seconds: float = 0) -> tuple[Cluster, int, int]:
    """Three voters whose messages take 300 ms, more or less: they overtake one another, and many come twice. Lasts a
    minute after the first `learning_seconds`; returns the job of each second on all of them, and by how much the term
    rose in that minute."""
    world = Cluster(16, timing)
    for at in range(3):
        world.add({"role": "web", "at": str(at)})
    for host in world.hosts:
        host.start()
    voters_are(world, 3)
    world.lasts_us = 1000
    uid = put(world, "tick", concurrency="allow")
    world.weather = Weather(delay_us=(150_000, 450_000), duplicate=0.2)
    world.run_for(learning_seconds)
    term = max(host.agent.ledger.term for host in world.hosts)
    world.run_for(60)
    rose = max(host.agent.ledger.term for host in world.hosts) - term
    at_end(world)
    return world, uid, rose


@pytest.mark.slow
def test_16_delay_jitter_reorder_and_duplicates() -> None:
    """With `--timing slow` nobody is taken for dead, and every tick runs on all three."""
    world, uid, rose = far_away(msgspec.structs.replace(SLOW, stable_us=2 * SECOND_US))
    assert rose == 0
    ended = [one.status for one in runs_of(world, uid) if one.status.final]
    assert set(ended) == {Status.SUCCESS}
    assert len(ended) > 3 * 60


@pytest.mark.slow
def test_16_delay_jitter_reorder_and_duplicates_take_no_leader_with_the_times_of_a_lan() -> None:
    """A lease there begins shorter than two journeys. The leader measures that and asks the others to wait longer.
    After some elections, within 15 seconds, no leader is lost any more."""
    world, uid, rose = far_away(SHORT, learning_seconds=15)
    assert rose == 0
    ended = {one.status for one in runs_of(world, uid) if one.status.final}
    assert ended <= {Status.SUCCESS, Status.SKIPPED, Status.LOST}


def test_a_stop_that_overtakes_its_order_is_obeyed() -> None:
    """It is written down for an id nobody knows yet; the order that comes later starts nothing."""
    world = grown(7)
    target = follower(world)
    uid = put(world, "held", "@every 1h", tags={"at": str(target.number)})
    run_now(world, "held")  # from now on the agent has what it needs
    world.run_for(5)
    world.hold = lambda source, to, message: isinstance(message, messages.Run) and to is target
    run_id = run_now(world, "held")
    world.run_for(0.5)
    assert world.hung
    ask(world, commands.StopRun(run_id))
    world.run_for(1)
    assert [(one.status, one.reason) for one in runs_of(world, uid)][1:] == [(Status.SKIPPED, "stopped")]
    world.hold = None
    world.release()
    world.run_for(2)
    assert len(world.starts) == 1
    at_end(world)


def test_an_order_repeated_after_its_result_starts_nothing() -> None:
    """A result that is acknowledged is no reason to forget: copies of the order may be on their way still."""
    world = grown(8)
    target = follower(world)
    put(world, "twice", "@every 1h", tags={"at": str(target.number)})
    world.lasts_us = 1000
    run_now(world, "twice")
    world.run_for(1)
    copies: list[object] = []

    def hold(source: Host, to: Host, message: messages.Message) -> bool:
        copied = isinstance(message, messages.Run) and to is target and not copies
        if copied:
            copies.append(message)
        return copied

    world.hold = hold
    run_now(world, "twice")
    world.run_for(3)
    assert len(world.starts) == 2
    world.release()
    world.run_for(2)
    assert sorted(world.starts.values()) == [1, 1]
    at_end(world)


def test_an_order_of_an_old_leader_is_stale() -> None:
    """It comes out of a queue when its sender has been replaced, and the agent has obeyed the next one meanwhile."""
    world = grown(9)
    old = led(world)
    target = follower(world)
    uid = put(world, "held", "@every 1h", tags={"at": str(target.number)})
    put(world, "other", "@every 1h", tags={"at": str(target.number)})
    run_now(world, "held")  # from now on the agent has what it needs
    world.run_for(1)

    def hold(source: Host, to: Host, message: messages.Message) -> bool:
        return to is target and isinstance(message, messages.Run) and message.orders[0].uid == uid

    world.hold = hold
    run_now(world, "held")
    world.run_for(0.02)
    old.crash()
    assert world.hung
    late, world.hung = world.hung, []
    stale: list[str] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        message = getattr(effect, "message", None)
        if isinstance(message, messages.RunAck):
            stale.extend(ack.execution_id for ack in message.acks if ack.state == "stale")
        return False

    world.tap = tap
    world.run_for(3)
    run_now(world, "other")
    world.run_for(0.5)
    assert len(world.starts) == 2, "the other job has run"
    again, world.hung = world.hung, late
    world.release()
    world.run_for(0.5)
    assert stale
    assert len(world.starts) == 2
    world.hold, world.hung = None, again
    world.release()
    world.run_for(2)
    assert list(world.starts.values()) == [1, 1, 1]
    at_end(world)


def test_a_kill_of_an_old_leader_is_stale() -> None:
    """It comes out of a queue like the order above. What runs goes on until the leader that is obeyed by now wants its
    end, too."""
    world = grown(68)
    target = world.add({"role": "web", "at": "3"}, can_vote=False)
    target.start()
    voters_are(world, 3)
    old = led(world)
    uid = put(world, "long", "@every 1h", tags={"at": str(target.number)})
    put(world, "other", "@every 1h", tags={"at": str(target.number)})
    world.lasts_us = 60 * SECOND_US
    run_id = run_now(world, "long")
    assert world.run_until(lambda: bool(target.processes), 2)
    (running,) = target.processes
    world.run_for(1)
    world.hold = lambda _source, to, message: to is target and isinstance(message, messages.Stop)
    world.ask(commands.StopRun(run_id))
    assert world.run_until(lambda: bool(world.hung), 1)
    old.crash()
    late, world.hung = world.hung, []
    world.run_for(3)
    run_now(world, "other")
    world.run_for(0.5)
    assert len(target.processes) == 2, "the other job runs"
    again, world.hung = world.hung, late
    world.release()
    world.run_for(0.5)
    assert running in target.processes
    world.hold, world.hung = None, again
    world.release()
    world.run_for(1)
    assert running not in target.processes
    assert [(one.status, one.stop) for one in runs_of(world, uid)] == [(Status.KILLED, "kill")]
    at_end(world)


def test_an_order_that_another_one_overtakes_is_obeyed() -> None:
    """It was decided first and comes second, under the same leader: which of two executions was decided earlier says
    nothing about whether an order is old."""
    world = grown(11)
    target = follower(world)
    first, _ = (put(world, name, "@every 1h", tags={"at": str(target.number)}) for name in ("first", "second"))
    world.hold = lambda _source, _to, message: isinstance(message, messages.Run) and message.orders[0].uid == first
    run_now(world, "first")
    run_now(world, "second")
    assert world.hung
    assert len(world.starts) == 1
    world.hold = None
    world.release()
    world.run_for(0.5)
    assert len(world.starts) == 2, "an order of the living leader is refused, for one about another execution"
    at_end(world)


def test_the_parameters_of_a_run_are_told_to_its_agents_only() -> None:
    """They may be secret, and PUB is heard by whoever listens to a topic: such an order goes to each target by itself,
    also when it is repeated to all by the next leader. One without parameters is published."""
    world = grown(49)
    worker = world.add({"role": "db", "at": "3"}, can_vote=False)
    worker.start()
    voters_are(world, 3)
    put(world, "plain", "@manually", tags={"role": "web"})
    put(world, "secret", "@manually", tags={"role": "web"})
    world.lasts_us = 3 * SECOND_US
    published: list[str] = []
    told: list[tuple[str, dict[str, str] | None]] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        message = getattr(effect, "message", None)
        orders = message.orders if isinstance(message, messages.Run) else ()
        if isinstance(effect, effects.Publish):
            published.extend(order.run_id for order in orders)
        elif isinstance(effect, effects.Send):
            told.extend((effect.to, order.env) for order in orders if order.env)
        return False

    world.tap = tap
    run = run_now(world, "plain")
    answer = ask(world, commands.RunJob("secret", env={"TOKEN": "s3cret"}))
    assert isinstance(answer, commands.JobResponse)
    led(world).crash()
    world.run_for(5)
    assert set(published) >= {run}
    assert {node_id for node_id, _ in told} == {host.node_id for host in world.hosts[:3]}
    at_end(world)
    assert len(world.starts) == 6


@pytest.mark.slow
def test_what_piles_up_while_an_agent_hears_nothing_arrives_all_the_same() -> None:
    """Outcomes with outputs of control characters, 24 jobs of 60 KiB that it has not been told of, and forty runs
    with 16 KiB of parameters each: all is told again in the moment when it is back."""
    world = grown(50)
    away = follower(world)
    here = {"at": str(away.number)}
    put(world, "loud", "@manually", tags=here)
    for n in range(24):
        put(world, f"large{n}", "@manually", tags=here, payload="x" * 60_000)
    world.lasts_us = SECOND_US
    world.says = "\x01" * OUTPUT_TAIL_BYTES
    for _ in range(32):
        run_now(world, "loud")
    world.run_for(0.5)
    world.cuts = {(host, away) for host in world.hosts}
    for n in range(24):
        run_now(world, f"large{n}")
    for _ in range(40):
        ask(world, commands.RunJob("loud", env={"A": "x" * 16_000}))
    world.run_for(4)
    world.split([away])
    world.run_for(2)
    assert len(world.starts) == len(away.ended) == 32, "it is not told, or its processes run on"
    world.heal()
    world.run_for(20)
    assert len(world.starts) == 32 + 24 + 40
    assert not led(world).agent.state.open
    at_end(world)
