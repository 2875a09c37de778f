"""The pause of a machine ends when the machine is removed."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.formats import entries
from tests.unit.core.book import Book
from tests.unit.core.disk import NODE, member, second

OWN = "meshcron.host=agent2"
OTHERS = {"meshcron.host=agent1", "role=web"}

LEAVE = entries.MemberPut(replace(member(2), leaving=True))
REMOVE = entries.MemberRemove(2, second(9))
VOTE = entries.Roster((NODE, member(2).node_id))
TAKE_NAME = entries.MemberPut(replace(member(3), name="agent2"), replaces=2, cluster_us=second(9))
RECOVER = entries.Recovered(member(1), second(9), 1)


def paused_after(steps: list[entries.Entry]) -> set[str]:
    """The tags that are still paused after these entries and a restart."""
    book = Book()
    book.apply(entries.MemberPut(member(2)))
    for tag in (OWN, *sorted(OTHERS)):
        book.apply(entries.Pause(True, second(5), tag=tag, drain=tag == OWN))
    for entry in steps:
        assert not isinstance(book.apply(entry).outcome, Exception)
    book.restart()
    return {tag for tag, pause in book.state.paused_parts.items() if pause.covers(second(9))}


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param([LEAVE, REMOVE], id="removed"),
        pytest.param([LEAVE, TAKE_NAME], id="joins again while it is leaving"),
        pytest.param([VOTE, LEAVE, TAKE_NAME], id="joins again while it still votes"),
        pytest.param([LEAVE, RECOVER], id="a recovery completes the removal"),
    ],
)
def test_the_pause_of_a_machine_ends_with_its_removal(steps):
    assert paused_after(steps) == OTHERS


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param([LEAVE], id="still leaving"),
        pytest.param([TAKE_NAME], id="reinstalled"),
        pytest.param([VOTE, TAKE_NAME, entries.Roster((NODE,)), REMOVE], id="reinstalled voter"),
        pytest.param([RECOVER], id="rejoins after a recovery"),
    ],
)
def test_a_machine_that_is_not_removed_stays_paused(steps):
    assert paused_after(steps) == {OWN, *OTHERS}
