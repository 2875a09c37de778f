"""The driver performs the core's effects in order once their rows are durable, queues events, and keeps one timer."""

from __future__ import annotations

import asyncio
import errno
from typing import Any

import pytest
from structlog.testing import capture_logs

from meshcron.core import effects, events
from meshcron.core.effects import Effect
from meshcron.core.events import Event
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.notices import Message, Notice, Receiver, SendResult
from meshcron.errors import OutcomeUnknown
from meshcron.formats.messages import Endpoint, Hello, Profile, Refused, ResultAck
from meshcron.formats.rows import BallotRow
from meshcron.runtime.driver import EVENTS_PER_ITERATION, NO_DELIVERER
from tests.unit.runtime.scripted import FAR_US, NODE, World, scenario, start

ROW = BallotRow(1, NODE)
OTHER = "b" * 32
ACK = ResultAck(("x",), 1)
HELLO = Hello(
    Profile(
        node_id=OTHER,
        name="two",
        public_key="",
        endpoint=Endpoint("192.0.2.2", 1, 2, 3),
        tags={},
        facts={},
        incarnation=1,
    ),
    "",
    0,
)


# ---- effects


def test_disk_and_process_effects_are_performed_in_order() -> None:

    def steps(world: World) -> None:
        world.core.at_start = [
            effects.Persist(1, (ROW,)),
            start("x"),
            effects.AdoptProcess("y", 7, 8, 9),
            effects.SignalProcess("y", True),
            effects.ForgetProcess("z"),
            effects.Alarm("full", "the disk is full"),
        ]
        world.driver.start()
        assert world.written == [1]
        assert world.did == [("launch", "x"), ("adopt", "y", 7, 8, 9), ("signal", "y", True), ("forget", "z")]

    scenario(steps)


def test_the_driver_passes_messages_and_connection_requests_to_the_network_in_order() -> None:
    """The core returns six network effects, such as sending a message. The driver performs them in the same order."""

    def steps(world: World) -> None:
        wanted: list[Effect] = [
            effects.Connect("c", 0, (), frozenset()),
            effects.SendJoinRequest("192.0.2.1", 8946, HELLO),
            effects.SendSnapshot(OTHER, 3),
            effects.InstallSnapshot(1, 2, 3, 4),
        ]
        world.core.at_start = [effects.Send(OTHER, ACK), effects.Publish("all", ACK), *wanted]
        world.driver.start()
        assert world.core.heard == []
        assert world.did == [
            ("send", OTHER, ACK),
            ("publish", "all", ACK),
            *zip(("connect", "knock", "send snapshot", "install snapshot"), wanted, strict=True),
        ]

    scenario(steps)


def test_the_driver_hands_each_notification_to_the_callback_that_sends_it() -> None:
    """The core asks the driver to send a notification. Before a callback is registered, the driver reports a failed
    delivery. Afterwards, it calls the callback."""
    receiver = Receiver(kind="webhook", to="http://localhost/")
    message = Message(id="m", receiver="ops", notices=(Notice(event="failure", job="backup", at_wall_us=1),))

    def steps(world: World) -> None:
        sent = []
        world.core.at_start = [effects.Deliver(message, receiver)]
        world.driver.start()
        assert world.core.heard == [events.Delivered("m", SendResult(NO_DELIVERER))]
        world.driver.deliver_with(lambda *args_sent: sent.append(args_sent))
        world.core.script = lambda event: [effects.Deliver(message, receiver)] if event == events.Woke() else []
        world.driver.handle(events.Woke())
        assert sent == [(message, receiver)]
        assert world.core.heard[1:] == [events.Woke()]

    scenario(steps)


def test_a_message_that_depends_on_a_write_is_sent_only_after_the_write_is_on_disk() -> None:
    """Otherwise another agent could learn of a change that a crash would undo."""

    def steps(world: World) -> None:
        world.core.at_start = [effects.Persist(1, (ROW,)), effects.Send(OTHER, ACK, after=1)]
        world.driver.start()
        assert world.did == []
        world.driver.on_persisted(1)
        assert world.did == [("send", OTHER, ACK)]

    scenario(steps)


