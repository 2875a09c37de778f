"""Tracks the lost executions whose processes may still be running, until their machines have responded (LOSSES.md)."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from meshcron.core.catalog.outcomes import LATE_MAX
from meshcron.core.catalog.state import policy
from meshcron.core.catalog.state.state import State
from meshcron.domain.model import Execution
from meshcron.domain.reasons import AGENT_SILENT
from meshcron.formats import entries
from meshcron.formats.messages import StopAckItem
from meshcron.formats.pending import DISPLACED


class Inquiries:
    """The lost executions that the leader asks about or kills, during one leader term."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._stops: dict[str, Execution] = {}
        """By id. Their `stop` is `kill`, or `leave` for a question."""
        self.awaited: dict[str, set[str]] = {}
        """The ids of those that may exclude other runs, by node id. Such a machine counts as offline."""
        self.has_changed = False
        """True if `awaited` has gained or lost a machine. The leader resets it."""

    def add(self, final: Execution) -> None:
        """Follow a lost execution, if its process may be running."""
        late = self._state.late.get(final.id)
        lost = late.lost if late else final
        if lost.stop == DISPLACED or (lost.stop == "kill" and lost.reason.startswith(AGENT_SILENT)):
            self._stops[lost.id] = replace(lost, stop="kill")
        elif late and policy.may_reopen(self._state, late) and not self._may_be_forgotten(lost):
            self._stops[lost.id] = replace(lost, stop="leave")
            job = self._state.jobs[lost.uid].job
            if (job.lock or job.concurrency != "allow" or not late.is_counted) and not lost.is_local:
                self.has_changed |= lost.node_id not in self.awaited
                self.awaited.setdefault(lost.node_id, set()).add(lost.id)
        if len(self._stops) > LATE_MAX:
            self._remove(next(iter(self._stops)))

    def _may_be_forgotten(self, lost: Execution) -> bool:
        """Whether a recovery may have erased the only record of a start. `not_started` would then repeat the run."""
        predates_recovery = not lost.reason.startswith(AGENT_SILENT) or lost.index < self._state.recovered.entry_index
        return predates_recovery and not lost.started_wall_us

    def on_entry_applied(self, entry: entries.Entry) -> None:
        if self._stops and isinstance(entry, entries.Started | entries.Results):
            for item in entry.items:
                self._review(item.execution_id)

    def _review(self, execution_id: str) -> None:
        """End a question that the log has settled. If the execution was displaced, a kill follows."""
        lost, late = self._stops.get(execution_id), self._state.late.get(execution_id)
        if lost and lost.stop != "kill" and not (late and policy.may_reopen(self._state, late)):
            self._remove(execution_id)
            if late:
                self.add(late.lost)

    def on_stop_ack(self, sender: str, item: StopAckItem) -> None:
        """End an inquiry, unless a report follows. After a recovery, the machine may have sent its result already."""
        lost = self._stops.get(item.execution_id)
        if lost is None or lost.node_id != sender or item.state == "running":
            return
        has_result = item.state == "ended" and lost.stop != "kill" and lost.reason.startswith(AGENT_SILENT)
        if not has_result:
            self._remove(lost.id)

    def stops(self, is_heard: Callable[[str], bool]) -> list[Execution]:
        """Return the questions and kills to send to the machines that are online."""
        for lost in [lost for lost in self._stops.values() if is_heard(lost.node_id)]:
            self._review(lost.id)
        return [lost for lost in self._stops.values() if is_heard(lost.node_id)]

    def _remove(self, execution_id: str) -> None:
        node_id = self._stops.pop(execution_id).node_id
        if node_id in self.awaited:
            self.awaited[node_id].discard(execution_id)
            if not self.awaited[node_id]:
                del self.awaited[node_id]
                self.has_changed = True
