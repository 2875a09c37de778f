"""The samples of version 0.5.0 contain what protocol 8 added, and the current build reads it.

`test_samples.py` checks what they have in common with the samples of other versions.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing

import msgspec
import pytest

from meshcron.core.catalog.state.notice_queues import WAITING, QueuedNotice
from meshcron.core.runner.execution import LocalExecution
from meshcron.domain.health import Health, Problem
from meshcron.domain.model import Spec, Status
from meshcron.domain.notices import Notice
from meshcron.domain.run_marks import is_backfill_run
from meshcron.domain.run_variables import PARENT_NODES, given, time_of
from meshcron.formats.pending import Progress, WaitingRun
from meshcron.formats.pending_rows import row_of, value_of
from meshcron.formats.rows import HEALTH
from meshcron.store.tables import Tables
from meshcron.text.times import instant_text
from tests.integration.agent.real_agent import wait_for
from tests.released.sample import (
    FLAGS,
    MONDAY,
    THURSDAY,
    TUESDAY,
    WEDNESDAY,
    load,
    logs_of,
    meta_rows_of,
    pending_rows,
    sample_of,
    set_fields,
    values_in,
)
from tests.released.upgraded import known_part, stopped_agents, upgraded

SAMPLE = sample_of("0.5.0", 8)

STORED_FIELDS = {
    Health: "latest_wall_us",
    Problem: "as_of_wall_us",
    Notice: "backfill_wall_us",
    Progress: "interrupted env is_notified",
    WaitingRun: "boot_waits_us",
}
"""The fields that 0.5.0 added to the rows of the catalog."""


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sample")
    SAMPLE.unpack_data(directory)
    return directory


def history(unpacked, name):
    """The executions of a job in the voter's database, oldest first."""
    with closing(sqlite3.connect(unpacked / "data" / "database")) as connection:
        tables = Tables(connection)
        specs = (msgspec.json.decode(row.spec, type=Spec) for row in tables.load().specs)
        [uid] = {one.uid for one in specs if one.job == name}
        return tables.executions(uid, newest_first=False, offset=0, limit=10)


def summary(run):
    """The time of a run, whether it is a backfill, and the variables that a user gave it."""
    return instant_text(time_of(run)), is_backfill_run(run.run_id), given(run.env)


def test_the_sample_logs_cover_every_new_field_and_reason_of_a_row():
    steps = [step for name in ("agents", "child_after_boot", "backfills") for step in logs_of(SAMPLE)[name]]
    rows, meta_rows = pending_rows(steps), meta_rows_of(steps)
    pending = [value_of(row) for row in rows]
    assert [row_of(value) for value in pending] == rows
    records = values_in(meta_rows, HEALTH, Health)
    problems = [problem for one in records for problem in one.problems]
    notices = [one.notice for one in values_in(meta_rows, WAITING, QueuedNotice)]

    expected = {(kind, name) for kind, names in STORED_FIELDS.items() for name in names.split()}
    assert expected - set_fields([*pending, *records, *problems, *notices]) == set()
    waiting = [one for one in pending if isinstance(one, WaitingRun)]
    assert {one.kind for one in waiting if one.is_backfill} >= {"child", "queued", "retry", "turn"}
    assert {one.reason for one in waiting if one.boot_waits_us} == {"", "waiting for lock nas"}
    assert any("backfill does not start a job with several parents" in text for _, texts in steps for text in texts)


def test_the_runs_and_skips_of_a_child_keep_the_time_and_the_parameter_of_its_parent(unpacked):
    runs = history(unpacked, "upload")
    assert [(*summary(one), one.status) for one in runs] == [
        (WEDNESDAY, False, {"TARGET": "nas"}, Status.SUCCESS),
        (MONDAY, True, {"TARGET": "nas"}, Status.SUCCESS),
        (TUESDAY, True, {"TARGET": "nas"}, Status.SKIPPED),
        (THURSDAY, False, {"TARGET": "nas"}, Status.SKIPPED),
    ]
    assert runs[-1].env[PARENT_NODES] == runs[0].node_id


