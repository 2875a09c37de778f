"""How long a leader's voters and its own disk are waited for."""

from __future__ import annotations

from meshcron.core.ledger.election_timeout import disk_limit_for, election_timeout_for, lease_for
from meshcron.core.timing import LAN, MS, SLOW


def test_an_idle_machine_has_the_short_times() -> None:
    patience_us = election_timeout_for(2 * MS, LAN)
    assert (patience_us, lease_for(patience_us, LAN), disk_limit_for(patience_us, LAN)) == (937_500, 750_000, 1_250_000)


def test_a_busy_machine_gets_more_time_for_its_voters_and_its_disk() -> None:
    for timing in (LAN, SLOW):
        patience_us = election_timeout_for(timing.sticky_us // 2, timing)
        assert patience_us == 2 * timing.sticky_us
        assert lease_for(patience_us, timing) == 2 * timing.lease_us
        assert disk_limit_for(patience_us, timing) == 2 * timing.fsync_us


def test_a_leader_that_is_gone_is_replaced_within_ten_seconds() -> None:
    assert election_timeout_for(3600 * 1000 * MS, LAN) < 10_000 * MS
