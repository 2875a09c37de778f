"""Gathers what agents report of their executions, until it is an entry.

A worker's key lets it into the mesh, so a report is well-formed and no more: an agent speaks for its own executions
only, and what it says must fit into an entry.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from meshcron.core.catalog.state.state import State
from meshcron.core.chunks import json_bytes, pieces
from meshcron.core.ledger.interface import Log
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.model import OUTPUT_TAIL_BYTES
from meshcron.formats import entries
from meshcron.formats.messages import Result, ResultItem, StartedItem, StartedReport

REASON_CHARS_MAX = 1000
"""The longest reason. Ours are a sentence; one as long as a message would not fit into an entry."""

ID_CHARS_MAX = 64
"""The longest id of an execution. Ours have 32."""

STARTED_DELAY_US = 100_000
"""How long the news of a start is held back. Most commands end before, and then their Result says it all."""

RESULTS_BYTES_MAX = 200_000
"""The most bytes of outcomes in one entry, below its 256 KiB."""

STARTED_ITEMS_MAX = 1000
"""The most starts in one entry. Each takes 90 bytes at most, as it holds only an id and an instant."""


class Reports:
    """The outcomes and starts of one term on their way into the log."""

    def __init__(self, shared: Shared, ahead_us: Callable[[str], int]) -> None:
        """`ahead_us`: by how much the wall clock of an agent is ahead of the cluster's time."""
        self._ahead_us = ahead_us
        self._node_id = shared.settings.node_id
        self._state = shared.state
        self._clock = shared.clock
        self._ledger: Log = shared.ledger
        self._results: dict[str, dict[str, ResultItem]] = {}
        """The outcomes by execution, and by the agent whose outbox waits for the acknowledgement ("" = no agent's)."""
        self._started: dict[str, StartedItem] = {}
        self._started_boot_us = 0

    def next_wakeup(self) -> int | None:
        """When the starts that are held back are due, on the clock that counts suspension."""
        if self._started and not self._ledger.syncing:  # else Persisted will find them
            return self._started_boot_us + STARTED_DELAY_US
        return None

    def conclude(self, items: Iterable[ResultItem]) -> None:
        """Take in outcomes that no outbox repeats."""
        self._take("", items)

    def _take(self, sender: str, items: Iterable[ResultItem]) -> None:
        """Keep outcomes, once each, also where an agent repeats them before they are committed."""
        if some := {item.execution_id: item for item in items}:
            self._results.setdefault(sender, {}).update(some)

    def lost(self, items: Iterable[ResultItem]) -> None:
        """Take in outcomes of silent agents, except where the agent's own word waits already."""
        waiting = {execution_id for theirs in self._results.values() for execution_id in theirs}
        self.conclude(item for item in items if item.execution_id not in waiting)

    def started(self, sender: str, message: StartedReport, turn: Turn) -> None:
        if not self._started:
            self._started_boot_us = turn.now.boot_us
        theirs = [one for one in message.items if sender in {self._node_id, owner(self._state, one.execution_id)}]
        ahead_us = self._ahead_us(sender)
        self._started.update(
            {one.execution_id: replace(one, started_wall_us=one.started_wall_us - ahead_us) for one in theirs}
        )

    def result(self, sender: str, message: Result) -> None:
        theirs = (item for item in message.items if may_report(self._state, sender, self._node_id, item))
        ahead_us = self._ahead_us(sender)
        self._take(sender, (set_back(bounded(item), ahead_us) for item in theirs))

    def flush(self, turn: Turn) -> None:
        """Write what is due as entries, but not while the log is written: under load one entry carries many reports."""
        if self._results and not self._ledger.syncing:
            self._flush_results(turn)
        due = turn.now.boot_us >= self._started_boot_us + STARTED_DELAY_US
        if self._started and due and not self._ledger.syncing:
            some = list(self._started.items())[:STARTED_ITEMS_MAX]
            self._ledger.propose(entries.Started(tuple(item for _, item in some)), turn)
            for execution_id, _ in some:
                del self._started[execution_id]

    def _flush_results(self, turn: Turn) -> None:
        """Write one entry for each agent, until they hold as much as one entry may."""
        size = 0
        while self._results and size < RESULTS_BYTES_MAX:
            sender, theirs = next(iter(self._results.items()))
            some = next(pieces(theirs.values(), json_bytes, RESULTS_BYTES_MAX))
            size += sum(map(json_bytes, some))
            for item in some:
                del theirs[item.execution_id]
                self._started.pop(item.execution_id, None)
            if not theirs:
                del self._results[sender]
            self._ledger.propose(entries.Results(self._clock.cluster_us(turn.now), tuple(some), sender), turn)


def owner(state: State, execution_id: str) -> str:
    """Node id of the agent that got an execution, also of one recorded as lost; "" = not known."""
    if execution := state.open.get(execution_id):
        return execution.node_id
    late = state.owed.get(f"late|{execution_id}")
    return late.node_id if late else ""


def may_report(state: State, sender: str, own: str, item: ResultItem) -> bool:
    """Whether an agent may report this outcome: it is one of its own. The leader, `own`, may also report what an
    earlier identity of its machine ran. Everybody may report an execution that is not known any more: that changes
    nothing, and must be acknowledged."""
    if len(item.execution_id) > ID_CHARS_MAX:
        return False
    return sender == own or owner(state, item.execution_id) in {"", sender}


def set_back(item: ResultItem, ahead_us: int) -> ResultItem:
    """An outcome of an agent whose clock is ahead, with its times as the cluster knows them."""
    if not ahead_us:
        return item
    ending = item.ending
    if ending is not None:
        ending = replace(ending, finished_wall_us=ending.finished_wall_us - ahead_us)
    started_wall_us = item.started_wall_us - ahead_us if item.started_wall_us else 0
    return replace(item, started_wall_us=started_wall_us, ending=ending)


def bounded(item: ResultItem) -> ResultItem:
    """An outcome, cut to the length that an honest agent gives it."""
    ending = item.ending
    if ending is not None and len(ending.output_tail) > OUTPUT_TAIL_BYTES:
        item = replace(item, ending=replace(ending, output_tail=ending.output_tail[-OUTPUT_TAIL_BYTES:]))
    return replace(item, reason=item.reason[:REASON_CHARS_MAX]) if len(item.reason) > REASON_CHARS_MAX else item