def test_the_database_of_the_voter_has_the_latest_time_of_a_job_and_the_notice_of_its_backfill(unpacked):
    meta_rows, uid = load(unpacked / "data").meta.items(), history(unpacked, "daily")[0].uid
    [record] = (one for one in values_in(meta_rows, HEALTH, Health) if one.uid == uid and one.problems)
    [problem] = record.problems
    assert instant_text(record.latest_wall_us) == instant_text(problem.as_of_wall_us) == THURSDAY
    [notice] = (one.notice for one in values_in(meta_rows, WAITING, QueuedNotice) if one.notice.backfill_wall_us)
    assert (notice.job, instant_text(notice.backfill_wall_us)) == ("daily", TUESDAY)


def test_a_running_and_a_waiting_backfill_keep_their_time_and_variables(unpacked):
    orders = [LocalExecution.from_row(row).order for row in load(unpacked / "sleeper").seen if row.state == "running"]
    assert (MONDAY, True, {"NAP": "600"}) in map(summary, orders)
    waiting = [one for one in map(value_of, load(unpacked / "data").owed) if isinstance(one, WaitingRun)]
    assert (TUESDAY, True, {"TARGET": "nas"}) in map(summary, waiting)


@pytest.mark.named
def test_a_waiting_backfill_starts_after_the_upgrade_and_a_running_one_ends(tmp_path):
    """The sleeping machine has a new boot, so its backfill is lost and releases the lock. Neither is counted."""
    with stopped_agents(SAMPLE, tmp_path, "data", "sleeper") as (voter, sleeper):
        voter.start(*FLAGS["data"])
        voter.wait_until_ready()
        sleeper.start(*FLAGS["sleeper"])
        statuses = ["success", "lost", "success"]
        wait_for(lambda: [one["status"] for one in voter.executions("archive")] == statuses, "the backfills")
        assert voter.executions("archive")[-1]["output"] == f"{TUESDAY} nas\n"
        job = voter.call("GET", "/v1/jobs/archive")
        assert (job["health"]["status"], job["success_count"], job["error_count"]) == ("ok", 1, 0)


@pytest.mark.named
def test_a_skipped_child_of_release_0_5_0_is_repeated_with_its_time_and_parameter_on_its_parents_machine(tmp_path):
    *_, skipped = recorded = SAMPLE.responses["executions"]["upload"]
    with upgraded(SAMPLE, tmp_path) as voter:
        voter.call("POST", "/v1/unpause", {"tag": "meshcron.host=one"})
        voter.call("POST", f"/v1/runs/{skipped['run_id']}/rerun?wait=20")
        [repeated] = voter.executions("upload")[len(recorded) :]
    assert (skipped["status"], repeated["node_name"], repeated["output"]) == ("skipped", "one", f"{THURSDAY} nas\n")


@pytest.fixture(scope="module", params=["data", "backup"])
def voter(request, tmp_path_factory):
    with upgraded(SAMPLE, tmp_path_factory.mktemp("voter"), from_backup=request.param == "backup") as agent:
        yield agent


@pytest.mark.named
def test_a_failed_run_of_release_0_5_0_is_repeated_with_its_time_and_variables(voter):
    recorded = SAMPLE.responses["health"]["daily"]
    assert known_part(voter.call("GET", "/v1/jobs/daily")["health"], recorded) == recorded
    voter.call("POST", "/v1/unpause", {"tag": "meshcron.host=one"})
    run_ids = {one["as_of"]: one["run_id"] for one in SAMPLE.responses["executions"]["daily"]}
    for day, is_backfill in ((TUESDAY, True), (THURSDAY, False)):
        assert voter.call("POST", f"/v1/runs/{run_ids[day]}/rerun?wait=20")["backfill"] is is_backfill
    repeated = [(one["node_name"], one["output"]) for one in voter.executions("daily")[len(run_ids) :]]
    assert repeated == [("one", f"{TUESDAY} nas\n"), ("one", f"{THURSDAY} nas\n")]


@pytest.mark.named
def test_an_edit_and_a_deletion_of_release_0_5_0_can_be_reverted(voter):
    recorded = SAMPLE.responses["changes"]
    assert known_part(voter.call("GET", "/v1/changes"), recorded) == recorded
    ids = {(one["name"], one["action"]): one["id"] for one in recorded}
    for name, action in (("edited", "change"), ("removed", "delete")):
        voter.call("POST", f"/v1/changes/{ids[name, action]}/revert")
        job = voter.call("GET", f"/v1/jobs/{name}")
        assert (job["command"], job["retries"], job["disabled"]) == ("echo original", 0, action == "delete")
