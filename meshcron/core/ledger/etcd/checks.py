"""The checks before an agent leads on etcd: does etcd still have all that was committed, and is the clock right?

Raft needs neither. Its leader has the votes of a majority, which vouch for its log and bring their clocks.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal

from msgspec import Struct

from meshcron.core.clocks import agreed_wall_us
from meshcron.core.ledger.interface import Membership
from meshcron.domain.constants import SECOND_US
from meshcron.formats.entries import chain
from meshcron.formats.etcd_values import MOVED, OUTLIVED, RECOVERING, Head
from meshcron.formats.rows import LogRow

OTHER_CLUSTER = (
    "the prefix in etcd belongs to another cluster ({theirs}; this agent is in {ours}), and was not changed: correct "
    'the setting "ledger", or start with an empty data directory to join that cluster'
)

_RECOVER = 'stop the agents, and run "meshcron recover" on the replica with the newest data'

_COMPARE = 'compare the setting "ledger" (endpoints and prefix) with that of the other machines'

WORKER_AHEAD = (
    "the worker {name} has seen a later leader than etcd has, and rejects this leader's runs; etcd was probably "
    f"restored from a backup: {_RECOVER}"
)


class Position(Struct, frozen=True):
    """A term and a log index that the cluster is known to have reached in a generation."""

    generation: int = 0
    term: int = 0
    index: int = 0

    def merged(self, other: Position) -> Position:
        """Combine two positions. Terms and indexes of different generations cannot be compared."""
        if other.generation != self.generation:
            return other if other.generation > self.generation else self
        return Position(self.generation, max(self.term, other.term), max(self.index, other.index))

    def is_beyond(self, head: Head) -> bool:
        if self.generation != head.generation:
            return self.generation > head.generation
        return self.term > head.term or self.index > head.index


class Expectation(Struct, frozen=True, kw_only=True):
    """What an agent knew before it read the head. What it learns during the read may be newer than the response."""

    membership: Membership
    position: Position
    commit_index: int
    commit_crc: int | None
    """The CRC of the entry at `commit_index`; None if the read does not include the entries after it."""


Verdict = Literal["usable", "unformed", "replace", "closed", "rolled_back", "outlived", "foreign"]
"""What a head means for an agent:

- `usable`: it continues the agent's log.
- `unformed`: no cluster exists yet, and the agent may form one.
- `replace`: the agent is recovering the cluster, and its data replaces that in etcd.
- `closed`: no agent may lead.
- `rolled_back`: etcd has lost committed entries, and the head must be closed.
- `outlived`: the cluster was recovered without this agent.
- `foreign`: the prefix belongs to another cluster.
"""


def verify(head: Head | None, rows: Sequence[LogRow], known: Expectation) -> Verdict:
    """Compare the head, and the entries after the agent's commit index, with what the agent knew before the read."""
    ours = known.membership
    if head is None or not (head.index or head.closed):
        return "replace" if ours.is_recovering else "rolled_back" if ours.cluster else "unformed"
    if not ours.cluster:
        return "closed" if head.closed else "usable"
    if head.cluster != ours.cluster:
        return "replace" if ours.is_recovering and head.closed else "foreign"
    is_newer = head.generation > ours.fence.generation
    if is_newer and ours.has_joined:
        return "outlived"
    is_superseded = head.generation < ours.fence.generation or head.closed == RECOVERING or not head.index
    if ours.is_recovering and is_superseded:
        return "replace"
    if head.closed:
        return "closed"
    if known.position.is_beyond(head) or not _continues(head, rows, known):
        return "outlived" if is_newer else "rolled_back"
    return "usable"


def is_left_open(head: Head | None, cluster: str, generation: int) -> bool:
    """Whether an agent could still lead on this head, although `cluster` was recovered to `generation`.

    A recovery on the same prefix closes the head before its generation exists, and opens it only in that generation.
    """
    if head is None:
        return True
    return not head.closed and (not head.index or (head.cluster == cluster and head.generation < generation))


def _continues(head: Head, rows: Sequence[LogRow], known: Expectation) -> bool:
    """Whether etcd's log includes the agent's committed entries, as far as the response shows.

    After a restore, a new leader may already have written other entries at the same indexes.
    """
    if head.index < known.commit_index:
        return False
    if known.commit_crc is None:
        return True
    if rows:
        return rows[0].crc == chain(known.commit_crc, rows[0].index, rows[0].term, rows[0].body)
    return head.index > known.commit_index or head.crc == known.commit_crc


def why_closed(head: Head) -> str:
    """Explain a closed head to the operator, with the remedy."""
    if head.closed == MOVED:
        return 'this cluster has moved from etcd to the embedded log: remove the setting "ledger"'
    if head.closed == OUTLIVED:
        return (
            'this cluster was recovered on an agent whose setting "ledger" probably differs from this one, so no agent '
            f"leads on this prefix; {_COMPARE}, use that of the recovered agent, and restart this agent"
        )
    if head.closed == RECOVERING:
        return f"another agent is writing the recovered cluster to etcd; if that agent is lost, {_RECOVER}"
    return (
        "etcd lacks entries that this cluster has committed (the prefix is wrong, or etcd was restored or emptied), "
        f"so no agent leads on this prefix; first {_COMPARE}, and correct it if it differs. Only if it is the same "
        f"everywhere, {_RECOVER}"
    )


TRUSTED_US = 30 * SECOND_US
"""How far a wall clock may be from the reference for a new leader to take the time from it."""


def trusted_walls(walls_us: Mapping[str, int], voters: int, etcd_wall_us: int) -> dict[str, int]:
    """Return the wall clocks, by node id, from which a new leader may take the time.

    These are the clocks that agree with a majority of the `voters`, or else those that agree with etcd's clock.
    `voters` is 0 if the agent is not a member, and `etcd_wall_us` is 0 if etcd's time is unknown.
    """
    agreed_us = agreed_wall_us(walls_us.values(), voters) if voters else None
    reference_us = etcd_wall_us if agreed_us is None else agreed_us
    return {id_: wall for id_, wall in walls_us.items() if not reference_us or abs(wall - reference_us) <= TRUSTED_US}
