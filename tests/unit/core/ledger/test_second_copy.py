"""A sole voter briefly waits for a learner's copy of each entry, unless the learner is slow, behind or absent."""

from __future__ import annotations

from meshcron.core.ledger.second_copy import LEARNER_TIMEOUT_US, MISSES_MAX, SecondCopy


def warm() -> SecondCopy:
    """Return the SecondCopy of a leader whose log ends with entry 10, which is also durable on its learner."""
    second = SecondCopy()
    assert second.advance(10, 10, 10, 0) == 10
    return second


def missed(second: SecondCopy, first: int, count: int = MISSES_MAX) -> int:
    """Let the learner time out on `count` entries, and return the index of the last one."""
    for index in range(first, first + count):
        assert second.advance(index, 10, index, index * LEARNER_TIMEOUT_US) == index - 1
        assert second.advance(index, 10, index, (index + 1) * LEARNER_TIMEOUT_US) == index
    return first + count - 1


def test_the_leader_commits_an_entry_after_the_learner_has_stored_a_copy() -> None:
    """The leader has stored an entry, and waits a short time for a learner to store it too. When the learner confirms,
    the entry is committed."""
    second = warm()
    assert second.advance(11, 10, 12, 0) == 10
    assert second.next_wakeup() == LEARNER_TIMEOUT_US
    assert second.advance(11, 11, 12, 3_000) == 11
    assert second.advance(11, 12, 12, 4_000) == 11, "the own copy is what counts"
    assert second.next_wakeup() is None


def test_the_leader_waits_at_most_50_ms_for_a_learner_to_store_an_entry() -> None:
    """The 50 ms start when the leader has stored the entry on its own disk. Later entries do not extend the wait."""
    second = warm()
    assert second.advance(11, 10, 12, 0) == 10
    assert second.advance(12, 10, 12, 40_000) == 10
    assert second.advance(12, 10, 12, LEARNER_TIMEOUT_US - 1) == 10
    assert second.advance(12, 10, 12, LEARNER_TIMEOUT_US) == 11
    assert second.next_wakeup() == 40_000 + LEARNER_TIMEOUT_US
    assert second.advance(12, 11, 12, LEARNER_TIMEOUT_US + 1) == 11
    assert second.advance(12, 12, 12, LEARNER_TIMEOUT_US + 2) == 12


def test_a_learner_that_times_out_twice_is_ignored_until_it_has_caught_up() -> None:
    """After two timeouts, the leader commits entries without waiting for the learner. It waits again only when the
    learner has the whole log."""
    second = warm()
    last = missed(second, 11)
    assert second.next_wakeup() is None
    assert second.advance(last + 1, 10, last + 1, 0) == last + 1
    assert second.advance(last + 2, last, last + 2, 0) == last + 2
    assert second.advance(last + 2, last + 2, last + 2, 0) == last + 2
    assert second.advance(last + 3, last + 2, last + 3, 0) == last + 2


def test_the_leader_keeps_waiting_for_a_learner_that_is_only_occasionally_late() -> None:
    """The leader stops waiting for a learner after consecutive timeouts. An acknowledgment that arrives in time resets
    the count."""
    second = warm()
    missed(second, 11, 1)
    assert second.advance(12, 10, 13, 0) == 11
    assert second.advance(12, 12, 13, 1) == 12
    missed_again = second.advance(13, 12, 13, 2)
    assert (missed_again, second.advance(13, 12, 13, 2 + LEARNER_TIMEOUT_US)) == (12, 13)
    assert second.advance(14, 12, 14, LEARNER_TIMEOUT_US + 3) == 13


def test_the_leader_does_not_wait_for_a_learner_that_is_still_catching_up() -> None:
    """The leader normally waits briefly for a learner to store each entry. It commits at once if the learner is new, or
    has been offline."""
    second = SecondCopy()
    assert second.advance(11, 3, 11, 0) == 11
    second = warm()
    second.forget()
    assert second.advance(11, 10, 11, 0) == 11
    assert second.next_wakeup() is None
