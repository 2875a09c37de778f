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
from tests.simulation.cluster import SHORT, Cluster, NetworkFaults
from tests.simulation.host import Host
from tests.simulation.scenes import (
    ask,
    at_end,
    changed,
    follower,
    formed_cluster,
    led,
    put,
    run_now,
    runs_of,
    voters_are,
)


@pytest.mark.slow
def test_17_a_duplicate_order_delayed_by_an_hour_starts_nothing() -> None:
    """A duplicate of an order arrives an hour late. By then the agent has forgotten the execution, and has restarted
    without knowing the time. It sees from a timestamp on its disk that the order has expired."""
    delay_duplicate_order(3_600)


def orders_without_start_id() -> AbstractContextManager[None]:
    """Make the leader send orders without a start id, as it does before it knows the agent's current process."""
    return changed("meshcron.core.leader.leader.LeaderTerm._start_of", lambda _term, _node_id: "")


@pytest.mark.slow
def test_17_a_late_duplicate_order_starts_nothing_even_if_it_names_no_agent_process() -> None:
    """An order normally names the agent process that it is for, so a restarted agent ignores it. This duplicate names
    none, and arrives an hour late. The restarted agent sees from a timestamp on its disk that it has expired."""
    with orders_without_start_id():
        delay_duplicate_order(3_600)


def delay_duplicate_order(delay_s: int) -> None:
    """Hold back one copy of an order while another copy is executed, reported and forgotten. Then deliver it, and
    assert that nothing starts."""
    world = Cluster(6, msgspec.structs.replace(SLOW, stable_us=2 * SECOND_US))
    leader = world.add({"role": "web"})
    worker = world.add({"role": "worker"})
    leader.start()
    world.run_for(4)
    worker.start()
    voters_are(world, 1)
    world.run_for(3)  # until the leader has its heartbeat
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
    world.run_for(delay_s)
    run_now(world, "rare")  # the worker deletes a forgotten execution when it stores the next one
    world.run_for(5)
    assert world.starts[copies[0]] == 1, "another copy came through"
    assert copies[0] not in worker.disk.tables["seen"], "and was forgotten"
    worker.crash()
    world.split([worker])
    worker.start()  # it does not know the cluster time yet
    world.release()
    world.run_for(2)
    assert world.starts[copies[0]] == 1
    at_end(world)


def run_on_slow_network(timing: Timing, learning_seconds: float = 0) -> tuple[Cluster, int, int]:
    """Run three voters on a network that delays messages by about 300 ms, and reorders and duplicates them. Measures
    one minute after `learning_seconds`. Returns the cluster, the uid of a job that runs each second, and the increase
    of the term in that minute."""
    world = Cluster(16, timing)
    for at in range(3):
        world.add({"role": "web", "at": str(at)})
    for host in world.hosts:
        host.start()
    voters_are(world, 3)
    world.lasts_us = 1000
    uid = put(world, "tick", concurrency="allow")
    world.weather = NetworkFaults(delay_us=(150_000, 450_000), duplicate=0.2)
    world.run_for(learning_seconds)
    term = max(host.agent.ledger.term for host in world.hosts)
    world.run_for(60)
    term_increase = max(host.agent.ledger.term for host in world.hosts) - term
    at_end(world)
    return world, uid, term_increase


@pytest.mark.slow
def test_16_slow_timing_tolerates_delayed_reordered_and_duplicate_messages() -> None:
    """With `--timing slow` there is no election, and every run succeeds on all three machines."""
    world, uid, term_increase = run_on_slow_network(msgspec.structs.replace(SLOW, stable_us=2 * SECOND_US))
    assert term_increase == 0
    ended = [one.status for one in runs_of(world, uid) if one.status.final]
    assert set(ended) == {Status.SUCCESS}
    assert len(ended) > 3 * 60


@pytest.mark.slow
def test_16_the_default_timing_adapts_to_a_slow_and_unreliable_network() -> None:
    """The network delays, reorders and duplicates messages, so the leader's lease is at first too short. The leader
    measures the delay, and asks the voters to wait longer before an election. After 15 s there are no more elections.
    """
    world, uid, term_increase = run_on_slow_network(SHORT, learning_seconds=15)
    assert term_increase == 0
    ended = {one.status for one in runs_of(world, uid) if one.status.final}
    assert ended <= {Status.SUCCESS, Status.SKIPPED, Status.LOST}


