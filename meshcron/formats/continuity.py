"""What agents store and exchange to decide whether a restore or a recovery may replace their cluster's data."""

from __future__ import annotations

from msgspec import Struct


class Gap(Struct, frozen=True, order=True, array_like=True):
    """A period in which the cluster is not known to have had a leader."""

    from_cluster_us: int
    until_cluster_us: int
    offset_us: int
    """Wall time minus cluster time when the period began."""


class Beginning(Struct, frozen=True, order=True, array_like=True):
    """When the first agent of a generation started."""

    generation: int
    cluster_us: int
    data_cluster_us: int
    """When the data from which it continued last had a leader; 0 = unknown."""


class Age(Struct, frozen=True, array_like=True):
    """How long ago the sender's generation began. Unlike a time, this does not depend on a correct clock."""

    age_us: int
    wall_us: int
    """The sender's current wall time."""
    data_cluster_us: int
    """As in `Beginning`."""
    is_exact: bool = True
    """False if the generation has had a gap, whose length may depend on a wall clock."""


class Rival(Struct, frozen=True, order=True, array_like=True):
    """A later generation that this cluster does not follow."""

    is_unclear: bool
    """True if it is unknown which side has the newer data, so that both keep running."""
    found_wall_us: int
    generation: int
    host: str
    """The address of one of its agents."""


class Continuity(Struct, frozen=True, array_like=True):
    """The part of the record that the members share."""

    gaps: tuple[Gap, ...] = ()
    beginning: Beginning | None = None
    rivals: tuple[Rival, ...] = ()


class StoredContinuity(Struct, frozen=True, array_like=True):
    """An agent's record, as it is on disk."""

    shared: Continuity = Continuity()
    led_cluster_us: int = 0
    """The last time at which the agent knew of a leader; 0 = never."""
    offset_us: int = 0
    """Wall time minus cluster time at that moment."""
