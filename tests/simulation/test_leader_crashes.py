"""The leader crashes at each step of a run, and around the start of an agent that has a @reboot job."""

from __future__ import annotations

from meshcron.core import effects
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status, execution_id
from meshcron.formats import entries, ledger_messages, messages
from tests.simulation.host import Host
from tests.simulation.scenes import (
    FAIL_OVER_US,
    at_end,
    changed,
    follower,
    formed_cluster,
    led,
    put,
    run_now,
    runs_of,
)


def intents_in(effect: effects.Effect) -> list[entries.Intent]:
    """Return the intents in an effect that sends an Append message."""
    if not isinstance(effect, effects.Send) or not isinstance(effect.message, ledger_messages.Append):
        return []
    found = [entries.decode(body) for body in effect.message.payload]
    return [item for entry in found if isinstance(entry, entries.Intents) for item in entry.items]


def test_a_run_starts_once_if_the_leader_dies_before_committing_its_intent() -> None:
    """The leader decides to run a tick, and dies before any other voter has stored that decision. The next leader
    schedules the tick itself, with the same execution ID, and the run starts once."""
    world = formed_cluster(1)
    target = follower(world)
    uid = put(world, "tick", tags={"at": str(target.number)})
    world.run_for(5)
    old = led(world)
    died: list[entries.Intent] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        intents = intents_in(effect)
        if host is old and not died and intents:
            died.extend(intents)
            host.crash()
        return bool(died) and host is old and not host.is_up

    world.tap = tap
    world.run_for(3)
    assert died
    assert led(world) is not old
    world.run_for(6)
    run_id = f"{uid}-0-{died[0].tick_wall_us // SECOND_US}"
    same_id = execution_id(led(world).agent.cluster, run_id, target.node_id, 1)
    assert world.starts[same_id] == 1
    at_end(world)
    assert max(world.late_us.values()) < FAIL_OVER_US


def test_a_run_starts_once_if_the_leader_dies_just_before_sending_the_order() -> None:
    """The decision to start the run is already committed. The next leader finds it in the log, and sends the order."""
    world = formed_cluster(2)
    target = follower(world)
    put(world, "tick", tags={"at": str(target.number)})
    world.run_for(5)
    old = led(world)
    died: list[str] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        message = getattr(effect, "message", None)
        if host is old and not died and isinstance(message, messages.Run):
            died.extend(order.execution_id for order in message.orders)
            host.crash()
            return True
        return False

    world.tap = tap
    world.run_for(8)
    assert died
    assert led(world) is not old
    assert all(world.starts[one] == 1 for one in died)
    at_end(world)
    assert max(world.late_us.values()) < FAIL_OVER_US


def test_a_run_starts_once_if_the_leader_dies_before_the_order_is_acknowledged() -> None:
    """The agent accepts an order, but the leader dies before it gets the acknowledgment. The next leader repeats the
    order, and the agent recognizes it as a duplicate."""
    world = formed_cluster(3)
    target = follower(world)
    put(world, "tick", tags={"at": str(target.number)})
    world.run_for(5)
    old = led(world)
    accepted: list[str] = []
    known: list[str] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        message = getattr(effect, "message", None)
        if host is not target or not isinstance(message, messages.RunAck):
            return False
        known.extend(ack.execution_id for ack in message.acks if ack.state == "known" and ack.execution_id in accepted)
        if not accepted:
            accepted.extend(ack.execution_id for ack in message.acks if ack.state == "accepted")
            if accepted:
                old.crash()
                return True
        return False

    world.tap = tap
    world.run_for(8)
    assert accepted
    assert known
    assert all(world.starts[one] == 1 for one in accepted)
    at_end(world)


