"""The times of the mesh, scaled together: `lan` as they stand, `slow` for wireless and far links."""

from __future__ import annotations

from msgspec import Struct

MS = 1000
"""Microseconds in a millisecond."""


class Timing(Struct, frozen=True):
    """The times of the mesh, all in microseconds."""

    beat_us: int = 250 * MS
    """The time between two heartbeats."""
    append_us: int = 100 * MS
    """The time between two appends of an idle leader."""
    sticky_us: int = 750 * MS
    """How long after hearing its leader a voter helps nobody to replace it. The election timer is based on it."""
    rank_us: int = 100 * MS
    """How much longer a voter waits than the voter of the next higher rank."""
    jitter_us: int = 200 * MS
    lease_us: int = 600 * MS
    """A leader steps down when no majority has acknowledged an append sent within this time. It is shorter than
    `sticky_us`, so the old leader stops before a new one can be elected."""
    stand_us: int = 20 * MS
    """How soon a voter of higher rank stands after it has answered. Also the step between ranks where the leader is
    known to be gone."""
    vote_us: int = 250 * MS
    """How long a voter that would vote for an asker waits for its `Vote`, before it follows the lost leader again."""
    fsync_us: int = 1000 * MS
    """A leader whose own disk takes longer than this steps down."""
    stable_us: int = 10_000 * MS
    """How long a member must have been heard without a gap before it may vote."""
    agreed_us: int = 600_000 * MS
    """How long every member must have been heard without a gap before the leader raises the protocol by itself."""
    lost_us: int = 60_000 * MS
    """How long an agent is silent before it may be gone for good. Then what is open on it is `lost`, that is:
    unknown."""


LAN = Timing()
SLOW = Timing(
    beat_us=1000 * MS,
    append_us=400 * MS,
    sticky_us=3000 * MS,
    rank_us=400 * MS,
    jitter_us=800 * MS,
    lease_us=2400 * MS,
    stand_us=80 * MS,
    vote_us=1000 * MS,
    fsync_us=4000 * MS,
)


def earliest(*times_us: int | None) -> int | None:
    """The earliest of the times that are set. It runs after every event, and `min` of a generator is slower."""
    found = None
    for time_us in times_us:
        if time_us is not None and (found is None or time_us < found):
            found = time_us
    return found
