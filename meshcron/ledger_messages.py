"""The messages about the log and its leader (Raft, figure 2), and who may lead: the fence."""

from __future__ import annotations

from zlib import crc32

from msgspec import Struct


class Fence(Struct, frozen=True, order=True, array_like=True):
    """(generation, term): an order with a lower fence than the highest an agent has stored is stale."""

    generation: int = 0
    term: int = 0


_NUMBER_SHIFT = 32


def next_generation(after: int, node_id: str) -> int:
    """The generation that a recovery by this agent opens after another one: the next number and a hash of the node id,
    as one integer that fits 63 bits and keeps the order. So two agents that recover one cluster apart open two
    generations."""
    return generation_number(after) + 1 << _NUMBER_SHIFT | crc32(node_id.encode())


def generation_number(generation: int) -> int:
    """How often the cluster was recovered. People are shown this number."""
    return generation >> _NUMBER_SHIFT


class PreVote(Struct, frozen=True, tag="pre_vote", kw_only=True):
    """Would you vote for me in this term? Grants nothing, changes no term."""

    term: int
    last_index: int
    last_term: int


class PreVoteReply(Struct, frozen=True, tag="pre_vote_reply", kw_only=True):
    """`standing`: I am higher, my log is as complete and I stand myself: wait one timeout (bully's ANSWER)."""

    term: int
    """The term that was asked about; where not granted, the answerer's own."""
    granted: bool
    standing: bool = False


class Vote(Struct, frozen=True, tag="vote", kw_only=True):
    """Vote for me in this term. `hand_over`: the leader itself asked me to stand."""

    term: int
    last_index: int
    last_term: int
    hand_over: bool = False


class VoteReply(Struct, frozen=True, tag="vote_reply", kw_only=True):
    """Sent once the vote is durable. Carries the clocks a new leader goes on from."""

    term: int
    granted: bool
    mark_cluster_us: int = 0
    wall_us: int = 0


class LogHead(Struct, frozen=True, array_like=True):
    """An entry without its body; the bodies are the message's payload."""

    index: int
    term: int
    crc: int


class Append(Struct, frozen=True, tag="append", kw_only=True):
    """The leader's entries after (prev_index, prev_term); without entries: I lead still."""

    term: int
    prev_index: int
    prev_term: int
    commit_index: int
    sent_boot_us: int
    """The leader's own clock; comes back in Appended, for the lease."""
    cluster_us: int
    patience_us: int = 0
    """How long the voters are asked to wait for this leader once it is silent. 0 = as long as they always do."""
    heads: tuple[LogHead, ...] = ()
    payload: tuple[bytes, ...] = ()


class Appended(Struct, frozen=True, tag="appended", kw_only=True):
    """`ok`: durable here up to `match_index`. Not ok: `match_index` is where to try next."""

    term: int
    ok: bool
    match_index: int
    sent_boot_us: int
    last_index: int = -1
    """Where the sender's log ends; it shows nothing durable and proves nothing but a loss. -1 = not told."""
    patience_us: int = 0
    """How long the sender waits for this leader once it is silent. 0 = an older release: as long as it always does."""


class Forgotten(Struct, frozen=True, tag="forgotten", kw_only=True):
    """The leader tells a follower that its log ends before `match_index`, which it has acknowledged in this term. So it
    has lost entries that were counted on, and perhaps a vote, too."""

    term: int
    match_index: int


class TakeOver(Struct, frozen=True, tag="take_over"):
    """The leader to a caught-up voter: stand now; I have stopped."""

    term: int


class SnapshotChunk(Struct, frozen=True, tag="snapshot_chunk", kw_only=True):
    """A piece of the catalog for an agent that is too far behind the log. `number` counts from 0, and the last piece
    says so."""

    term: int
    index: int
    number: int
    table: str
    sha256: str
    last: bool
    payload: tuple[bytes, ...] = ()


class SnapshotWanted(Struct, frozen=True, tag="snapshot_wanted"):
    """Receiver to sender: the next chunk I lack."""

    index: int
    number: int
