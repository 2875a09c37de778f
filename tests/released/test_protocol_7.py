"""The samples of version 0.4.0 contain what protocol 7 added, and the current build reads it.

`test_samples.py` checks what they have in common with the samples of other versions.
"""

from __future__ import annotations

import json
import sqlite3
from contextlib import closing
from dataclasses import replace
from datetime import datetime, timedelta

import msgspec
import pytest

from meshcron.core.catalog.state.health import OPEN_RUN, HealthStates
from meshcron.core.catalog.state.notice_queues import WAITING, QueuedNotice
from meshcron.core.catalog.state.notice_tracks import TRACK, Track
from meshcron.core.catalog.state.summaries import JOB_COUNT, Summaries
from meshcron.core.catalog.state.wakes import KEY as WAKE
from meshcron.core.members.descriptions import Descriptions
from meshcron.core.runner.execution import LocalExecution
from meshcron.domain.health import Health, OpenRun
from meshcron.domain.model import Spec, Status
from meshcron.domain.notices import Notice
from meshcron.formats.messages import Report
from meshcron.formats.pending import Progress
from meshcron.formats.pending_rows import row_of, value_of
from meshcron.formats.rows import HEALTH
from meshcron.formats.wake import REBOOTING, Wake
from meshcron.store.files.directory import DataDirectory
from meshcron.store.tables import Tables
from tests.integration.agent.real_agent import wait_for
from tests.released.sample import (
    FLAGS,
    load,
    meta_rows_of,
    on_pool,
    pending_rows,
    sample_of,
    set_fields,
    steps_of,
    values_in,
)
from tests.released.upgraded import device_status, known_part, stopped_agents, upgraded

SAMPLE = sample_of("0.4.0", 7)

STORED_FIELDS = {
    Health: "hung_id alert_cluster_us took_cluster_us took_before_us disabled_cluster_us disabled_tick_wall_us warning",
    OpenRun: "slept_us triggers is_exempt sleep",
    Track: "missed_receivers",
    Notice: "warning_code",
    Progress: "has_shutdown",
}
"""The fields that 0.4.0 added to the rows of the catalog."""

REASONS = (
    "parent not needed: unneeded",
    "late: no free slot in time; hog has the most slots (1 of 1)",
    "starting on one, not healthy yet",
    "if its project was renamed, use shop/files",
    "its parent job is disabled",
)
"""The texts that 0.4.0 added to stored reasons."""


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sample")
    SAMPLE.unpack_data(directory)
    return directory


@pytest.fixture(scope="module")
def meta_rows():
    return meta_rows_of(steps_of(SAMPLE))


def test_the_sample_logs_cover_every_new_field_and_reason_of_a_row(meta_rows):
    steps = steps_of(SAMPLE)
    rows = pending_rows(steps)
    values = [value_of(row) for row in rows]
    assert [row_of(value) for value in values] == rows
    for prefix, kind in ((HEALTH, Health), (OPEN_RUN, OpenRun), (TRACK, Track)):
        values += values_in(meta_rows, prefix, kind)
    values += [one.notice for one in values_in(meta_rows, WAITING, QueuedNotice)]

    expected = {(kind, name) for kind, names in STORED_FIELDS.items() for name in names.split()}
    assert expected - set_fields(values) == set()
    assert any(REBOOTING in wake.run_ids for wake in values_in(meta_rows, WAKE, Wake))
    stored = "\n".join(text for _, texts in steps for text in texts)
    assert [reason for reason in REASONS if reason not in stored] == []


def test_the_rows_of_open_runs_lose_no_field(meta_rows):
    """The decoder silently ignores unknown fields. So the test loads the rows, and writes them again."""
    for key, text in (row for row in meta_rows if row[0].startswith(OPEN_RUN)):
        stored = HealthStates()
        stored.load({key: text})
        [(execution_id, run)] = stored.runs.items()
        assert [(row.key, row.value) for row in HealthStates().put_run(execution_id, run)] == [(key, text)]


def test_the_database_of_the_voter_has_warnings_usage_and_a_failure_that_outlived_pruning(unpacked):
    """The column `env` has an execution's variables, its warning and its usage."""
    with closing(sqlite3.connect(unpacked / "data" / "database")) as connection:
        tables = Tables(connection)
        jobs = (msgspec.json.decode(row.spec, type=Spec) for row in tables.load().specs)
        specs = {one.job: one for one in jobs}
        [partial], [failure, *later] = (
            tables.executions(specs[name].uid, newest_first=False, offset=0, limit=200)
            for name in ("partial", "pruned")
        )
    [recorded] = SAMPLE.responses["executions"]["partial"]
    assert (specs["partial"].success_exit_codes, specs["partial"].warning_exit_codes) == ((0, 24), (24,))
    assert (partial.status, partial.warning_code, partial.env) == (Status.SUCCESS, 24, {"TARGET": "nas"})
    assert partial.usage.peak_memory_bytes == recorded["peak_memory_bytes"]
    assert partial.usage.cpu_us / 1000 == pytest.approx(recorded["cpu_ms"], abs=1)
    assert (failure.status, failure.env) == (Status.FAILED, {"CODE": "1"})
    assert [(one.status, one.env, bool(one.usage)) for one in later] == [(Status.SUCCESS, None, True)] * 100


