"""Elects the leader: the bully order says who tries first, and a majority of durable votes decides.

Safety is Raft's (Ongaro & Ousterhout, figure 2 and sections 5.2, 5.4.1 and 9.6): one durable vote a term, for a log at
least as complete as the voter's own. Everything else here (rank, answers, evidence, stickiness) only says when to try.
"""

from __future__ import annotations

from collections.abc import Callable
from zlib import crc32

from meshcron.core.effects import Send
from meshcron.core.ledger.election_timeout import bounded
from meshcron.core.ledger.interface import Clocks
from meshcron.core.ledger.raft_state import RaftState
from meshcron.core.turn import Turn
from meshcron.formats.ledger_messages import Append, PreVote, PreVoteReply, TakeOver, Vote, VoteReply

Rank = tuple[int, str]
"""(priority, node id): the higher one tries first."""


class Election:
    """The timers and votes of one voter."""

    def __init__(self, raft: RaftState, priority_of: Callable[[str], int], mark_cluster_us: Callable[[], int]) -> None:
        self._raft = raft
        self._priority_of = priority_of
        self._mark_cluster_us = mark_cluster_us
        self._due_boot_us = 0
        self._tries = 0
        self._granted: set[str] = set()
        self._deaf = False
        """A voter of higher rank answered, and then did nothing for a whole timeout. This agent does not wait for its
        next answer."""
        self._gone = ""
        """The leader whose process is gone, as far as this agent has evidence. "" = none."""
        self._lease_lost_term: int | None = None
        """The last term that this agent led until its lease ran out."""
        self._vote_due_boot_us = 0
        """This agent said that it would vote for an asker. It expects the `Vote` until this time."""
        self._hand_over = False
        self._marks: dict[str, int] = {}
        self._walls: dict[str, int] = {}
        self.won = False
        """A majority has voted for this agent. It is set back when this agent begins to lead."""

    # when

    def start(self, turn: Turn) -> None:
        """Begin. The only voter stands at once; several listen first."""
        self._raft.heard_boot_us = turn.now.boot_us
        self._set_timer(turn)
        self._stand_alone(turn)

    def _stand_alone(self, turn: Turn) -> None:
        if self._raft.voters == {self._raft.node_id}:
            self._stand(turn)

    def next_wakeup(self) -> int | None:
        """When to try, or to try again, on the clock that counts suspension."""
        return self._due_boot_us if self._raft.votes and self._raft.role != "leader" else None

    def woke(self, turn: Turn) -> None:
        """Try once the timer says so."""
        if not self._raft.votes or self._raft.role == "leader" or turn.now.boot_us < self._due_boot_us:
            return
        if self._raft.role == "candidate":
            # A majority would have voted for us, and its votes came too late: give them more time.
            self._raft.patience_us = bounded(2 * self._raft.patience_us, self._raft.timing)
        self._set_timer(turn)
        if self._raft.role == "candidate" and self._raft.node_id not in self._granted:
            return  # our own vote is still on its way to a slow disk
        if self._raft.voters == {self._raft.node_id}:
            self._stand(turn)
        else:
            self._ask(turn)

    def heard_leader(self, turn: Turn) -> None:
        self._raft.heard_boot_us = turn.now.boot_us
        self._gone = ""
        self._deaf = False
        self._tries = 0
        self._vote_due_boot_us = 0
        self._set_timer(turn)

    def ignores(self, sender: str, message: Append, turn: Turn) -> bool:
        """Whether to drop an append of the lost leader, because a `Vote` is about to arrive.

        TCP delivers old appends when a cut ends. One of them would make this voter sticky again. The candidate would
        then lack its vote, although the old leader has stepped down.
        """
        raft = self._raft
        return turn.now.boot_us < self._vote_due_boot_us and (sender, message.term) == (raft.leader, raft.term)

    def lease_lost(self) -> None:
        """Note that this agent's lease ran out. For the rest of this term its timer does not grow with the patience.

        Patience is for a leader that may only be slow. This agent knows that it does not lead, and its voters learn
        that only when it asks for their votes.
        """
        self._lease_lost_term = self._raft.term

    def gone(self, node_id: str, turn: Turn) -> None:
        """Take in our own evidence that a process is gone: its host closed our connection and refuses new ones."""
        if node_id != self._raft.leader or self._raft.role != "follower":
            return
        self._gone = node_id
        self._stand_soon(turn)

    def _stand_soon(self, turn: Turn) -> None:
        """Try before the timer says so, but after the voters of higher rank."""
        delay_us = self._place() * self._raft.timing.stand_us + self._dice(self._raft.timing.stand_us // 2)
        self._due_boot_us = min(self._due_boot_us, turn.now.boot_us + delay_us)

    def _set_timer(self, turn: Turn) -> None:
        timing = self._raft.timing
        wait_us = timing.sticky_us + self._place() * timing.rank_us + self._dice(timing.jitter_us)
        if self._raft.term != self._lease_lost_term:
            wait_us = wait_us * self._raft.patience_us // timing.sticky_us
        self._due_boot_us = turn.now.boot_us + wait_us

    def _place(self) -> int:
        """This agent's place among the voters by rank; 0 = the highest."""
        mine = self.rank(self._raft.node_id)
        return sum(self.rank(other) > mine for other in self._raft.voters)

    def _dice(self, below_us: int) -> int:
        """A number that differs from voter to voter and from try to try, and is the same when a seed is replayed."""
        self._tries += 1
        return crc32(f"{self._raft.node_id}|{self._raft.term}|{self._tries}".encode()) % below_us

    def rank(self, node_id: str) -> Rank:
        return self._priority_of(node_id), node_id

    def _lost_leader(self, turn: Turn) -> bool:
        raft = self._raft
        if raft.role == "leader":
            return False
        if not raft.leader or self._gone == raft.leader:
            return True
        return turn.now.boot_us - raft.heard_boot_us >= raft.patience_us

    # asking: would you vote for me?

    def _ask(self, turn: Turn) -> None:
        raft = self._raft
        raft.become("asking")
        self._granted = {raft.node_id}
        message = PreVote(term=raft.term + 1, last_index=raft.log.last_index, last_term=raft.log.last_term)
        for other in sorted(raft.voters - {raft.node_id}):
            turn.at_once(Send(other, message))

    def pre_vote(self, sender: str, message: PreVote, turn: Turn) -> None:
        """Answer a voter that asks who would vote for it."""
        raft = self._raft
        silent_us = turn.now.boot_us - raft.heard_boot_us
        if sender == raft.leader and message.term > raft.term and silent_us >= raft.timing.sticky_us:
            self._gone = sender  # our leader asks for votes: it was restarted, or its lease ran out
        theirs = message.last_term, message.last_index
        ours = raft.log.last_term, raft.log.last_index
        lost = self._lost_leader(turn)
        granted = message.term > raft.term and theirs >= ours and lost
        if granted:
            self._vote_due_boot_us = turn.now.boot_us + raft.timing.vote_us
        standing = False
        if raft.votes and raft.role == "follower" and lost and message.term > raft.term and ours > theirs:
            # The asker lacks entries, so it cannot win. This voter may, and its own timer may be long.
            self._stand_soon(turn)
        if raft.votes and granted and ours >= theirs and self.rank(raft.node_id) > self.rank(sender):
            standing = True
            self._due_boot_us = min(self._due_boot_us, turn.now.boot_us + raft.timing.stand_us)
        term = message.term if granted else raft.term
        turn.at_once(Send(sender, PreVoteReply(term=term, granted=granted, standing=standing)))

    def pre_vote_reply(self, sender: str, message: PreVoteReply, turn: Turn) -> None:
        """Count who would vote for this agent, or let a voter of higher rank stand first. Only voters were asked."""
        raft = self._raft
        if sender not in raft.voters:
            return
        if not message.granted:
            if message.term > raft.term:
                raft.enter_term(message.term, turn)
            return
        if raft.role != "asking" or message.term != raft.term + 1:
            return
        if message.standing and not self._deaf:
            self._deaf = True
            raft.become("follower")
            self._set_timer(turn)
            return
        self._granted.add(sender)
        if raft.is_majority(self._granted):
            self._stand(turn)

    # standing: vote for me

    def _stand(self, turn: Turn) -> None:
        raft = self._raft
        raft.enter_term(raft.term + 1, turn, raft.node_id)
        raft.vote_persist = -1
        self._granted = set()
        self._marks = {raft.node_id: self._mark_cluster_us()}
        self._walls = {raft.node_id: turn.now.wall_us}
        self._set_timer(turn)
        message = Vote(
            term=raft.term,
            last_index=raft.log.last_index,
            last_term=raft.log.last_term,
            hand_over=self._hand_over,
        )
        self._hand_over = False
        for other in sorted(raft.voters - {raft.node_id}):
            turn.after_writes(Send(other, message))

    def persisted(self, n: int) -> None:
        """Our own vote counts once it is durable."""
        raft = self._raft
        if raft.role == "candidate" and 0 < raft.vote_persist <= n:
            self._count(raft.node_id)

    def vote(self, sender: str, message: Vote, turn: Turn) -> None:
        """Vote for a candidate, or refuse. A vote is durable before it is sent."""
        raft = self._raft
        if message.term > raft.term and not message.hand_over and not self._lost_leader(turn):
            return  # sticky: our leader lives, whatever the term
        if message.term < raft.term:
            turn.at_once(Send(sender, VoteReply(term=raft.term, granted=False)))
            return
        if message.term > raft.term:
            raft.enter_term(message.term, turn)
            # The candidate may win without our vote. If we asked for the next term now, we would depose it.
            self._due_boot_us = max(self._due_boot_us, turn.now.boot_us + raft.timing.sticky_us)
        complete = (message.last_term, message.last_index) >= (raft.log.last_term, raft.log.last_index)
        granted = complete and raft.voted_for in ("", sender) and raft.role != "leader"
        if granted and not raft.voted_for:
            raft.enter_term(raft.term, turn, sender)
            self._set_timer(turn)
        reply = VoteReply(
            term=raft.term, granted=granted, mark_cluster_us=self._mark_cluster_us(), wall_us=turn.now.wall_us
        )
        turn.after_writes(Send(sender, reply))

    def vote_reply(self, sender: str, message: VoteReply, turn: Turn) -> None:
        """Count a vote of our term. Only voters were asked."""
        raft = self._raft
        if sender not in raft.voters:
            return
        if message.term > raft.term:
            raft.enter_term(message.term, turn)
        elif raft.role == "candidate" and message.term == raft.term and message.granted:
            self._marks[sender], self._walls[sender] = message.mark_cluster_us, message.wall_us
            self._count(sender)

    def _count(self, node_id: str) -> None:
        self._granted.add(node_id)
        if self._raft.node_id in self._granted and self._raft.is_majority(self._granted):
            self.won = True

    def clocks(self) -> Clocks:
        """What the voters of the last election said about time."""
        return Clocks(dict(self._marks), dict(self._walls))

    def take_over(self, sender: str, message: TakeOver, turn: Turn) -> None:
        """Stand at once, because the leader asks this agent to take its place. The other voters do not wait for the old
        leader."""
        raft = self._raft
        if sender == raft.leader and message.term == raft.term and raft.votes and raft.role == "follower":
            self._hand_over = True
            self._stand(turn)