def test_the_driver_reports_a_log_index_as_stored_only_after_its_write_has_finished() -> None:
    """`index_on_disk` is the index of the last log entry whose changes are on disk. It advances when a write finishes,
    or when a snapshot is installed."""

    def steps(world: World) -> None:
        shown = []
        world.core.at_start = [
            effects.Persist(1, (ROW,), 8),
            effects.Persist(2, (ROW,)),
            effects.Persist(3, (ROW,), 9),
            effects.InstallSnapshot(4, 20, 1, 0),
        ]
        world.driver.start()
        shown.append(world.driver.index_on_disk)
        for n in (1, 2, 3, 4):
            world.driver.on_persisted(n)
            shown.append(world.driver.index_on_disk)
        assert shown == [7, 8, 8, 9, 20]

    scenario(steps)


def test_the_driver_passes_written_rows_to_its_callback_once_they_are_on_disk() -> None:
    """A callback is registered with `set_durable_callback`. It is called after each write that advances the log index,
    with the rows of that write."""

    def steps(world: World) -> None:
        heard: list[tuple[object, int]] = []
        world.driver.set_durable_callback(lambda rows: heard.append((rows, len(world.core.heard))))
        world.core.at_start = [
            effects.Persist(1, (ROW,)),
            effects.Persist(2, (ROW, ROW), 9),
            effects.InstallSnapshot(3, 20, 1, 0),
        ]
        world.driver.start()
        world.driver.on_persisted(1)
        assert heard == []
        world.driver.on_persisted(3)
        # The callback runs after the core's Persisted event. A snapshot has no rows.
        assert heard == [((ROW, ROW), 2), ((), 2)]

    scenario(steps)


def test_the_driver_responds_to_a_join_request_before_it_notifies_the_core() -> None:
    """The response is computed first. The core then gets the request as a `HelloHeard` event."""

    def steps(world: World) -> None:
        world.driver.start()
        assert world.driver.on_join_request(HELLO) == Refused("after 0 events")
        assert world.core.heard == [events.HelloHeard(HELLO)]

    scenario(steps)


def test_an_agent_restarts_to_join_another_cluster_only_after_that_decision_is_on_disk() -> None:
    """The core decides to leave its cluster for another one. The driver waits until the decision is written, and then
    calls `on_start_over`."""

    def steps(world: World) -> None:
        world.core.at_start = [effects.Persist(1, (ROW,)), effects.StartOver("this cluster joins another", after=1)]
        world.driver.start()
        assert world.over == []
        world.driver.on_persisted(1)
        assert world.over == ["this cluster joins another"]

    scenario(steps)


def test_an_effect_that_depends_on_a_write_waits_until_the_write_is_on_disk() -> None:
    """The core asks to start two processes, and one of them depends on a write. The other starts at once."""

    def steps(world: World) -> None:
        world.core.at_start = [effects.Persist(1, (ROW,)), start("later", after=1), start("now")]
        world.driver.start()
        assert world.did == [("launch", "now")]
        world.driver.on_persisted(1)
        assert world.did == [("launch", "now"), ("launch", "later")]

    scenario(steps)


def test_each_delayed_effect_is_performed_once_when_its_write_reaches_the_disk() -> None:
    """Three effects wait for writes 1, 2 and 3. Confirming write 2 releases the first two effects. Confirming write 3
    twice releases the third only once."""

    def steps(world: World) -> None:
        world.core.at_start = [start("one", after=1), start("two", after=2), start("three", after=3)]
        world.driver.start()
        world.driver.on_persisted(2)
        assert world.did == [("launch", "one"), ("launch", "two")]
        world.driver.on_persisted(3)
        world.driver.on_persisted(3)
        assert world.did == [("launch", "one"), ("launch", "two"), ("launch", "three")]

    scenario(steps)


def test_an_effect_is_performed_at_once_if_the_write_that_it_needs_is_already_on_disk() -> None:

    def steps(world: World) -> None:
        world.driver.start()
        world.driver.on_persisted(5)
        world.core.script = lambda event: [start("x", after=5)]
        world.driver.handle(events.Woke())
        assert world.did == [("launch", "x")]

    scenario(steps)


def test_the_core_learns_that_a_write_finished_before_the_effects_waiting_for_it_run() -> None:
    """The driver gives the core the `Persisted` event first, and then starts the process that waited for the write.
    Other agents therefore never see a change before the core knows of it."""

    def steps(world: World) -> None:
        world.core.at_start = [start("x", after=1)]
        world.driver.start()
        seen: list[int] = []

        def script(event: Event) -> list[Effect]:
            seen.append(len(world.did))
            return []

        world.core.script = script
        world.driver.on_persisted(1)
        assert world.core.heard == [events.Persisted(1)]
        assert seen == [0]
        assert world.did == [("launch", "x")]

    scenario(steps)


