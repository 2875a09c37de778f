"""Takes each call that asks for a change through the log, once, and answers it."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from meshcron.core.catalog.fold import DecideAgain
from meshcron.core.catalog.state.audit_log import note_of
from meshcron.core.catalog.state.idempotency import first_answer, outcome_of
from meshcron.core.effects import Respond
from meshcron.core.leader.proposals import Proposals
from meshcron.core.leader.upgrades import Upgrades
from meshcron.core.ledger.interface import Log
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain import commands
from meshcron.domain.model import SECOND_US
from meshcron.errors import MeshcronError, NoLeader, OutcomeUnknown, PreconditionFailed
from meshcron.formats import entries

PATIENCE_US = 4 * SECOND_US
"""How long a call waits for the ticks that come before it, or is decided anew because the state has changed
meanwhile."""


class Asked(Struct):
    """A command that somebody waits for."""

    call_id: str
    command: commands.Command
    key: str = ""
    asked_boot_us: int = 0


class Calls:
    """The calls of one term."""

    def __init__(self, shared: Shared, proposals: Proposals, upgrades: Upgrades) -> None:
        self._name = shared.settings.name
        self._state = shared.state
        self._clock = shared.clock
        self._ledger: Log = shared.ledger
        self._proposals = proposals
        self._upgrades = upgrades
        self._in_log: dict[int, Asked] = {}
        """The calls in the log, by the index of the entry that answers each."""
        self._again: list[Asked] = []
        self.stepping = False
        """A step of the clocks is on its way through the log. The cursor of a job that is stored now would be of the
        old time."""

    def end(self, turn: Turn) -> None:
        """The term is over. Calls that stand in the log may take effect or not."""
        for call in self._in_log.values():
            turn.at_once(Respond(call.call_id, OutcomeUnknown("the leader changed; the write may still take effect")))
        for call in self._again:
            turn.at_once(Respond(call.call_id, NoLeader("this agent does not lead any more")))

    def propose(self, call: Asked, turn: Turn) -> None:
        """Put a command into the log, or refuse it. Only once the term's first entry is applied."""
        if not self._ledger.can_propose(turn.now.boot_us):
            turn.at_once(Respond(call.call_id, NoLeader("the leader is only beginning; try again")))
            return
        if self._state.dissolved:
            turn.at_once(Respond(call.call_id, NoLeader("this cluster goes over to another one; try again")))
            return
        call.asked_boot_us = call.asked_boot_us or turn.now.boot_us
        once = entries.Once(call.key, self._clock.cluster_us(turn.now)) if call.key else None
        if once is not None and (known := first_answer(self._state, once)):
            self._say(call, outcome_of(known), turn)
            return
        stepping = self.stepping and isinstance(call.command, commands.PutJob)
        if stepping or self._proposals.undecided_tick(call.command, turn.now):
            self._take_up_again(call, turn)
            return
        try:
            self._check_unchanged(call.command)
            wanted = self._proposals.entries_for(call.command, turn.now, call.call_id, once)
            if note := note_of(call.command, self._state, self._clock.wall_us(turn.now), self._name):
                wanted[-1] = replace(wanted[-1], note=note)
            index = self._ledger.propose_all(self._upgrades.prepare(wanted, turn.now), turn)
        except MeshcronError as refused:
            turn.after_writes(Respond(call.call_id, refused))
            return
        for entry in wanted:
            self._proposals.proposed(entry)
        self._in_log[index] = call

    def _check_unchanged(self, command: commands.Command) -> None:
        """Raise PreconditionFailed if the resource to replace has changed, or if an entry in the log may change it."""
        if not isinstance(command, commands.PutResource) or (old := command.replaces) is None:
            return
        pending = (call.command for call in self._in_log.values())
        may_change = any(isinstance(one, commands.PutResource | commands.DeleteResource) for one in pending)
        if may_change or self._state.resources.get((old.kind, old.name)) != old:
            raise PreconditionFailed(f"the {old.kind} {old.name!r} may have changed")

    def _take_up_again(self, call: Asked, turn: Turn) -> None:
        """Decide a call again after the next applied entry, within PATIENCE_US."""
        if turn.now.boot_us - call.asked_boot_us > PATIENCE_US:
            turn.after_writes(Respond(call.call_id, NoLeader("the job's ticks are being decided; try again")))
        else:
            self._again.append(call)

    def retry(self, turn: Turn) -> None:
        again, self._again = self._again, []
        for call in again:
            self.propose(call, turn)

    def applied(self, index: int, outcome: object, turn: Turn) -> None:
        """The entry at this index is applied. Answer the call that waits for it."""
        call = self._in_log.pop(index, None)
        if call is None:
            return
        if isinstance(outcome, DecideAgain):
            self._take_up_again(call, turn)
            return
        self._say(call, outcome, turn)

    def _say(self, call: Asked, outcome: object, turn: Turn) -> None:
        """Answer a call, and start the run that a stored job may have asked for. A repeated call does so, too: the
        leader may have died in between."""
        turn.after_writes(Respond(call.call_id, outcome))
        put = call.command
        if isinstance(put, commands.PutJob) and put.run_on_create and isinstance(outcome, commands.JobResponse):
            key = f"{call.key}+run" if call.key else ""
            self.propose(Asked(f"{call.call_id}+run", commands.RunJob(put.job.name, actor=put.actor), key), turn)
