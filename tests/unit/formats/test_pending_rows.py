"""A waiting run round-trips through its database row, and is stored in the shortest form that has its values."""

from __future__ import annotations

import json
from random import Random

import pytest
from msgspec.structs import replace

from meshcron.domain.model import AWAITS_AGENT
from meshcron.formats.pending import Join, LateResult, Progress, Round, WaitingRun
from meshcron.formats.pending_rows import row_of, value_of
from meshcron.formats.rows import PendingRow
from tests.unit.core.book import Book

RUN = WaitingRun(
    key="away|e1", kind="away", uid=7, run_id="7-0-60", trigger="catch_up", scheduled_wall_us=60, due_cluster_us=50
)

DETAILS = {
    "env": {"A": 'é "[1]"'},
    "index": 3,
    "revision": 2,
    "since_us": 40,
    "not_before_us": 70,
    "paused_us": 55,
    "excused_us": 5,
    "passed_us": 58,
    "tried": ("n1", "n2"),
    "is_unneeded": True,
    "draining_us": 7,
}


@pytest.mark.parametrize("reason", [AWAITS_AGENT, "waiting for nas"])
def test_a_waiting_run_with_any_combination_of_fields_round_trips(reason):
    rng = Random(1)
    for _ in range(200):
        run = replace(RUN, reason=reason, **{name: one for name, one in DETAILS.items() if rng.random() < 0.3})
        assert value_of(row_of(run)) == run


@pytest.mark.parametrize(
    "value",
    [
        replace(RUN, kind="child"),
        replace(RUN, kind="retry", env=DETAILS["env"]),
        Join(7, ("a", "b")),
        Join(7, ("a",), Round(1, {"a": (60, 120), "b": (90, 90)}, 30, 125)),
        Progress(uid=7, run_id="7-0-60", active_us=5, has_failed=True, node_ids=("n1",)),
        Progress(uid=7, run_id="7-0-60", targets=("n1",), lost=("e1",), missed_wall_us=60, reported="failed"),
    ],
)
def test_pending_scheduling_state_is_unchanged_after_conversion_to_a_row_and_back(value):
    assert value_of(row_of(value)) == value


def test_a_stored_join_has_its_unused_arrivals():
    run = '{"key":"child|7-c1","kind":"child","uid":7,"run_id":"7-c1","trigger":"parent","scheduled_wall_us":61,'
    arrival = (
        f'{{"parent_run":[5,"",60,61,"schedule"],"run":{run}"due_cluster_us":9}},"age_us":0,"is_after_edit":true}}'
    )
    text = f'{{"uid":7,"parents":[],"unused_arrivals":[{arrival}]}}'
    join = value_of(PendingRow("join|7", 7, "join", "", 0, "", 0, 0, "", text))
    [unused] = join.unused_arrivals
    assert (unused.parent_run.identity, unused.run.run_id, unused.is_after_edit) == ((5, 60, 61), "7-c1", True)
    assert value_of(row_of(join)) == join


def test_a_lost_execution_is_stored_with_the_reason_of_its_stop():
    book = Book()
    book.put()
    [lost] = book.launch(60).opened
    late = LateResult(lost, is_counted=True, stop_reason="paused")
    assert (row_of(late).trigger, value_of(row_of(late))) == ("paused", late)


def test_a_waiting_run_is_stored_in_the_shortest_row_format():
    details = (AWAITS_AGENT, 0), ("waiting for nas", 0), ("waiting for nas", 58)
    rows = [row_of(replace(RUN, reason=reason, passed_us=passed_us)) for reason, passed_us in details]
    assert [len(json.loads(row.env)) for row in rows] == [4, 6, 13]
