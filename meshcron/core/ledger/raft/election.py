"""Raft leader election. The voter with the highest rank (priority, then node id) tries first; a majority decides who
wins.

Safety comes from Raft (Ongaro & Ousterhout, figure 2 and sections 5.2, 5.4.1 and 9.6): each voter casts one durable
vote per term, for a log at least as complete as its own. The other rules only affect timing: ranking voters as in the
bully algorithm, starting early when the leader's process has exited, and ignoring candidates while the leader is alive.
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
"""A voter's (priority, node id). The voter with the highest rank starts an election first."""


class Election:
    """The election timer and the vote handling of one voter."""

    def __init__(self, raft: RaftState, priority_of: Callable[[str], int], mark_cluster_us: Callable[[], int]) -> None:
        self._raft = raft
        self._priority_of = priority_of
        self._mark_cluster_us = mark_cluster_us
        self._due_boot_us = 0
        self._tries = 0
        self._granted: set[str] = set()
        self._has_deferred = False
        """True if this agent has already deferred to a higher-ranked voter that then did not win. It does not defer
        again."""
        self._gone = ""
        """The node id of the leader if its process is known to have exited; otherwise ""."""
        self._lease_lost_term: int | None = None
        """The last term in which this agent stepped down because its lease expired."""
        self._vote_due_boot_us = 0
        """After granting a pre-vote, this agent expects the `Vote` request until this time."""
        self._hand_over = False
        self._marks: dict[str, int] = {}
        self._walls: dict[str, int] = {}
        """Each voter's wall clock minus this machine's monotonic clock."""
        self.won = False
        """True once a majority has voted for this agent. Reset when the agent starts to lead."""

    # Election timer

    def start(self, turn: Turn) -> None:
        """Start the election timer. If this agent is the only voter, it becomes a candidate immediately."""
        self._raft.heard_boot_us = turn.now.boot_us
        self._set_timer(turn)
        self._campaign_if_sole_voter(turn)

    def _campaign_if_sole_voter(self, turn: Turn) -> None:
        if self._raft.voters == {self._raft.node_id}:
            self._campaign(turn)

    def next_wakeup(self) -> int | None:
        """Return the monotonic time at which the election timer expires, or None if this agent is the leader or no
        voter."""
        return self._due_boot_us if self._raft.votes and self._raft.role != "leader" else None

    def on_timer(self, turn: Turn) -> None:
        """Start a pre-vote or an election if the election timer has expired."""
        if not self._raft.votes or self._raft.role == "leader" or turn.now.boot_us < self._due_boot_us:
            return
        if self._raft.role == "candidate":
            # The pre-vote succeeded, but the votes did not arrive in time: double the timeout.
            self._raft.election_timeout_us = bounded(2 * self._raft.election_timeout_us, self._raft.timing)
        self._set_timer(turn)
        if self._raft.role == "candidate" and self._raft.node_id not in self._granted:
            return  # this agent's own vote is not durable yet
        if self._raft.voters == {self._raft.node_id}:
            self._campaign(turn)
        else:
            self._start_pre_vote(turn)

    def on_leader_heard(self, turn: Turn) -> None:
        self._raft.heard_boot_us = turn.now.boot_us
        self._gone = ""
        self._has_deferred = False
        self._tries = 0
        self._vote_due_boot_us = 0
        self._set_timer(turn)

    def ignores(self, sender: str, message: Append, turn: Turn) -> bool:
        """Whether to drop an Append from the old leader, because this voter has just granted a pre-vote to a candidate.

        When a partition heals, TCP delivers delayed Appends from a leader that has already stepped down. Accepting one
        would make that leader seem alive, and this voter would then reject the candidate's Vote request.
        """
        raft = self._raft
        return turn.now.boot_us < self._vote_due_boot_us and (sender, message.term) == (raft.leader, raft.term)

    def on_lease_lost(self) -> None:
        """Record that this agent stepped down as leader because its lease expired, so that it starts an election
        sooner.

        For the rest of the term it uses the base election timeout. The extended timeout only protects a leader that may
        be slow, and this agent knows that there is no leader. The other voters learn that only when it requests their
        votes.
        """
        self._lease_lost_term = self._raft.term

    def on_agent_exited(self, node_id: str, turn: Turn) -> None:
        """Start an election early if `node_id`, whose process is known to have exited, is the leader."""
        if node_id != self._raft.leader or self._raft.role != "follower":
            return
        self._gone = node_id
        self._campaign_soon(turn)

    def _campaign_soon(self, turn: Turn) -> None:
        """Shorten the election timer, while still letting voters of higher rank go first."""
        delay_us = self._place() * self._raft.timing.stand_us + self._draw_jitter(self._raft.timing.stand_us // 2)
        self._due_boot_us = min(self._due_boot_us, turn.now.boot_us + delay_us)

    def _set_timer(self, turn: Turn) -> None:
        timing = self._raft.timing
        wait_us = timing.sticky_us + self._place() * timing.rank_us + self._draw_jitter(timing.jitter_us)
        if self._raft.term != self._lease_lost_term:
            wait_us = wait_us * self._raft.election_timeout_us // timing.sticky_us
        self._due_boot_us = turn.now.boot_us + wait_us

    def _place(self) -> int:
        """Return the number of voters that rank higher than this agent."""
        mine = self.rank(self._raft.node_id)
        return sum(self.rank(other) > mine for other in self._raft.voters)

    def _draw_jitter(self, below_us: int) -> int:
        """Return a pseudo-random jitter below `below_us`. It varies by voter and attempt, but is reproducible in
        simulations."""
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
        return turn.now.boot_us - raft.heard_boot_us >= raft.election_timeout_us

    # Pre-vote

    def _start_pre_vote(self, turn: Turn) -> None:
        raft = self._raft
        raft.become("asking")
        self._granted = {raft.node_id}
        message = PreVote(term=raft.term + 1, last_index=raft.log.last_index, last_term=raft.log.last_term)
        for other in sorted(raft.voters - {raft.node_id}):
            turn.at_once(Send(other, message))

    def on_pre_vote(self, sender: str, message: PreVote, turn: Turn) -> None:
        """Handle a PreVote request: tell the sender whether this voter would vote for it."""
        raft = self._raft
        silent_us = turn.now.boot_us - raft.heard_boot_us
        if sender == raft.leader and message.term > raft.term and silent_us >= raft.timing.sticky_us:
            self._gone = sender  # the leader itself requests votes: it has restarted, or its lease has expired
        theirs = message.last_term, message.last_index
        ours = raft.log.last_term, raft.log.last_index
        lost = self._lost_leader(turn)
        granted = message.term > raft.term and theirs >= ours and lost
        if granted:
            self._vote_due_boot_us = turn.now.boot_us + raft.timing.vote_us
        standing = False
        if raft.votes and raft.role == "follower" and lost and message.term > raft.term and ours > theirs:
            # The sender's log is behind, so it cannot win. This voter can, but its own timer may be long.
            self._campaign_soon(turn)
        if raft.votes and granted and ours >= theirs and self.rank(raft.node_id) > self.rank(sender):
            standing = True
            self._due_boot_us = min(self._due_boot_us, turn.now.boot_us + raft.timing.stand_us)
        term = message.term if granted else raft.term
        turn.at_once(Send(sender, PreVoteReply(term=term, granted=granted, standing=standing)))

    def on_pre_vote_reply(self, sender: str, message: PreVoteReply, turn: Turn) -> None:
        """Handle a response to this agent's PreVote request, and start an election once a majority has agreed.

        If a voter of higher rank responds that it will be a candidate itself, this agent lets it go first, but only
        once. Responses from non-voters are ignored.
        """
        raft = self._raft
        if sender not in raft.voters:
            return
        if not message.granted:
            if message.term > raft.term:
                self.yield_to_candidate(message.term, turn)
            return
        if raft.role != "asking" or message.term != raft.term + 1:
            return
        if message.standing and not self._has_deferred:
            self._has_deferred = True
            raft.become("follower")
            self._set_timer(turn)
            return
        self._granted.add(sender)
        if raft.is_majority(self._granted):
            self._campaign(turn)

    def yield_to_candidate(self, term: int, turn: Turn) -> None:
        """Enter a later term. Its candidate may win without this agent's vote, and an election now would depose it."""
        self._raft.enter_term(term, turn)
        self._due_boot_us = max(self._due_boot_us, turn.now.boot_us + self._raft.timing.sticky_us)

    # Voting

    def _campaign(self, turn: Turn) -> None:
        raft = self._raft
        raft.enter_term(raft.term + 1, turn, raft.node_id)
        raft.vote_persist = -1
        self._granted = set()
        self._marks = {raft.node_id: self._mark_cluster_us()}
        self._walls = {raft.node_id: turn.now.wall_us - turn.now.boot_us}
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

    def on_write_persisted(self, n: int) -> None:
        """Count this agent's vote for itself once the write number `n` has made the vote durable."""
        raft = self._raft
        if raft.role == "candidate" and 0 < raft.vote_persist <= n:
            self._count(raft.node_id)

    def on_vote(self, sender: str, message: Vote, turn: Turn) -> None:
        """Handle a Vote request: grant or deny the vote. A vote is persisted before the response is sent."""
        raft = self._raft
        if message.term > raft.term and not message.hand_over and not self._lost_leader(turn):
            return  # leader stickiness: ignore even a higher term while the leader is alive
        if message.term < raft.term:
            turn.at_once(Send(sender, VoteReply(term=raft.term, granted=False)))
            return
        if message.term > raft.term:
            self.yield_to_candidate(message.term, turn)
        complete = (message.last_term, message.last_index) >= (raft.log.last_term, raft.log.last_index)
        granted = complete and raft.voted_for in ("", sender) and raft.role != "leader"
        if granted and not raft.voted_for:
            raft.enter_term(raft.term, turn, sender)
            self._set_timer(turn)
        reply = VoteReply(
            term=raft.term, granted=granted, mark_cluster_us=self._mark_cluster_us(), wall_us=turn.now.wall_us
        )
        turn.after_writes(Send(sender, reply))

    def on_vote_reply(self, sender: str, message: VoteReply, turn: Turn) -> None:
        """Count a vote for the current term. Responses from non-voters are ignored."""
        raft = self._raft
        if sender not in raft.voters:
            return
        if message.term > raft.term:
            raft.enter_term(message.term, turn)
        elif raft.role == "candidate" and message.term == raft.term and message.granted:
            self._marks[sender], self._walls[sender] = message.mark_cluster_us, message.wall_us - turn.now.boot_us
            self._count(sender)

    def _count(self, node_id: str) -> None:
        self._granted.add(node_id)
        if self._raft.node_id in self._granted and self._raft.is_majority(self._granted):
            self.won = True

    def clocks(self, now_boot_us: int) -> Clocks:
        """Return the clock readings that the voters sent with their votes, advanced to the present.

        The election has waited for the disk since, and the cluster's time would otherwise be behind by that much.
        """
        return Clocks(dict(self._marks), {node_id: now_boot_us + ahead_us for node_id, ahead_us in self._walls.items()})

    def take_over(self, sender: str, message: TakeOver, turn: Turn) -> None:
        """Start an election immediately, because the leader is transferring leadership to this agent.

        The other voters then vote without waiting for their election timeout.
        """
        raft = self._raft
        if sender == raft.leader and message.term == raft.term and raft.votes and raft.role == "follower":
            self._hand_over = True
            self._campaign(turn)