def test_a_message_from_an_agent_to_itself_comes_back_as_an_event() -> None:
    """The core sends a message to its own node id. The driver hands it back as a `MessageReceived` event."""

    def steps(world: World) -> None:
        world.core.at_start = [effects.Send(NODE, ACK), effects.Send(NODE, ACK, after=1)]
        world.driver.start()
        assert world.core.heard == [events.MessageReceived(NODE, ACK)]
        world.driver.on_persisted(1)
        assert world.core.heard[-2:] == [events.Persisted(1), events.MessageReceived(NODE, ACK)]

    scenario(steps)


def test_the_driver_passes_on_the_error_message_when_the_core_asks_the_agent_to_exit() -> None:

    def steps(world: World) -> None:
        world.core.script = lambda event: [effects.Halt("an entry of a kind nobody knows")]
        world.driver.start()
        world.driver.handle(events.Woke())

    assert scenario(steps).halted == ["an entry of a kind nobody knows"]


# ---- events


def test_process_events_reach_the_core_in_batches() -> None:
    """When a thousand processes end at once, the driver passes their events to the core in batches. Other events are
    handled between the batches, so a busy leader can keep its leadership."""

    async def steps(world: World) -> None:
        world.driver.start()
        ends = [events.ProcessLost(f"x{number}", "gone") for number in range(EVENTS_PER_ITERATION + 1)]
        for end in ends:
            world.driver.handle(end)
        world.driver.handle(events.Woke())
        assert world.core.heard == [events.Woke()]
        await asyncio.sleep(0)
        world.driver.handle(events.Woke())
        await asyncio.sleep(0)
        assert world.core.heard == [
            events.Woke(),
            events.ProcessesChanged(tuple(ends[:-1])),
            events.Woke(),
            events.ProcessesChanged(tuple(ends[-1:])),
        ]

    scenario(steps)


def test_an_event_during_a_turn_is_handled_after_that_turn() -> None:
    """The core is never reentered."""

    def steps(world: World) -> None:
        depth: list[int] = []

        def script(event: Event) -> list[Effect]:
            depth.append(1)
            assert len(depth) == 1
            if isinstance(event, events.Woke):
                world.driver.handle(events.PeerGone("x"))
            depth.pop()
            return []

        world.core.script = script
        world.driver.start()
        world.driver.handle(events.Woke())
        assert world.core.heard == [events.Woke(), events.PeerGone("x")]

    scenario(steps)


def test_the_core_learns_of_a_finished_write_only_after_it_has_handled_the_current_event() -> None:

    def steps(world: World) -> None:
        world.core.script = lambda event: (
            [effects.Persist(1, (ROW,)), start("x", after=1)] if isinstance(event, events.Woke) else []
        )
        world.submit = lambda n, rows: world.driver.on_persisted(n)  # type: ignore[method-assign]
        world.driver.start()
        world.driver.handle(events.Woke())
        assert world.core.heard == [events.Woke(), events.Persisted(1)]
        assert world.did == [("launch", "x")]

    scenario(steps)


def test_the_writes_of_an_event_and_of_a_message_to_the_agent_itself_reach_the_writer_together() -> None:
    """The writer would otherwise begin to commit the first write while the core handles the message."""

    def steps(world: World) -> None:
        written_before = []

        def script(event: Event) -> list[Effect]:
            written_before.append(list(world.written))
            if isinstance(event, events.Woke):
                return [effects.Persist(1, (ROW,)), effects.Send(NODE, ACK)]
            return [effects.Persist(2, (ROW,))]

        world.core.script = script
        world.driver.start()
        world.driver.handle(events.Woke())
        assert (written_before, world.written) == ([[], []], [1, 2])

    scenario(steps)


def test_a_snapshot_is_installed_after_the_writes_that_precede_it() -> None:

    def steps(world: World) -> None:
        written_before = []
        world.install_snapshot = lambda _: written_before.extend(world.written)
        world.core.at_start = [effects.Persist(1, (ROW,)), effects.InstallSnapshot(2, 2, 3, 4)]
        world.driver.start()
        assert written_before == [1]

    scenario(steps)


# ---- the timer


