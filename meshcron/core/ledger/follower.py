"""The follower's side of log replication: appends the leader's entries and acknowledges the durable ones (Raft,
5.3)."""

from __future__ import annotations

from meshcron.core.effects import Alarm, Send
from meshcron.core.ledger.election_timeout import bounded
from meshcron.core.ledger.raft_state import RaftState
from meshcron.core.turn import Turn
from meshcron.formats.entries import chain
from meshcron.formats.ledger_messages import Append, Appended, Forgotten, LogHead
from meshcron.formats.rows import LogRow


def _continues(raft: RaftState, head: LogHead, body: bytes) -> bool:
    """Whether an entry follows this log's previous one. That of a voter that was rolled back may replace nothing."""
    return head.crc == chain(raft.log.crc_at(head.index - 1) or 0, head.index, head.term, body)


class Follower:
    """Handles the leader's Append messages on a voter or a learner (a replica that does not vote)."""

    def __init__(self, raft: RaftState) -> None:
        self._raft = raft

    def has_forgotten(self, sender: str, message: Forgotten) -> bool:
        """Whether this agent has really lost log entries that it had acknowledged, as the leader's `message` claims."""
        raft = self._raft
        leads = message.term == raft.term and raft.leader in ("", sender) and raft.role != "leader"
        return leads and message.match_index > raft.log.last_index

    def append(self, sender: str, message: Append, turn: Turn) -> bool:
        """Handle an Append message. Returns False if the sender is not the leader of the current term."""
        raft = self._raft
        if len(message.heads) != len(message.payload):
            return False
        if message.term < raft.term:
            self._respond(sender, message, ok=False, match=0, turn=turn)
            return False
        if message.term > raft.term:
            raft.enter_term(message.term, turn)
        if raft.role == "leader":
            turn.at_once(
                Alarm("two_leaders", f"{sender} also claims to be the leader of term {raft.term}; this is a bug")
            )
            return False
        raft.become("follower")
        raft.leader = sender
        raft.election_timeout_us = bounded(message.election_timeout_us, raft.timing)
        if message.prev_index == 0 and not message.heads and raft.log.last_index:
            # A heartbeat during a snapshot transfer. Reporting the commit index tells the leader when the snapshot is
            # installed, and is safe because committed entries are the same everywhere.
            self._respond(sender, message, ok=True, match=raft.commit_index, turn=turn)
            return True
        conflict = self._conflict(message)
        if conflict is not None:
            self._respond(sender, message, ok=False, match=conflict, turn=turn)
            return True
        if not self._take(message, turn):
            return True
        match = message.prev_index + len(message.heads)
        raft.commit_index = max(raft.commit_index, min(message.commit_index, match))
        self._respond(sender, message, ok=True, match=match, turn=turn)
        return True

    def _conflict(self, message: Append) -> int | None:
        """Run Raft's consistency check on an Append. Returns None if it passes, else the index after which to retry."""
        raft, previous = self._raft, message.prev_index
        if previous <= raft.commit_index:
            return None  # committed entries are the same everywhere
        if previous > raft.log.last_index:
            return raft.log.last_index
        term = raft.log.term_at(previous)
        if term == message.prev_term:
            return None
        first = previous
        while first - 1 > raft.commit_index and raft.log.term_at(first - 1) == term:
            first -= 1
        return first - 1

    def _take(self, message: Append, turn: Turn) -> bool:
        raft = self._raft
        for head, body in zip(message.heads, message.payload, strict=True):
            if head.index <= raft.commit_index:
                continue
            if raft.log.term_at(head.index) == head.term:
                continue
            if head.index <= raft.log.last_index and _continues(raft, head, body):
                raft.truncate(head.index)
            if not raft.take(LogRow(head.index, head.term, head.crc, body), turn):
                turn.at_once(Alarm("log_chain", f"entry {head.index} from the leader does not match this agent's log"))
                return False
        return True

    def _respond(self, to: str, message: Append, *, ok: bool, match: int, turn: Turn) -> None:
        raft = self._raft
        if turn.rows:
            turn.after_writes(Send(to, self._response_to(message, ok=ok, match=match)))
            return
        durable = min(match, raft.durable_index) if ok else match
        turn.at_once(Send(to, self._response_to(message, ok=ok, match=durable)))

    def _response_to(self, message: Append, *, ok: bool, match: int) -> Appended:
        raft = self._raft
        return Appended(
            term=raft.term,
            ok=ok,
            match_index=match,
            sent_boot_us=message.sent_boot_us,
            last_index=raft.log.last_index,
            election_timeout_us=raft.election_timeout_us,
        )
