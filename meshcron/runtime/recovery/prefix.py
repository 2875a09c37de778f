"""The etcd side of `meshcron recover` and `meshcron restore`: inspects a cluster's prefix, and claims it.

A recovery on etcd has two steps. The command closes the head with a claim, so that no other agent can lead. At its next
start, the claiming agent replaces the data in etcd with its own, and opens the head (core/ledger/etcd/DESIGN.md).
That step overwrites the prefix, so all checks against the loss of data are made here.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING

from msgspec.structs import replace

from meshcron.errors import StartRefused
from meshcron.formats.entries import chain
from meshcron.formats.etcd_values import MOVED, RECOVERING, Claim, Head
from meshcron.formats.ledger_messages import generation_number
from meshcron.formats.rows import KeyedRow, Loaded, LogRow
from meshcron.net.keys import ClusterKey
from meshcron.runtime.recovery.survivors import Held
from meshcron.store.snapshot import open_chunk
from meshcron.text.etcd_url import EtcdUrl

if TYPE_CHECKING:
    from meshcron.runtime.etcd.journal import Journal, View

LEASE_MARGIN_SECONDS = 3.0
"""How long the leader key may outlast its lease. etcd extends all leases when it starts or elects its own leader."""

POLL_SECONDS = 0.2


def refused(why: str) -> StartRefused:
    """Build the error of a command that has changed neither the data directory nor etcd."""
    return StartRefused(f"nothing was changed: {why}")


def pending_claim(head: Head | None) -> Claim | None:
    """Return the claim of a recovery that has not replaced the data in etcd, if there is one."""
    return head.claim if head and head.claim and head.claim.generation > head.generation else None


def has_data(head: Head) -> bool:
    """Whether etcd has the snapshot and the log of `head`. It has neither while a recovery is replacing them."""
    return bool(head.index) and (head.closed != RECOVERING or pending_claim(head) is not None)


def why_claimed(claim: Claim) -> str:
    """Explain a pending claim on another machine, with the remedy."""
    if claim.ledger == "embedded":
        return f'the cluster was moved to the embedded log on {claim.name}; remove the setting "ledger" here'
    return f'a recovery has begun on {claim.name}; start that agent first, or repeat "meshcron recover" there'


class Prefix:
    """One cluster's keys in etcd, as of the last `read`. All methods block, and raise StartRefused if etcd fails."""

    def __init__(self, journal: Journal, url: EtcdUrl, lease_seconds: float) -> None:
        self._journal = journal
        self._lease_seconds = lease_seconds
        self._view: View
        self.url = url

    def read(self) -> Head | None:
        """Read the head. Returns None if the prefix is empty."""
        self._view = self._journal.read()
        return self._view.head

    def require_no_leader(self) -> None:
        """Raise StartRefused if an agent leads the cluster. Waits for the lease of a stopped leader to expire.

        The head of the last `read` stays the basis of `claim`.
        """
        deadline = time.monotonic() + self._lease_seconds + LEASE_MARGIN_SECONDS
        view = self._view
        while view.leader:
            if view.head != self._view.head or time.monotonic() > deadline:
                raise refused(f"{view.leader.name} leads the cluster on {self.url}; stop all replicas first")
            time.sleep(POLL_SECONDS)
            view = self._journal.read()

    def why_not_from(self, ours: Held) -> str:
        """Return why the cluster must not continue from the data `ours`, with the remedy, or "" if it may."""
        head = self._view.head
        if head is None:
            return ""
        if head.cluster != ours.cluster:
            return self.belongs_to_another(head)
        claim = pending_claim(head)
        if claim and claim.node_id != ours.node_id and claim.generation > ours.generation:
            if claim.ledger == "embedded":
                return why_claimed(claim)
            if claim.last > ours.last:
                return (
                    f"a recovery with newer data has begun on {claim.name} (entry {claim.last[1]}, here "
                    f"{ours.last[1]}); start that agent, or if it is lost, choose an empty prefix"
                )
        if head.generation > ours.generation:
            remedy = "start this agent"
            if head.closed:
                remedy = "run the command on a newer replica, or if all are lost, "
                remedy += "with an empty data directory" if has_data(head) else "choose an empty prefix"
            number = generation_number(head.generation)
            return f"the cluster was recovered without this agent (generation {number}), so its data is old; {remedy}"
        return ""

    def belongs_to_another(self, head: Head) -> str:
        """Return the error message for a prefix whose `head` is that of another cluster."""
        return f'{self.url} belongs to another cluster ({head.cluster[:12]}); choose another prefix in "ledger"'

    def missing_entries(self, ours: Held, loaded: Loaded) -> list[LogRow]:
        """Return the entries in etcd that a replica's database lacks. They replace any uncommitted entries there.

        Raises StartRefused if etcd has compacted some of them, or if the two logs have diverged.
        """
        head = self._view.head
        if head is None or head.generation < ours.generation or not has_data(head):
            return []
        applied, _, applied_crc = map(int, loaded.meta["applied"].split())
        crcs = {applied: applied_crc} | {row.index: row.crc for row in loaded.log}
        if head.index <= ours.last[1] and crcs.get(head.index, head.crc) == head.crc:
            return []
        after = max(applied, head.snapshot.index if head.snapshot else 0)
        rows = self._journal.read_log(head, after) if after in crcs else []
        if rows and rows[0].crc == chain(crcs[after], rows[0].index, rows[0].term, rows[0].body):
            return rows
        if after > applied:
            other = "with an empty data directory" if head.closed else "after this agent has run and caught up"
            raise refused(
                f"this agent's data (entry {ours.last[1]}) is older than the log in etcd (entry {head.index}); run the "
                f"command on a newer replica, or {other}"
            )
        raise refused(
            f"this agent's log and the log in {self.url} have diverged; to keep etcd's data, use an empty data "
            f"directory; to keep this agent's, stop all replicas, run {self.delete_command}, and repeat the command"
        )

    def contents(self) -> tuple[list[KeyedRow], list[LogRow]]:
        """Return the rows of the snapshot, and the log entries after it."""
        head = self._view.head
        assert head is not None
        chunks = self._journal.read_snapshot(head.snapshot) if head.snapshot else ()
        rows = [row for chunk in chunks for row in open_chunk(chunk)]
        return rows, self._journal.read_log(head, head.snapshot.index if head.snapshot else 0)

    def require_unused(self, cluster: str | None) -> None:
        """Raise StartRefused unless a restore may take the prefix. `cluster` is the restored id, or None for a drill.

        It may if the prefix has no data, or only the data that the same cluster left when it moved to the embedded log.
        """
        head = self.read()
        if head is None:
            return
        if cluster not in (None, head.cluster):
            raise refused(self.belongs_to_another(head))
        if has_data(head) and not (cluster and head.closed == MOVED):
            raise refused(
                f"{self.url} still has a cluster (entry {head.index}), which may be newer than the backup; to restore "
                f'anyway, choose another prefix in "ledger", or delete this one with {self.delete_command}'
            )
        self.require_no_leader()

    @property
    def delete_command(self) -> str:
        """The command that deletes this cluster's keys, in quotes. The slash spares prefixes that begin like this."""
        return f'"etcdctl del --prefix {self.url.prefix}/"'

    @property
    def generation(self) -> int:
        """The highest generation that the head names."""
        head = self._view.head
        return max(head.generation, head.claim.generation if head.claim else 0) if head else 0

    def claim(self, cluster: str, claim: Claim, *, discard: bool = False) -> None:
        """Close the head for `claim`, unless it has changed since `read`. With `discard`, etcd's data is given up."""
        from meshcron.runtime.etcd.errors import Superseded  # noqa: PLC0415 - the embedded log never loads the client

        old = self._view.head or Head(cluster=cluster)
        head = old if has_data(old) and not discard else Head(cluster=cluster, term=old.term)
        closed = MOVED if claim.ledger == "embedded" else RECOVERING
        head = replace(head, sequence=old.sequence + 1, closed=closed, claim=claim)
        try:
            self._journal.close_head(self._view.version, head, unless_led=True)
        except Superseded:
            raise refused(f"another agent is writing to {self.url}; stop all replicas, and try again") from None


OpenPrefix = Callable[[ClusterKey], AbstractContextManager[Prefix]]
"""Connects to the configured prefix with a cluster key."""
