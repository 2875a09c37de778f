"""The failure detector: how long a member may be silent before it is considered offline."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from meshcron.core.members.ring import Ring, to_hear
from meshcron.core.timing import LAN, MS
from meshcron.formats.ledger_messages import Fence
from meshcron.formats.messages import Endpoint, Heartbeat, MemberInfo, Profile

VOTERS = frozenset("a")


def beat(pause_us: int) -> Heartbeat:
    profile = Profile(
        node_id="b",
        name="two",
        public_key="",
        endpoint=Endpoint("192.0.2.1", 1, 2, 3),
        tags={},
        facts={},
        incarnation=1,
    )
    return Heartbeat(
        profile=profile,
        fence=Fence(),
        leader="",
        cluster_us=0,
        wall_us=0,
        running=0,
        applied_index=0,
        roster_index=0,
        pause_us=pause_us,
    )


@pytest.mark.parametrize(
    ("pause_ms", "heard_for_ms"),
    [(0, 1000), (250, 1000), (1000, 1750), (3_600_000, 1750), (-5, 1000)],
    ids=["none", "four a second", "one a second", "too long", "nonsense"],
)
def test_a_member_counts_as_alive_until_its_heartbeat_is_750_ms_overdue(pause_ms: int, heard_for_ms: int) -> None:
    """Each member announces when it will send its next heartbeat, and may be 750 ms later than that. If it announces
    more than one second, only one second is granted."""
    ring = Ring("a", LAN)
    ring.start(0)
    ring.on_heartbeat(beat(pause_ms * MS), 0)
    assert ring.is_heard("b", heard_for_ms * MS)
    assert not ring.is_heard("b", heard_for_ms * MS + 1)


@pytest.mark.parametrize(("pause_ms", "late_ms"), [(0, 1400), (250, 1400), (1000, 650)])
def test_a_member_that_announces_a_longer_heartbeat_interval_does_not_count_as_late(
    pause_ms: int, late_ms: int
) -> None:
    """Members with late heartbeats are less eligible to become voters. A member that announces one heartbeat per second
    must not count as later than a member that sends four."""
    ring = Ring("a", LAN)
    ring.start(0)
    ring.on_heartbeat(beat(pause_ms * MS), 0)
    assert ring.late_us("b", 1400 * MS) == late_ms * MS
    assert ring.late_us("b", 100 * MS) == (0 if pause_ms > 250 else 100 * MS)


def test_a_leader_waits_for_a_first_heartbeat_for_ten_seconds_in_which_it_was_not_stalled():
    ring = Ring("a", LAN)
    ring.start(0)
    failed_at_ms = []
    for at_ms in (0, 250, *range(25_000, 36_000, 250)):
        ring.discount_own_pause(at_ms * MS)
        ring.detect_failures(frozenset("ab"), VOTERS, 0, at_ms * MS)
        failed_at_ms += [at_ms] * len(ring.failed)
    assert failed_at_ms[0] == 34_500


def beat_of(node_id, **fields):
    return replace(beat(0), profile=replace(beat(0).profile, node_id=node_id), **fields)


@pytest.mark.parametrize("unheard", [("b",), ()])
def test_a_failed_member_stays_failed_until_the_leader_itself_hears_it(unheard):
    """A member that has just joined or restarted suspects nobody during its first ten seconds, and may not even be
    connected to the failed one. The leader must not conclude from this that the failed member is back."""
    ring, members = Ring("a", LAN), frozenset("abc")
    ring.start(0)
    ring.on_heartbeat(beat(0), 0)
    ring.detect_failures(frozenset("ab"), VOTERS, 0, 2000 * MS)
    ring.detect_failures(frozenset("ab"), VOTERS, 0, 3000 * MS)
    for at_us in range(3000 * MS, 6500 * MS, 250 * MS):
        ring.on_heartbeat(beat_of("c", unheard=unheard), at_us)
        ring.detect_failures(members, VOTERS, 0, at_us)
        assert ring.failed == {"b"}
    ring.on_heartbeat(beat(0), at_us)
    ring.detect_failures(members, VOTERS, 0, at_us)
    assert not ring.failed


@pytest.mark.parametrize("size", [3, 8, 9, 14, 30])
def test_a_silent_member_needs_a_witness_only_if_an_online_member_monitors_it(size):
    """The leader hears a random subset of the members, and none of these suspects anybody."""
    for seed in range(50):
        rng, ids = random.Random(seed), ["a", *(f"{seed}-{at}" for at in range(size - 1))]
        voters = frozenset(ids[: rng.choice((1, 1, 3))])
        infos = [MemberInfo(node_id=one, name=one, number=0, public_key="", voter=one in voters) for one in ids]
        online, ring = rng.sample(ids[1:], rng.randrange(min(size, 5))), Ring("a", LAN)
        for at_us in range(0, 3000 * MS, 250 * MS):
            for one in online if at_us else ids[1:]:
                ring.on_heartbeat(beat_of(one), at_us)
            ring.detect_failures(frozenset(ids), voters, 0, at_us)
        monitored = {one for watcher in online for one in to_hear(watcher, infos, "a")}
        assert ring.failed == set(ids) - {"a", *online, *monitored}


def failed_after_ms(members: int, check_ms: int) -> int:
    """Return when a leader that checks every `check_ms` declares a silent member as failed."""
    ring, node_ids = Ring("a", LAN), frozenset({"a", "b", *map(str, range(members - 2))})
    ring.start(0)
    ring.on_heartbeat(beat(0), 0)
    for now_ms in range(0, 60_000, check_ms):
        ring.detect_failures(node_ids, VOTERS, 0, now_ms * MS)
        if "b" in ring.failed:
            return now_ms
    raise AssertionError


def test_an_overloaded_leader_of_a_large_cluster_waits_ten_seconds_for_a_heartbeat():
    assert [failed_after_ms(20, 250), failed_after_ms(20, 1000), failed_after_ms(3, 1000)] == [1750, 11_000, 3000]


def test_the_downtime_of_a_member_is_counted_from_zero_when_it_returns_and_fails_again():
    ring = Ring("a", LAN)
    for seconds, failed in ((0, "bc"), (10, "b"), (15, "bc"), (20, "bc")):
        ring.adopt_failed(failed, seconds * 1000 * MS)
    assert (ring.failed, ring.long_failed) == ({"b", "c"}, {"b"})
    ring.adopt_failed("", 21_000 * MS)
    assert not ring.long_failed