def test_an_execution_does_not_start_if_its_stop_message_arrives_first() -> None:
    """The leader's order to start an execution is delayed, and a Stop message for that execution overtakes it. The
    agent stores the Stop message, and starts nothing when the order arrives."""
    world = formed_cluster(7)
    target = follower(world)
    uid = put(world, "held", "@every 1h", tags={"at": str(target.number)})
    run_now(world, "held")  # the agent now has the job's definition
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
    """The agent must remember an execution after its result is acknowledged, because duplicates of the order may still
    be in transit."""
    world = formed_cluster(8)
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


def test_an_order_of_a_former_leader_is_rejected_as_stale() -> None:
    """The delayed order arrives after the agent has accepted an order of the next leader."""
    world = formed_cluster(9)
    old = led(world)
    target = follower(world)
    uid = put(world, "held", "@every 1h", tags={"at": str(target.number)})
    put(world, "other", "@every 1h", tags={"at": str(target.number)})
    run_now(world, "held")  # the agent now has the job's definition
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


def test_a_stop_message_from_a_former_leader_is_ignored() -> None:
    """A leader sends a Stop message and crashes. The message is delayed until the agent has heard from the next leader,
    so the agent ignores it. The job runs on until the new leader sends its own Stop message."""
    world = formed_cluster(68)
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


def test_an_agent_accepts_the_orders_of_a_leader_even_if_they_overtake_each_other() -> None:
    """The leader sends two orders to start executions, and the first is delayed until after the second. The agent does
    not reject the delayed order as stale, so both executions start."""
    world = formed_cluster(11)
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


def test_the_parameters_of_a_run_are_sent_only_to_the_agents_that_execute_it() -> None:
    """The leader normally broadcasts its orders to all agents. The parameters of a run may be secret, so an order with
    parameters is sent directly to each agent that executes the run."""
    world = formed_cluster(49)
    worker = world.add({"role": "db", "at": "3"}, can_vote=False)
    worker.start()
    voters_are(world, 3)
    put(world, "plain", "@manually", tags={"role": "web"})
    put(world, "secret", "@manually", tags={"role": "web"})
    world.lasts_us = 3 * SECOND_US
    published: list[str] = []
    sent_directly: list[tuple[str, dict[str, str] | None]] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        message = getattr(effect, "message", None)
        orders = message.orders if isinstance(message, messages.Run) else ()
        if isinstance(effect, effects.Publish):
            published.extend(order.run_id for order in orders)
        elif isinstance(effect, effects.Send):
            sent_directly.extend((effect.to, order.env) for order in orders if order.env)
        return False

    world.tap = tap
    run = run_now(world, "plain")
    response = ask(world, commands.RunJob("secret", env={"TOKEN": "s3cret"}))
    assert isinstance(response, commands.JobResponse)
    # The next leader repeats the order, and must also send it directly.
    led(world).crash()
    world.run_for(5)
    assert set(published) >= {run}
    assert {node_id for node_id, _ in sent_directly} == {host.node_id for host in world.hosts[:3]}
    at_end(world)
    assert len(world.starts) == 6


@pytest.mark.slow
def test_a_large_backlog_of_orders_and_results_is_delivered_after_a_partition_heals() -> None:
    """An agent is cut off from the cluster. Meanwhile, 64 large orders for it pile up at the leader, and 32 large
    results pile up at the agent. All are delivered when the partition heals."""
    world = formed_cluster(50)
    isolated = follower(world)
    here = {"at": str(isolated.number)}
    put(world, "loud", "@manually", tags=here)
    for n in range(24):
        put(world, f"large{n}", "@manually", tags=here, payload="x" * 60_000)
    world.lasts_us = SECOND_US
    world.process_output = "\x01" * OUTPUT_TAIL_BYTES
    for _ in range(32):
        run_now(world, "loud")
    world.run_for(0.5)
    world.cuts = {(host, isolated) for host in world.hosts}
    for n in range(24):
        run_now(world, f"large{n}")
    for _ in range(40):
        ask(world, commands.RunJob("loud", env={"A": "x" * 16_000}))
    world.run_for(4)
    world.split([isolated])
    world.run_for(2)
    assert len(world.starts) == len(isolated.ended) == 32, "it is not told, or its processes run on"
    world.heal()
    world.run_for(20)
    assert len(world.starts) == 32 + 24 + 40
    assert not led(world).agent.state.open
    at_end(world)
