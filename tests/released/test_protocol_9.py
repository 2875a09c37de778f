"""The samples of version 0.6.0 contain what protocol 9 added, and the current build reads it.

`test_samples.py` checks what they have in common with the samples of other versions.
"""

from __future__ import annotations

import pytest

from meshcron.core.catalog.state.finished import FINISHED, Finished
from meshcron.core.catalog.state.state import State
from meshcron.domain.health import Health
from meshcron.domain.reasons import NAME_WAS_TAKEN
from meshcron.formats import entries
from meshcron.formats.messages import Report
from meshcron.formats.pending import Join, Progress, Round
from meshcron.formats.pending_rows import row_of, value_of
from meshcron.formats.protocol import Change
from meshcron.formats.rows import HEALTH
from meshcron.service.advice.one_shots import ALREADY_RUN
from tests.released.sample import (
    added_by,
    decoded,
    effects,
    load,
    logs_of,
    meta_rows_of,
    pending_rows,
    replay,
    sample_of,
    set_fields,
    steps_of,
    values_in,
)
from tests.released.scenes_audit import audit_records
from tests.released.upgraded import upgraded

SAMPLE = sample_of("0.6.0", 9)

STORED_FIELDS = {Progress: "is_delayed is_outdated", Round: "times expected"}
"""The fields that 0.6.0 added to the rows of the catalog."""

EFFECTS = {
    "TAKEN_NAMES": "taken_name",
    "MORE_PROBLEMS": "many_problems",
    "LOGICAL_TIMES": "two_parents",
    "ENABLED_PARENTS": "two_parents",
    "PAST_RUNS": "past_run",
    "ONE_SHOTS": "one_shots",
    "SKIPPED_RERUNS": "skipped_rerun",
    "UNSTARTED_LOSSES": "unstarted_loss",
    "EDITED_ORDERS": "edited_order",
}
"""Changes of protocol 9, each with the scenario in `scenes.py` whose log depends on it."""


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sample")
    SAMPLE.unpack_data(directory)
    return directory


def test_the_sample_logs_cover_every_entry_field_that_protocol_9_added():
    log = decoded(steps_of(SAMPLE))
    items = [item for one in log if isinstance(one, entries.LocalRuns) for item in one.items]
    kinds, added = added_by(9)
    assert kinds == set()
    assert {(Report, "logical_time"), (entries.JobPut, "has_new_time")} <= added
    assert added - set_fields([*log, *(report for item in items for report in item.reports)]) == set()


def test_the_sample_logs_cover_every_new_field_of_a_row():
    rows = pending_rows(step for name in EFFECTS.values() for step in logs_of(SAMPLE)[name])
    pending = [value_of(row) for row in rows]
    assert [row_of(value) for value in pending] == rows
    rounds = [one.round for one in pending if isinstance(one, Join) and one.round]
    expected = {(kind, name) for kind, names in STORED_FIELDS.items() for name in names.split()}
    assert expected - set_fields([*pending, *rounds]) == set()


def test_each_change_of_protocol_9_has_a_sample():
    """A working day is only a schedule text, and changes no row."""
    changes = {name for name, protocol in vars(Change).items() if protocol == 9}
    assert changes == {*EFFECTS, "EPHEMERAL_RECORDS", "WORKING_DAYS"}


def test_only_the_audit_records_of_an_ephemeral_job_are_marked(monkeypatch):
    log = decoded(logs_of(SAMPLE)["ephemeral_records"])
    marked = audit_records(log)
    monkeypatch.setattr(Change, "EPHEMERAL_RECORDS", 10)
    assert [new != old for new, old in zip(marked, audit_records(log), strict=True)] == [False, True, True, True]


@pytest.mark.parametrize("change", EFFECTS)
def test_a_sample_log_produces_its_recorded_rows_only_with_its_change(change, monkeypatch):
    steps = logs_of(SAMPLE)[EFFECTS[change]]
    recorded = [rows for _, rows in steps]
    assert effects(decoded(steps))[1] == recorded
    monkeypatch.setattr(Change, change, 10)
    assert effects(decoded(steps))[1] != recorded


def test_the_agent_that_takes_a_name_inherits_a_run_and_an_age_and_misses_a_manual_run():
    steps, before = logs_of(SAMPLE)["taken_name"], State()
    log = decoded(steps)
    [at] = (at for at, one in enumerate(log) if isinstance(one, entries.MemberPut) and one.replaces >= 0)
    list(replay(log[:at], before))
    old, new = before.members[log[at].replaces].node_id, log[at].member.node_id
    update, manual = before.named("update").uid, before.named("manual").uid
    records = {(one.uid, one.node_id): one for one in values_in(meta_rows_of([steps[at]]), HEALTH, Health)}

    assert [(one.uid, one.node_id) for one in pending_rows([steps[at]])] == [(update, new)]
    assert records[update, new].age_cluster_us == before.health.by_job[update][old].age_cluster_us
    assert [(one.kind, one.reason) for one in records[manual, ""].problems] == [("missed", NAME_WAS_TAKEN)]


def test_the_database_of_the_voter_remembers_the_ephemeral_job_that_has_run(unpacked):
    [finished] = values_in(load(unpacked / "data").meta.items(), FINISHED, Finished)
    assert (finished.name, finished.schedule) == ("callback", SAMPLE.responses["finished"]["schedule"])


@pytest.fixture(scope="module", params=["data", "backup"])
def voter(request, tmp_path_factory):
    with upgraded(SAMPLE, tmp_path_factory.mktemp("voter"), from_backup=request.param == "backup") as agent:
        agent.call("POST", "/v1/unpause", {"tag": "meshcron.host=one"})
        yield agent


@pytest.mark.named
def test_a_failed_run_of_release_0_6_0_is_repeated_with_its_logical_date(voter):
    """It was requested for Tuesday in UTC, which is Monday in the job's time zone."""
    [failed] = SAMPLE.responses["executions"]["dated"]
    voter.call("POST", f"/v1/runs/{failed['run_id']}/rerun?wait=20")
    runs = [(one["logical_time"], one["output"]) for one in voter.executions("dated")]
    assert runs == [("2026-06-01T22:00:00-04:00", "2026-06-01\n")] * 2


@pytest.mark.named
def test_an_ephemeral_job_that_ran_under_release_0_6_0_does_not_run_again(voter):
    warnings = voter.call("POST", "/v1/jobs", SAMPLE.responses["finished"])["warnings"]
    assert any(ALREADY_RUN in one for one in warnings)
    voter.call("POST", "/v1/jobs/twice/run?wait=20")  # the scheduler has seen the job by now
    assert voter.executions("callback") == []


@pytest.mark.named
def test_a_schedule_of_release_0_6_0_keeps_its_working_days(voter):
    times = voter.call("GET", "/v1/jobs/month-end/times?since=2022-01-01T00:00:00Z&until=2025-01-01T00:00:00Z")
    days = ["2022-06-15", "2022-12-30", "2023-06-15", "2023-12-29", "2024-06-14", "2024-12-31"]
    assert [one["logical_time"][:10] for one in times] == days
