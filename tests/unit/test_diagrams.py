"""The state diagrams in the DESIGN.md pages match the transition tables in the code."""

from __future__ import annotations

import pytest

from meshcron.core.ledger.raft_state import RaftState
from meshcron.core.timing import LAN
from meshcron.formats.protocol import PROTOCOL_SCHEMA
from meshcron.formats.rows import BallotRow, LogPosition
from tests.manual import diagrams


def test_the_state_diagrams_in_the_design_pages_match_the_code() -> None:
    """Each state machine in the code is drawn on exactly one page. Run `scripts/manual` to update the diagrams."""
    shown = []
    for path in diagrams.PAGES:
        page = path.read_text(encoding="utf-8")
        assert diagrams.drawn(page) == page, path
        shown += [found[2] for found in diagrams.BLOCK.finditer(page)]
    assert sorted(shown) == sorted(diagrams.TABLES)


def test_updating_a_diagram_replaces_only_the_text_between_its_markers() -> None:
    page = "before\n<!-- made from model.STATUS_CHANGES by scripts/manual -->\nold\n<!-- end -->\nafter\n"
    drawn = diagrams.drawn(page)
    assert "old" not in drawn
    assert drawn.startswith("before\n<!-- made")
    assert drawn.endswith("<!-- end -->\nafter\n")
    assert "  armed --> running: Started\n" in drawn


def test_every_state_in_a_diagram_is_reachable() -> None:
    """In each state diagram of the design pages, every state can be reached from the initial state."""
    # Also, no label may contain a character that ends a label in Mermaid.
    for name, changes in diagrams.TABLES.items():
        states = {state for pair in changes for state in pair}
        reached: set[str | None] = {None}
        while more := {new for old, new in changes if old in reached} - reached:
            reached |= more
        assert reached | {None} == states | {None}, name
        assert not [why for why in changes.values() if ":" in why or ";" in why], "mermaid ends a label there"


def test_an_illegal_raft_role_change_raises_an_assertion_error() -> None:
    """A follower cannot become the leader without being a candidate. Crashing the agent is safer than risking a second
    leader."""
    raft = RaftState("a", LAN, PROTOCOL_SCHEMA, BallotRow(0, ""), [], LogPosition())
    raft.become("follower")
    with pytest.raises(AssertionError, match="follower becomes leader"):
        raft.become("leader")
