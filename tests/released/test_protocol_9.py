"""The samples of version 0.6.0 contain what protocol 9 added, and the current build reads it.

`test_samples.py` checks what they have in common with the samples of other versions.
"""

from __future__ import annotations

import pytest

from meshcron.core.catalog.state.finished import FINISHED, Finished
from meshcron.formats.pending import Join, Progress, Round
from meshcron.formats.pending_rows import row_of, value_of
from meshcron.service.advice.one_shots import ALREADY_RUN
from tests.released.sample import load, pending_rows, sample_of, set_fields, steps_of, values_in
from tests.released.upgraded import upgraded

SAMPLE = sample_of("0.6.0", 9)

STORED_FIELDS = {Progress: "is_delayed is_outdated", Round: "times expected"}
"""The fields that 0.6.0 added to the rows of the catalog."""


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sample")
    SAMPLE.unpack_data(directory)
    return directory


def test_the_sample_logs_cover_every_new_field_of_a_row():
    rows = pending_rows(steps_of(SAMPLE))
    pending = [value_of(row) for row in rows]
    assert [row_of(value) for value in pending] == rows
    rounds = [one.round for one in pending if isinstance(one, Join) and one.round]
    expected = {(kind, name) for kind, names in STORED_FIELDS.items() for name in names.split()}
    assert expected - set_fields([*pending, *rounds]) == set()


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