def test_the_driver_keeps_only_one_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    """The timer is set once per loop iteration, for the core's next wakeup, and the previous timer is cancelled."""

    async def steps(world: World) -> None:
        handles: list[tuple[float, asyncio.TimerHandle]] = []
        loop = asyncio.get_running_loop()
        call_later = loop.call_later

        def recorded(delay: float, *args: Any) -> asyncio.TimerHandle:
            handles.append((delay, call_later(delay, *args)))
            return handles[-1][1]

        monkeypatch.setattr(loop, "call_later", recorded)
        world.core.wakeup_us = 5 * SECOND_US
        world.driver.start()
        await asyncio.sleep(0)
        world.boot_us = 2 * SECOND_US
        world.driver.handle(events.Woke())
        world.driver.handle(events.Woke())
        await asyncio.sleep(0)
        world.core.wakeup_us = SECOND_US  # passed already
        world.driver.on_persisted(1)
        await asyncio.sleep(0)
        assert [delay for delay, _ in handles] == [5, 3, 0]
        assert [handle.cancelled() for _, handle in handles] == [True, True, False]
        world.driver.close()
        assert handles[-1][1].cancelled()

    scenario(steps)


def test_the_timer_wakes_the_core() -> None:
    """The timer fires repeatedly, for as long as the core requests a wakeup."""

    async def steps(world: World) -> None:
        woken = asyncio.Event()

        def script(event: Event) -> list[Effect]:
            if world.core.heard.count(events.Woke()) == 3:
                world.core.wakeup_us = FAR_US
                woken.set()
            return []

        world.core.script = script
        world.core.wakeup_us = 0
        world.driver.start()
        await asyncio.wait_for(woken.wait(), timeout=10)
        assert world.core.heard == [events.Woke()] * 3

    scenario(steps)


# ---- internal errors


DEFECT = AssertionError("follower becomes leader:\na defect")
LINE = "internal error: AssertionError: follower becomes leader: a defect; the agent exits, jobs keep running"


def fail(*_: object) -> list[Effect]:
    raise DEFECT


def test_an_exception_in_the_core_halts_the_agent() -> None:
    """After an exception in the core, the state in memory may differ from the disk. The agent therefore handles nothing
    more, and logs the traceback."""

    async def steps(world: World) -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: world.did.append(("escaped", context)))
        world.core.at_start = [effects.Persist(1, (ROW,)), start("held", after=1)]
        world.driver.start()
        waiting = asyncio.ensure_future(world.driver.propose(commands.RunJob("job")))
        await asyncio.sleep(0)
        await asyncio.sleep(0)  # the call reaches the core one iteration later

        def script(event: Event) -> list[Effect]:
            world.driver.handle(events.ProcessLost("x", "gone"))
            return fail()

        world.core.script, world.core.wakeup_us = script, 0
        with capture_logs() as lines:
            world.driver.handle(events.Woke())
        heard = list(world.core.heard)
        world.driver.on_persisted(1)
        world.driver.handle(events.Woke())
        await asyncio.sleep(0.02)
        assert world.core.heard == heard
        assert [type(one) for one in heard] == [events.ProposedBatch, events.Woke]
        assert (world.did, world.written, world.halted) == ([], [1], [LINE])
        assert [(one["log_level"], one["exc_info"]) for one in lines] == [("error", DEFECT)]
        assert isinstance(await waiting, OutcomeUnknown)

    scenario(steps)


def test_an_exception_at_the_start_of_the_core_halts_the_agent(monkeypatch: pytest.MonkeyPatch) -> None:
    """No event reaches the core afterwards."""

    def steps(world: World) -> None:
        monkeypatch.setattr(world.core, "start", fail)
        world.driver.start()
        world.driver.handle(events.Woke())
        assert (world.core.heard, world.halted) == ([], [LINE])

    scenario(steps)


def test_an_exception_in_next_wakeup_halts_the_agent(monkeypatch: pytest.MonkeyPatch) -> None:
    """If `next_wakeup` raises, the driver cannot set its timer, and the core would never be woken again."""

    async def steps(world: World) -> None:
        monkeypatch.setattr(world.core, "next_wakeup", fail)
        world.driver.start()
        await asyncio.sleep(0)
        world.driver.handle(events.Woke())
        assert (world.core.heard, world.halted) == ([], [LINE])

    scenario(steps)


@pytest.mark.parametrize(
    ("method", "effect"),
    [
        ("submit", effects.Persist(2, (ROW,))),
        ("connect", effects.Connect("c", 0, (), frozenset())),
        ("send", effects.Send(OTHER, ACK)),
        ("on_leader_changed", effects.Alarm("led", "by another")),
    ],
)
def test_an_exception_while_the_driver_performs_an_effect_halts_the_agent(
    monkeypatch: pytest.MonkeyPatch, method: str, effect: Effect
) -> None:
    """The driver performs no further effect, because it could depend on a write that never happened."""

    def steps(world: World) -> None:
        world.driver.start()
        monkeypatch.setattr(world, method, fail)
        world.core.leader = OTHER
        world.core.script = lambda event: [effect, start("x", after=1)]
        world.driver.handle(events.Woke())
        world.driver.on_persisted(1)
        assert (world.core.heard, world.did, world.halted) == ([events.Woke()], [], [LINE])

    scenario(steps)


