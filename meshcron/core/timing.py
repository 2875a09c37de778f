"""The timeouts and intervals of the cluster protocol: `lan` by default, `slow` for wireless and long-distance links."""

from __future__ import annotations

from msgspec import Struct

MS = 1000
"""Microseconds in a millisecond."""


class Timing(Struct, frozen=True):
    """The timeouts and intervals of the cluster protocol, in microseconds."""

    beat_us: int = 250 * MS
    """The heartbeat interval: the leader's, and the shortest of the other members."""
    pause_us: int = 1000 * MS
    """The longest interval between the heartbeats of other members, and between the Appends to a learner."""
    append_us: int = 100 * MS
    """The interval between the empty Appends to a follower that is behind or has not responded."""
    sticky_us: int = 750 * MS
    """The base election timeout. For this long after a message from its leader, a voter rejects other candidates."""
    rank_us: int = 100 * MS
    """The extra election delay for each voter of higher rank."""
    jitter_us: int = 200 * MS
    lease_us: int = 600 * MS
    """The leader's lease: it steps down unless a majority has acknowledged an Append sent within this time. The lease
    is shorter than `sticky_us`, so the old leader stops before a new one can be elected."""
    stand_us: int = 20 * MS
    """How soon a higher-ranked voter starts its own election after it responds to a pre-vote. Also the delay per rank
    when the leader's process is known to have exited."""
    vote_us: int = 250 * MS
    """How long a voter that granted a pre-vote waits for the `Vote` request, before it accepts its old leader again."""
    fsync_us: int = 1000 * MS
    """A leader steps down if a write to its own disk takes longer than this."""
    etcd_lease_us: int = 2000 * MS
    """The duration of the leader's lease in etcd, in whole seconds. etcd grants no less than 2 s by default."""
    stable_us: int = 10_000 * MS
    """How long a member must be continuously online before it may become a voter."""
    agreed_us: int = 600_000 * MS
    """How long each member must have run a new version before the leader raises the protocol automatically."""
    lost_us: int = 60_000 * MS
    """How long an agent must be unreachable before its unfinished executions are recorded as `lost` (result
    unknown)."""


LAN = Timing()
SLOW = Timing(
    beat_us=1000 * MS,
    pause_us=4000 * MS,
    append_us=400 * MS,
    sticky_us=3000 * MS,
    rank_us=400 * MS,
    jitter_us=800 * MS,
    lease_us=2400 * MS,
    stand_us=80 * MS,
    vote_us=1000 * MS,
    fsync_us=4000 * MS,
    etcd_lease_us=8000 * MS,
)


def next_multiple(after_us: int, every_us: int) -> int:
    """Return the first multiple of `every_us` after `after_us`. Timers that use it share their wake-ups."""
    return after_us - after_us % every_us + every_us


def earliest(*times_us: int | None) -> int | None:
    """Return the earliest of the times that are not None. This runs after every event, and is faster than `min`."""
    found = None
    for time_us in times_us:
        if time_us is not None and (found is None or time_us < found):
            found = time_us
    return found