def test_a_run_succeeds_if_the_leader_dies_while_its_process_runs() -> None:
    """The next leader waits for the process, and gets the result from the agent's outbox."""
    world = formed_cluster(4)
    target = follower(world)
    uid = put(world, "long", "@every 1h", tags={"at": str(target.number)})
    world.lasts_us = 4 * SECOND_US
    run_id = run_now(world, "long")
    assert world.run_until(lambda: bool(target.processes), 2)
    old = led(world)
    old.crash()
    world.run_for(6)
    record = next(one for one in runs_of(world, uid) if one.run_id == run_id)
    assert record.status is Status.SUCCESS
    assert led(world) is not old
    at_end(world)


def test_a_result_is_recorded_once_if_the_leader_dies_before_acknowledging_it() -> None:
    """The leader commits a result, and dies before it acknowledges the result to the agent. The agent sends it again,
    and the next leader acknowledges it without adding a second record."""
    world = formed_cluster(5)
    target = follower(world)
    uid = put(world, "short", "@every 1h", tags={"at": str(target.number)})
    world.lasts_us = 1000
    old = led(world)
    died: list[str] = []
    acknowledged: list[str] = []

    def tap(host: Host, effect: effects.Effect) -> bool:
        message = getattr(effect, "message", None)
        if not isinstance(message, messages.ResultAck):
            return False
        if host is old:
            died.extend(message.execution_ids)
            host.crash()
            return True
        acknowledged.extend(message.execution_ids)
        return False

    world.tap = tap
    run_now(world, "short")
    world.run_for(5)
    assert died
    assert set(died) <= set(acknowledged)
    assert [one.status for one in runs_of(world, uid)] == [Status.SUCCESS]
    assert not target.agent.runner._records._outbox
    at_end(world)


def test_a_reboot_job_runs_when_an_agent_starts_but_not_when_the_leader_changes() -> None:
    """An agent restarts, and runs its `@reboot` job. The leader then changes several times, which causes no further run
    (P1)."""
    world = formed_cluster(7)
    uid = put(world, "boot", "@reboot")
    world.run_for(5)
    assert not runs_of(world, uid)
    # A short start window makes the agent forget finished executions early.
    with changed("meshcron.core.leader.placement.intents.START_WINDOW_US", 3 * SECOND_US):
        one = follower(world)
        one.crash()
        world.run_for(2)
        one.start()
        world.run_for(5)
        assert [run.node_id for run in runs_of(world, uid)] == [one.node_id]
        # An agent that leads a second time must not reuse the run IDs of its first term.
        for _ in range(4):  # at least one of the three agents leads twice without a restart
            led(world).pause(2 * SECOND_US)
            world.run_for(8)
        old = led(world)
        old.crash()
        world.run_for(5)
        assert [run.node_id for run in runs_of(world, uid)] == [one.node_id]
        old.start()
        world.run_for(8)
    assert [run.node_id for run in runs_of(world, uid)] == [one.node_id, old.node_id]
    assert {run.status for run in runs_of(world, uid)} <= {Status.SUCCESS, Status.FAILED}
    at_end(world)


def test_a_reboot_job_still_runs_if_the_leader_dies_before_scheduling_it() -> None:
    """A machine reboots. The leader records that in the log, but dies before it schedules the machine's `@reboot` job.
    The next leader runs the job exactly once (P2)."""
    world = formed_cluster(7)
    uid = put(world, "boot", "@reboot", tags={"at": str(follower(world).number)})
    one, old = follower(world), led(world)
    one.crash()
    world.run_for(2)

    def tap(host: Host, effect: effects.Effect) -> bool:
        if host is old and any(row.kind == "reboot" for row in old.agent.state.waiting.values()):
            world.tap = None
            old.crash()
            return True
        return False

    world.tap = tap
    one.start()
    assert world.run_until(lambda: not old.is_up, 30)
    world.run_for(10)
    assert [run.node_id for run in runs_of(world, uid)] == [one.node_id]
    assert runs_of(world, uid)[0].status in (Status.SUCCESS, Status.FAILED)
    at_end(world)