@pytest.mark.parametrize(
    ("method", "effect"),
    [
        ("launch", start("y")),
        ("adopt", effects.AdoptProcess("y", 7, 8)),
        ("signal", effects.SignalProcess("y", True)),
        ("forget", effects.ForgetProcess("y")),
    ],
)
def test_an_os_error_for_one_process_does_not_halt_the_agent(
    monkeypatch: pytest.MonkeyPatch, method: str, effect: Effect
) -> None:
    """An operation on a job's process fails because the agent has run out of file descriptors. The agent logs the error
    and continues."""

    def refused(*_: object) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    def steps(world: World) -> None:
        world.driver.start()
        with monkeypatch.context() as patch, capture_logs() as lines:
            patch.setattr(world, method, refused)
            world.core.script = lambda event: [effect, effects.Send(OTHER, ACK)]
            world.driver.handle(events.Woke())
        assert (world.did, world.halted) == ([("send", OTHER, ACK)], [])
        assert [one["effect"] for one in lines] == [type(effect).__name__]
        world.core.script = lambda event: []
        world.driver.handle(events.Woke())
        assert len(world.core.heard) == 2

    scenario(steps)


# ---- shutdown


def test_a_closed_driver_handles_no_events_or_effects() -> None:
    """After the driver is closed, no event reaches the core and no process is started. A request that was still in
    progress ends with `OutcomeUnknown`."""

    async def steps(world: World) -> None:
        world.core.at_start = [start("x", after=1)]
        world.driver.start()
        waiting = asyncio.ensure_future(world.driver.propose(commands.RunJob("job")))
        await asyncio.sleep(0)
        await asyncio.sleep(0)  # the call reaches the core one iteration later
        world.driver.close()
        world.driver.on_persisted(1)
        world.driver.handle(events.Woke())
        assert len(world.core.heard) == 1
        assert world.did == []
        assert isinstance(await waiting, OutcomeUnknown)

    scenario(steps)


def test_a_graceful_shutdown_starts_the_executions_that_only_wait_for_a_disk_write() -> None:
    """The agent is shut down while it writes to disk that it will start two executions. It still starts both, because
    they would otherwise be recorded as lost after the restart."""

    async def steps(world: World) -> None:
        world.core.at_start = [start("x", after=1), effects.Send(OTHER, ACK, after=1), start("y", after=2)]
        world.driver.start()
        ending = asyncio.ensure_future(world.driver.finish())
        await asyncio.sleep(0)
        world.driver.handle(events.Woke())
        world.driver.on_persisted(1)
        await asyncio.sleep(0.01)
        assert not ending.done()
        world.driver.on_persisted(2)
        await ending
        assert world.core.heard == []
        assert world.did == [("launch", "x"), ("launch", "y")]

    scenario(steps)


def test_a_shutdown_after_a_fatal_error_does_not_start_pending_executions() -> None:
    """An internal error or a failed write closes the driver. The shutdown that follows starts no pending execution,
    because the stored state may be wrong."""

    async def steps(world: World) -> None:
        world.core.at_start = [start("x", after=1)]
        world.driver.start()
        world.driver.close()
        await world.driver.finish()
        world.driver.on_persisted(1)
        assert world.did == []

    scenario(steps)


def test_closing_the_driver_during_a_turn_drops_the_queued_events() -> None:
    """This happens when the core halts the agent while it handles an event."""

    def steps(world: World) -> None:
        def script(event: Event) -> list[Effect]:
            world.driver.handle(events.ProcessLost("x", "gone"))
            world.driver.close()
            return []

        world.core.script = script
        world.driver.start()
        world.driver.handle(events.Woke())
        assert world.core.heard == [events.Woke()]

    scenario(steps)


def test_the_network_is_notified_once_of_each_leader_change() -> None:

    def steps(world: World) -> None:
        world.driver.start()
        for leader in ("", OTHER, OTHER, "", NODE):
            world.core.leader = leader
            world.driver.handle(events.Woke())
        assert world.did == [("led by", OTHER), ("led by", ""), ("led by", NODE)]

    scenario(steps)
