"""The checks accept small histories that the manual allows, and reject them after one detail is doctored."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.histories import guarantees
from tests.histories.clients import Attempt, Outcome, Request, Response
from tests.histories.faults import Injection
from tests.histories.linearizability import Checker, Job, Operation, Verdict
from tests.histories.workloads.exclusion import overlaps
from tests.histories.workloads.runs import START_NS, Record, is_explained, was_killed_at_its_start

pytestmark = pytest.mark.named

OLD, NEW = Job(("old", "", "", "")), Job(("new", "", "", ""))
MERGED = Job(("new", "other", "", ""))
DISABLED = replace(MERGED, disabled=True)

HISTORY = {
    "create": Operation("create", Outcome.OK, 10, 11, "a", value="old", shown=OLD, revision=1),
    "second create": Operation("create", Outcome.PRECONDITION_FAILED, 20, 21, "b", value="refused"),
    "put": Operation("put if unchanged", Outcome.OK, 30, 35, "a", value="new", expected="old", shown=NEW, revision=2),
    "concurrent read": Operation("read", Outcome.OK, 33, 34, "b", shown=OLD, revision=1),
    "read": Operation("read", Outcome.OK, 40, 41, "b", shown=NEW, revision=2),
    "stale read": Operation("read", Outcome.OK, 42, 43, "c", shown=OLD, revision=1, is_local=True),
    "late patch": Operation("patch", Outcome.UNKNOWN, 44, 45, "c", field=1, value="other"),
    "lost patch": Operation("patch", Outcome.UNKNOWN, 46, 47, "c", field=2, value="lost"),
    "read before the patch": Operation("read", Outcome.OK, 50, 51, "b", shown=NEW, revision=2),
    "toggle": Operation("toggle", Outcome.OK, 60, 61, "a", shown=DISABLED, revision=4),
    "delete": Operation("delete", Outcome.OK, 70, 71, "b", shown=DISABLED),
    "last read": Operation("read", Outcome.NOT_FOUND, 80, 81, "a"),
}

FORGERIES = {
    "a consistent read is stale": ("stale read", {"is_local": False}, "writes_and_consistent_reads"),
    "a deleted job returns": ("last read", {"outcome": Outcome.OK, "shown": DISABLED}, "writes_and_consistent_reads"),
    "a local read invents data": ("stale read", {"shown": Job(("refused", "", "", ""))}, "writes_and_local_reads"),
    "a local read misses its agent's write": ("stale read", {"agent": "a"}, "misses its agent's own write"),
    "a job is created twice": (
        "second create",
        {"outcome": Outcome.OK, "shown": Job(("refused", "", "", ""))},
        "writes",
    ),
    "If-Match is ignored": ("put", {"expected": "older"}, "writes"),
    "a rejected write takes effect": ("late patch", {"outcome": Outcome.REJECTED}, "writes"),
    "a toggle is applied twice": ("toggle", {"shown": MERGED}, "writes"),
    "an acknowledged write is lost": ("delete", {"shown": MERGED}, "writes"),
}
"""For each forgery: the operation, its false details, and the first check that must fail."""


def test_concurrent_reads_stale_local_reads_and_unknown_outcomes_are_legal(checker: Checker) -> None:
    assert guarantees.violations(checker, "job", list(HISTORY.values())) == []


@pytest.mark.parametrize("forgery", FORGERIES)
def test_a_doctored_history_is_rejected(checker: Checker, forgery: str) -> None:
    name, details, check = FORGERIES[forgery]
    doctored = HISTORY | {name: replace(HISTORY[name], **details)}
    found = guarantees.violations(checker, "job", list(doctored.values()))
    assert found
    assert found[0].startswith(f"job: {check}: ")
    assert "undecided" not in found[0]


def test_the_explanation_ends_with_the_first_impossible_response(checker: Checker) -> None:
    stale = replace(HISTORY["read"], shown=OLD)
    doctored = guarantees.writes_and_consistent_reads(list((HISTORY | {"read": stale}).values()))
    assert checker.explain(doctored) == [HISTORY["create"], HISTORY["put"], stale]


def test_a_search_that_times_out_is_a_violation(checker: Checker, monkeypatch: pytest.MonkeyPatch) -> None:
    """Forty writes with an unknown outcome have too many orders to rule out all of them."""
    puts = [Operation("put", Outcome.UNKNOWN, 1, 2, value=str(number)) for number in range(40)]
    history = [*puts, HISTORY["read"]]
    monkeypatch.setattr("tests.histories.linearizability.SEARCH_SECONDS", 0.2)
    assert checker.judge(history) is Verdict.UNDECIDED
    assert guarantees.violations(checker, "job", history) == ["job: writes_and_consistent_reads: undecided"]


def run_request(outcome: Outcome, run_id: str = "") -> Request:
    response = Response(200, headers={"x-meshcron-run": run_id})
    return Request("run", "POST", "/v1/jobs/job/run", 1, 2, [Attempt("a", 200, "")], outcome, response)


@pytest.mark.parametrize(
    ("requests", "allowed"),
    [
        ([run_request(Outcome.OK, "1")], [1]),
        ([run_request(Outcome.REJECTED)], [0]),
        ([run_request(Outcome.UNKNOWN)], [0, 1]),
        ([run_request(Outcome.UNKNOWN), run_request(Outcome.OK, "1")], [1]),
        ([run_request(Outcome.OK, "1"), run_request(Outcome.OK, "1")], [1]),
        ([run_request(Outcome.OK, "1"), run_request(Outcome.OK, "2")], []),
    ],
)
def test_a_lost_or_doubled_run_is_rejected(requests: list[Request], allowed: list[int]) -> None:
    assert [processes for processes in range(3) if is_explained(requests, processes)] == allowed


def test_only_a_kill_of_its_agent_at_its_start_excuses_a_run_that_is_recorded_as_lost() -> None:
    requests = [run_request(Outcome.OK, "1")]
    lost, kill = Record("b", "lost", "no trace"), Injection("kill: leader", "b", begin_ns=3, end_ns=4)
    assert was_killed_at_its_start(requests, [lost], [kill])
    for records in [], [lost._replace(status="success")], [lost._replace(machine="c")], [lost, lost]:
        assert not was_killed_at_its_start(requests, records, [kill])
    for other in kill._replace(fault="stop: leader"), kill._replace(begin_ns=0), kill._replace(begin_ns=2 * START_NS):
        assert not was_killed_at_its_start(requests, [lost], [other])


def test_overlapping_processes_are_rejected() -> None:
    assert overlaps([(5, 6), (1, 2), (2, 5)]) == []
    assert overlaps([(5, 6), (1, 2), (2, 7)]) == [((2, 7), (5, 6))]
