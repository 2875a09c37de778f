"""What the rest of the core may assume about each ledger. It asks for these properties, and not for the name."""

from __future__ import annotations

from msgspec import Struct

from meshcron.core.timing import LAN
from meshcron.domain.model import LedgerKind


class Traits(Struct, frozen=True, kw_only=True):
    """The properties in which the ledgers differ."""

    needs_majority: bool
    """Whether a majority of the voters elects the leader and commits entries. Otherwise one voter is enough."""
    leader_admits_itself: bool
    """Whether an agent leads first, and then forms or joins the cluster. Otherwise only a member can lead, and the
    agents decide among themselves who forms the cluster."""
    survives_wipe: bool
    """Whether the log outlives the disks of the agents, so that a voter may return without its data."""
    lease_us: int
    """How much longer a failover takes, because the leader's lease must expire."""


TRAITS: dict[LedgerKind, Traits] = {
    "embedded": Traits(needs_majority=True, leader_admits_itself=False, survives_wipe=False, lease_us=0),
    "etcd": Traits(needs_majority=False, leader_admits_itself=True, survives_wipe=True, lease_us=LAN.etcd_lease_us),
}
