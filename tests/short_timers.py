"""The agent of most cluster tests: `python -m tests.short_timers up ...`.

It shortens the waits that only cost a test time, and lengthens the timeouts that a busy machine would trip.
`tests.real_lease` keeps the real timeouts, and `netns/test_zero_config.py` runs agents with all real values.
"""

from __future__ import annotations

from msgspec.structs import replace

from meshcron import cli
from meshcron.core.leader import member_changes, notifier
from meshcron.core.members import ring
from meshcron.core.timing import SLOW
from meshcron.daemon import wiring
from meshcron.domain.constants import SECOND_US

VOTER_SECONDS = 1
"""How long a member must be stable before it votes. The real value is 10."""

HAND_OVER_SECONDS = 3
"""How long a voter of higher priority must be stable before it takes over. The real value is 30."""

NAME_SECONDS = 4
"""How long a member must be silent before another one may take its name. The real value is 30."""

RECOVERY_HOLD_SECONDS = 1
"""How long after a notification a recovery is held. The real value is 60."""

ETCD_LEASE_SECONDS = 4
"""The leader's lease in etcd. The real value is 2. With the 8 of `timing = slow`, a fail-over would miss ticks."""

SUSPECT_BEATS = 8
"""Missed heartbeats before a member is suspected. The real value is 4."""


def override(module: object, name: str, value: object) -> None:
    """Replace a constant of the product. Fails if the constant was renamed."""
    assert hasattr(module, name), name
    setattr(module, name, value)


def override_timing(**times_us: int) -> None:
    """Replace fields of both timing profiles."""
    for name in ("LAN", "SLOW"):
        override(wiring, name, replace(getattr(wiring, name), **times_us))


def shorten_waits() -> None:
    override_timing(stable_us=VOTER_SECONDS * SECOND_US)
    override(member_changes, "HAND_OVER_STABLE_US", HAND_OVER_SECONDS * SECOND_US)
    override(member_changes, "NAME_SILENCE_US", NAME_SECONDS * SECOND_US)
    override(notifier, "RECOVERY_HOLD_US", RECOVERY_HOLD_SECONDS * SECOND_US)


def tolerate_load() -> None:
    """Use the lease of `timing = slow`, so that a stall of two seconds causes no election and fails no member."""
    override_timing(sticky_us=SLOW.sticky_us, lease_us=SLOW.lease_us, fsync_us=SLOW.fsync_us)
    override_timing(etcd_lease_us=ETCD_LEASE_SECONDS * SECOND_US)
    override(ring, "SUSPECT_BEATS", SUSPECT_BEATS)


def main() -> None:
    """Run the command line with short waits and tolerant timeouts."""
    shorten_waits()
    tolerate_load()
    cli.main()


if __name__ == "__main__":
    main()
