"""The samples of version 0.7.0 contain what protocol 10 added, and the current build reads it."""

from __future__ import annotations

import pytest

from meshcron.formats import entries
from meshcron.formats.pending import Join, ParentRun
from meshcron.formats.pending_rows import row_of, value_of
from tests.integration.agent.real_agent import wait_for
from tests.released.sample import decoded, logs_of, pending_rows, sample_of, set_fields
from tests.released.upgraded import upgraded

SAMPLE = sample_of("0.7.0", 10)


def test_the_decisions_about_rounds_keep_their_encoding():
    steps = logs_of(SAMPLE)["scheduled_rounds"]
    log = decoded(steps)
    assert [entries.encode(one).decode() for one in log] == [body for body, _ in steps]
    runs = [run for one in log if isinstance(one, entries.Paired) for run in one.added]
    assert set_fields(runs) == {(ParentRun, name) for name in ParentRun.__struct_fields__}


def test_the_sample_rows_cover_every_new_field_of_a_join():
    rows = [row for row in pending_rows(logs_of(SAMPLE)["scheduled_rounds"]) if row.kind == "join"]
    joins = [value_of(row) for row in rows]
    assert [row_of(one) for one in joins] == rows
    assert set_fields(joins) >= {(Join, "arrivals"), (Join, "runs"), (Join, "since_wall_us")}
    origins = {one.parent_run.origin for join in joins for one in join.arrivals or ()}
    assert origins == {"schedule", "manual", "repeat", "parent"}


@pytest.mark.named
@pytest.mark.parametrize("from_backup", [False, True], ids=["data", "backup"])
def test_a_result_of_release_0_7_0_still_waits_for_the_other_parent(tmp_path, from_backup):
    with upgraded(SAMPLE, tmp_path, from_backup=from_backup) as voter:
        voter.call("POST", "/v1/unpause", {"tag": "meshcron.host=one"})
        assert voter.executions("child") == []
        voter.call("POST", "/v1/jobs/twice/run")
        wait_for(lambda: [one["status"] for one in voter.executions("child")] == ["success"], "the child")