def test_the_database_of_the_voter_counts_warnings_for_the_summary_and_names_the_refused_machine(unpacked):
    loaded = load(unpacked / "data")
    counts = Summaries.load(loaded.meta).jobs.values()
    assert {one.job: one.warning_code for one in counts if one.warned} == {"local": 24, "partial": 24}
    stored = {key: text for key, text in loaded.meta.items() if key.startswith(JOB_COUNT)}
    assert {f"{JOB_COUNT}{one.receiver} {one.uid}": one.encoded() for one in counts} == stored
    descriptions = Descriptions(loaded.meta, trial_us=0)
    assert [one.name for one in loaded.members if descriptions.is_refused(one.node_id)] == ["four"]


def test_the_unreported_runs_of_a_standalone_job_keep_their_warning_and_usage(unpacked):
    rows = (row for row in load(unpacked / "worker").standalone if row.key.startswith("report "))
    reports = [msgspec.json.decode(row.value, type=Report) for row in rows]
    assert {(one.result.has_warning, bool(one.result.ending.usage)) for one in reports if one.result} == {(True, True)}


def test_the_order_of_a_reboot_job_keeps_that_a_shutdown_ends_it(unpacked):
    rows = [row for row in load(unpacked / "sleeper").seen if row.state == "running"]
    running = [LocalExecution.from_row(row) for row in rows]
    assert sorted(one.order.ends_at_shutdown for one in running) == [False, False, True]
    for one, row in zip(running, rows, strict=True):
        assert known_part(json.loads(one.row().order), json.loads(row.order)) == json.loads(row.order)


def test_a_data_directory_on_fuse_is_no_copy_although_its_inode_has_changed(unpacked):
    directory = DataDirectory(unpacked / "pool", "")
    assert directory.is_copy()
    with on_pool():
        assert not directory.is_copy()


def assert_new_data_is_kept(voter):
    """Assert that the warning of a job and the failure in a pruned history are as recorded."""
    job, recorded = voter.call("GET", "/v1/jobs/partial"), SAMPLE.responses["health"]["partial"]
    assert (job["warning_exit_codes"], job["health"]["warning_exit_code"]) == ([24], 24)
    assert known_part(job["health"], recorded) == recorded
    assert [one["status"] for one in voter.executions("pruned")] == ["failed"] + ["success"] * 100


@pytest.mark.named
def test_an_upgraded_voter_keeps_a_warning_and_records_the_end_of_a_reboot_job_as_killed(tmp_path):
    """The sleeping machine returns with a new boot, which also starts the `@reboot` job again."""
    with stopped_agents(SAMPLE, tmp_path, "data", "sleeper") as (voter, sleeper):
        voter.start(*FLAGS["data"])
        voter.wait_until_ready()
        assert_new_data_is_kept(voter)
        assert [one["Name"] for one in voter.call("GET", "/v1/members") if one["refused"]] == ["four"]

        sleeper.start(*FLAGS["sleeper"])
        wait_for(lambda: [one["status"] for one in voter.executions("sensor")] == ["killed", "success"], "the boot")


@pytest.mark.named
def test_a_device_that_release_0_4_0_remembered_is_extended_when_it_is_used_two_days_later(tmp_path):
    def expiry(tokens):
        [device] = (one for one in tokens if one.get("device"))
        return datetime.fromisoformat(device["expires_at"])

    later = datetime.fromisoformat(SAMPLE.restart_at) + timedelta(days=2)
    with upgraded(replace(SAMPLE, restart_at=later.isoformat()), tmp_path) as voter:
        assert expiry(voter.call("GET", "/v1/tokens")) == expiry(SAMPLE.responses["tokens"])
        assert device_status(voter, SAMPLE) == 200
        assert expiry(voter.call("GET", "/v1/tokens")) >= later + timedelta(days=30)


@pytest.mark.named
def test_a_backup_made_by_release_0_4_0_keeps_a_warning_and_a_failure_that_outlived_pruning(tmp_path):
    with upgraded(SAMPLE, tmp_path, from_backup=True) as voter:
        assert_new_data_is_kept(voter)
