"""The samples of version 0.9.0 contain what protocol 12 added, and the current build reads it."""

from __future__ import annotations

import json
import shlex
from unittest.mock import Mock

import pytest

from meshcron.domain.suspensions import Suspension
from meshcron.formats.rows import SUSPENSION
from meshcron.runtime.crashes import Crashes
from meshcron.runtime.processes.detached import DetachedProcesses
from meshcron.runtime.processes.trampoline import read_status
from meshcron.runtime.recovery.newer_jobs import NewerJobs
from tests.released.sample import (
    BOOT_ID,
    DETACHED,
    SUBMISSION,
    SUSPECT,
    logs_of,
    meta_rows_of,
    sample_of,
    values_in,
)

SAMPLE = sample_of("0.9.0", 12)
LOGS = logs_of(SAMPLE)


@pytest.fixture(scope="module")
def faulty(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sample")
    SAMPLE.unpack_data(directory)
    return directory / "faulty"


def test_each_kind_of_suspension_is_stored():
    rows = meta_rows_of(step for steps in LOGS.values() for step in steps)
    kinds = {suspension.kind for suspension in values_in(rows, SUSPENSION, Suspension)}
    assert kinds == {"suspended", "disabled", "stopped"}


def test_a_job_that_has_crashed_release_0_9_0_twice_is_suspected_only_by_that_version(faulty):
    crashes = Crashes(faulty, BOOT_ID)
    assert [crashes.repeated_suspects(version) for version in ("0.9.0", "0.9.1")] == [(SUSPECT,), ()]


def test_the_detached_process_of_a_run_that_release_0_9_0_was_stopping_is_still_awaited(faulty):
    table = Mock(with_descendants=frozenset)
    assert DetachedProcesses(200, faulty / "stop").running(table) == {DETACHED}


def test_the_status_file_of_an_open_request_of_release_0_9_0_names_its_sender(faulty):
    status = read_status(faulty / "status", "execution")
    assert (status.code, status.submission) == (None, SUBMISSION)


def test_the_newer_jobs_that_release_0_9_0_has_kept_after_a_rollback_are_still_offered(faulty):
    [file] = faulty.glob("rolled-back/set-aside-*/newer-jobs.json")
    [warning] = NewerJobs(faulty / "rolled-back").warnings()
    assert f"meshcron apply {shlex.quote(str(file))} " in warning.remedy
    assert json.loads(file.read_text())["jobs"] == SAMPLE.responses["export"]
