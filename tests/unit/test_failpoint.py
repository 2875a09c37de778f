"""The agent that tests kill at a step: which step is which, and only the n-th time of it counts."""

from __future__ import annotations

import os
import signal

import pytest

from meshcron.core.effects import Effect, Publish, Send
from meshcron.core.events import Event, MessageReceived, Woke
from meshcron.formats import entries
from meshcron.formats.ledger_messages import Append, Fence, LogHead
from meshcron.formats.messages import ResultAck, Run, RunAck, StartedReport
from tests.integration.mesh.failpoint import STEPS, killer
from tests.unit.runtime.scripted import NODE

FENCE = Fence(0, 1)


def append(entry: entries.Entry) -> Send:
    """What a leader sends of an entry."""
    beat = {"term": 1, "prev_index": 0, "prev_term": 0, "commit_index": 0, "sent_boot_us": 0, "cluster_us": 0}
    return Send(NODE, Append(**beat, heads=(LogHead(1, 1, 0),), payload=(entries.encode(entry),)))


REACHED: dict[str, list[Event | Effect]] = {
    "intent": [append(entries.Intents(0, 0, 0, ()))],
    "run": [Publish("all", Run(FENCE, 0, ())), Send(NODE, Run(FENCE, 0, ()))],
    "run_ack": [MessageReceived(NODE, RunAck(FENCE, ()))],
    "started": [MessageReceived(NODE, StartedReport(()))],
    "result_ack": [Send(NODE, ResultAck((), 0))],
}
OTHERS: list[Event | Effect] = [
    *(Woke(), append(entries.Noop(0, 0, 0)), Send(NODE, RunAck(FENCE, ()))),
    *(MessageReceived(NODE, Run(FENCE, 0, ())), MessageReceived(NODE, ResultAck((), 0))),
]


@pytest.fixture
def killed(monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, int]]:
    """Instead of an end."""
    calls: list[tuple[int, int]] = []
    monkeypatch.setattr(os, "kill", lambda *words: calls.append(words))
    return calls


@pytest.mark.parametrize("step", STEPS)
def test_a_step_is_reached(step: str, killed: list[tuple[int, int]]) -> None:
    """By its own events and effects and no others, and only the n-th time counts."""
    for what in REACHED[step]:
        passing = killer(f"{step}:2")
        others = [other for name, found in REACHED.items() if name != step for other in found]
        for passed in (what, *others, *OTHERS):
            passing(passed)
        assert killed == []
        passing(what)
        passing(what)
        assert killed == [(os.getpid(), signal.SIGKILL)]
        killed.clear()
