"""Result reports: which agents may send them, their size limits, and how they are batched into entries."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core.leader.placement.intents import IntentBuilder
from meshcron.core.leader.reports import ID_CHARS_MAX, REASON_CHARS_MAX, Reports, bounded, may_report, owner
from meshcron.core.leader.scheduling.hand_backs import HandBacks
from meshcron.core.turn import Turn
from meshcron.domain.constants import OUTPUT_TAIL_BYTES
from meshcron.domain.model import Usage
from meshcron.formats.entries import Results
from meshcron.formats.messages import Result, ResultItem
from tests.unit.core.disk import NODE, ending
from tests.unit.core.lab import Lab

OTHER = "f" * 32


@pytest.fixture
def lab() -> Lab:
    """A leader with one open execution on its own machine."""
    lab = Lab().start()
    lab.put(schedule="@manually")
    lab.run()
    return lab


def test_only_the_leader_or_the_executing_agent_may_report_the_result_of_an_execution(lab: Lab) -> None:
    """A third member may not report the result of a known execution. An unknown execution belongs to no agent, so any
    member may report it."""
    item = ResultItem(execution_id=lab.only().id, kind="ended")
    state = lab.agent.state
    assert owner(state, item.execution_id) == NODE
    assert may_report(state, NODE, "leader", item)
    assert may_report(state, "leader", "leader", item)
    assert not may_report(state, OTHER, "leader", item)
    unknown = replace(item, execution_id="0" * 32)
    assert owner(state, unknown.execution_id) == ""
    assert may_report(state, OTHER, "leader", unknown)
    # An overlong execution ID is refused.
    assert not may_report(state, OTHER, "leader", replace(item, execution_id="0" * (ID_CHARS_MAX + 1)))


def test_the_leader_truncates_a_reported_result_only_if_it_is_too_large() -> None:
    """If the output is too long, its end is kept. If the failure reason is too long, its beginning is kept."""
    honest = ResultItem(execution_id="x", kind="failed", reason="no such user: bob", ending=ending())
    assert bounded(honest) is honest
    tail = "a" * OUTPUT_TAIL_BYTES + "end"
    long = replace(honest, reason="why " * 1000, ending=replace(ending(), output_tail=tail))
    cut = bounded(long)
    assert cut.ending is not None
    assert cut.ending.output_tail == tail[3:]
    assert cut.reason == long.reason[:REASON_CHARS_MAX]


def test_the_leader_writes_all_results_from_one_agent_in_a_single_log_entry(lab: Lab) -> None:
    """Three agents report 100 results each, and repeat some of them. The leader writes one entry for each agent,
    without the duplicates."""
    agent = lab.agent
    reports = Reports(agent.shared, lambda _: 0, HandBacks(agent.state, IntentBuilder(agent.state, agent.clock)))
    agents = ["a", "b", "c"]
    for number in [*range(100), 0, 1]:
        for sender in agents:
            reports.on_result(sender, Result((ResultItem(execution_id=f"{sender}{number}", kind="ended"),)))
    before = len(agent.ledger.waiting_entries())
    reports.flush(Turn(lab.now()))
    written = [one for one in agent.ledger.waiting_entries()[before:] if isinstance(one, Results)]
    assert [(one.sender, len(one.items)) for one in written] == [("a", 100), ("b", 100), ("c", 100)]


@pytest.mark.parametrize(
    ("usage", "is_kept"),
    [(Usage(5, 6), True), (Usage(-1), False), (Usage(5, 2**63), False)],
)
def test_the_leader_keeps_only_plausible_usage(usage: Usage, is_kept: bool) -> None:
    plain = ResultItem(execution_id="x", kind="ended", ending=ending())
    measured = replace(plain, ending=replace(ending(), usage=usage))
    assert bounded(measured) == (measured if is_kept else plain)
