"""The values of the keys `head` and `leader` that a cluster keeps in etcd (core/ledger/etcd/DESIGN.md).

They are stored as encrypted JSON. A new field needs a default, so that older values can still be read.
"""

from __future__ import annotations

from msgspec import Struct

from meshcron.domain.model import LedgerKind

RESTORED = "restored"
"""The reason for a closed head when etcd has lost committed entries: it was restored from a backup, or emptied."""

MOVED = "moved"
"""The reason for a closed head when the cluster has moved to the embedded log."""

OUTLIVED = "outlived"
"""The reason for a closed head when the cluster was recovered elsewhere, usually under another prefix."""

RECOVERING = "recovering"
"""The reason for a closed head while a recovering agent writes its data to etcd."""


class StoredSnapshot(Struct, frozen=True, kw_only=True):
    """A snapshot of the replicated state in etcd. Its chunks have the keys `snapshot/<name>/<number>`."""

    name: str
    """Unique for each upload, so a delayed write never changes another snapshot."""
    index: int
    """The index of the last log entry that the snapshot includes."""
    chunks: int
    size_bytes: int
    """The total size of the chunks before compression."""


class Claim(Struct, frozen=True, kw_only=True):
    """Records which agent has closed the head for `meshcron recover` or `meshcron restore`."""

    node_id: str
    name: str
    generation: int
    """The generation that the recovery begins. The claim is pending while the head has a lower one."""
    ledger: LedgerKind
    """The ledger on which the cluster continues."""
    last: tuple[int, int]
    """The term and index of the last entry that the agent has."""


class Head(Struct, frozen=True, kw_only=True):
    """The value of the key `head`: where the log ends. An entry is committed once the head includes it."""

    cluster: str
    generation: int = 0
    term: int = 0
    """The last term that a leader has opened."""
    leader: str = ""
    """The node id of that leader. It keeps a rival from mistaking this head for the one that it tried to write."""
    sequence: int = 0
    """Increases with each write. No head occurs twice, so a delayed or repeated request changes nothing."""
    index: int = 0
    """The index of the last entry; 0 = the cluster is not formed yet."""
    crc: int = 0
    """The chained CRC of the last entry."""
    snapshot: StoredSnapshot | None = None
    """The current snapshot. etcd has all entries after it, or all entries if there is no snapshot."""
    log_bytes: int = 0
    """The size of the entries that were written since the current snapshot."""
    closed: str = ""
    """Why no agent may lead on this log until the cluster is recovered: one of the reasons above. "" = open."""
    claim: Claim | None = None
    """The last recovery that was prepared on this prefix. Only runtime/recovery uses it."""


class LeaderRecord(Struct, frozen=True, kw_only=True):
    """The value of the key `leader`. The key is attached to its owner's lease, and disappears with the lease."""

    node_id: str
    name: str
    term: int
    gates: tuple[tuple[str, int], ...] = ()
    """The (host, port) pairs of the owner's join port, best first."""
    reachable: int = 0
    """The number of other members whose heartbeats the owner receives."""
