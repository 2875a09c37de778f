"""The current build reads the samples of each version, and the log entries of the newest keep their effect."""

from __future__ import annotations

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest

from meshcron import systemd
from meshcron.cli.machine.boot import control
from meshcron.core.catalog.state.state import State
from meshcron.core.runner.when_idle import WhenIdle
from meshcron.core.standalone.holds import Mark
from meshcron.formats import entries
from meshcron.formats.messages import Definition, IdleState, Report
from meshcron.formats.protocol import is_outdated
from meshcron.formats.rows import StandaloneRow
from meshcron.runtime.processes.container import inside
from meshcron.runtime.processes.host.table import ProcessStat
from meshcron.runtime.recovery import marker
from tests.integration.agent.real_agent import wait_for
from tests.netns.network import enter
from tests.released.sample import (
    FLAGS,
    SECRET_OUTPUT,
    assert_page_is_trusted,
    decoded,
    load,
    logs_of,
    replay,
    sample_of,
    served_certificate,
)
from tests.released.upgraded import device_status, known_part, stopped_agents, upgraded
from tests.released.versions import protocol_of, recorded_versions

HOLD_LOCK = """
import os, sys
state = os.open(sys.argv[1], os.O_RDWR)
os.lockf(state, os.F_LOCK, 0)
os.pwrite(state, b"%10d" % os.getpid(), 0)
print(flush=True)
sys.stdin.read()
"""
"""A program that imitates the release's supervisor: it locks the state file, and writes its own process ID into it."""


@pytest.fixture(scope="module", params=recorded_versions())
def sample(request):
    return sample_of(request.param, protocol_of(request.param))


@pytest.fixture(scope="module")
def unpacked(sample, tmp_path_factory):
    directory = tmp_path_factory.mktemp("sample")
    sample.unpack_data(directory)
    return directory


def test_each_log_entry_is_decoded_and_encoded_as_in_its_release(sample):
    for name, steps in logs_of(sample).items():
        for index, (entry, (body, _)) in enumerate(zip(decoded(steps), steps, strict=True), 1):
            assert entries.encode(entry).decode() == body, f"entry {index} of {name}"


def test_each_log_entry_of_the_newest_version_is_applied_as_in_its_release():
    """The replicas of a mixed cluster must compute the same rows, once it has reached OLDEST.

    `test_replay.py` covers the entries before that, and the logs that have jobs by then.
    """
    left_out = set()
    for name, steps in logs_of(recorded_versions()[-1]).items():
        state = State()
        applied = replay(decoded(steps), state)
        for index, (_, recorded) in enumerate(steps, 1):
            if not is_outdated(state.protocol):
                assert next(applied) == recorded, f"entry {index} of {name}"
            elif state.jobs:
                left_out.add(name)
                break
            else:
                next(applied)
    assert left_out <= {"upgrade", "open_runs"}


def test_the_rows_that_a_release_stored_for_standalone_jobs_lose_no_field(unpacked):
    """The decoder silently ignores unknown fields. So the test decodes each row, encodes it again, and compares the
    result with the original."""
    types = {"job": Definition, "mark": Mark, "report": Report}
    rows = load(unpacked / "worker").standalone
    assert {row.key.split()[0] for row in rows} == types.keys()
    for row in rows:
        stored, value = json.loads(row.value), msgspec.json.decode(row.value, type=types[row.key.split()[0]])
        assert known_part(json.loads(msgspec.json.encode(value)), stored) == stored


def test_the_time_of_the_last_when_idle_command_is_read_from_a_database_of_a_release(unpacked):
    loaded = load(unpacked / "worker")
    loaded.standalone.append(StandaloneRow("idle", "1798507200000000"))
    assert WhenIdle(1, loaded, None, None).state == IdleState(1, 1798507200000000)


def test_the_file_in_which_a_release_lists_the_processes_of_a_container_job_is_readable(sample, unpacked):
    command, child = ProcessStat(200, "S", 100, 200, 5000), ProcessStat(201, "S", 200, 200, 5001)
    found = {"command": command, "namespace": "mnt:[4026532000]", "known": frozenset({child})}
    stored = inside.Inside(
        "execution", "not started", is_unknown=sample.protocol >= 6, unstoppable="unstoppable", **found
    )
    assert inside.read(str(unpacked / "execution")) == stored


def test_the_marker_file_of_a_recovery_that_was_interrupted_under_a_release_is_readable(unpacked):
    assert marker.recovery(unpacked / "recovering") == marker.Recovery("alone", generation=1, index=100_042)


def test_the_service_files_that_a_release_wrote_on_a_machine_without_systemd_are_readable(unpacked, monkeypatch):
    """Without systemd, meshcron runs its own supervisor, which keeps running during an upgrade. The current build must
    read that supervisor's state file, and the file that starts it at boot."""
    monkeypatch.setattr(systemd, "BOOT_FILE", unpacked / "root" / systemd.BOOT_FILE.relative_to("/"))
    monkeypatch.setattr(control, "STATE", unpacked / "root" / control.STATE.relative_to("/"))
    assert control.boot_line() == "/bin/sh '/opt/my programs/meshcron' service start"
    command = [sys.executable, "-c", HOLD_LOCK, control.STATE]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        assert control.state() == control.State(supervisor=holder.pid, agent=101)


def assert_data_is_kept(voter, sample, *responses):
    """Assert that the API responses and the history are as recorded, and that the secret decrypts."""
    recorded = {name: sample.responses[name] for name in responses}
    assert known_part({name: voter.call("GET", f"/v1/{name}") for name in recorded}, recorded) == recorded
    for name, executions in sample.responses["executions"].items():
        ended = [one for one in executions if one["status"] in {"success", "skipped"}]
        assert known_part([voter.call("GET", f"/v1/executions/{name}/{one['id']}") for one in ended], ended) == ended
    voter.call("POST", "/v1/unpause", {"tag": "meshcron.host=one"})
    voter.call("POST", "/v1/jobs/secret/run?wait=20")
    assert [one["output"] for one in voter.executions("secret")] == [SECRET_OUTPUT] * 2


@pytest.mark.named
def test_an_upgraded_worker_runs_alone_and_later_reports_to_its_voter(sample, tmp_path):
    """The worker starts its standalone job without the voter. Then the voter starts with all its data intact, and
    receives the unreported runs from before and after the upgrade."""
    with stopped_agents(sample, tmp_path, "data", "worker") as (voter, worker):

        def local(name):
            return next(job for job in worker.call("GET", "/v1/local/jobs") if job["name"] == name)

        worker.start(*FLAGS["worker"])
        assert (local("held")["paused"] is not None, local("local")["paused"]) == (True, None)
        wait_for(lambda: (local("local")["last_run"] or {})["scheduled_at"] > sample.restart_at, "a run without voter")
        last_alone = local("local")["last_run"]["scheduled_at"]

        voter.start(*FLAGS["data"])
        voter.wait_until_ready()
        wait_for(lambda: last_alone in {one["scheduled_at"] for one in voter.executions("local")}, "the reports")
        succeeded = [one for one in voter.executions("local") if one["status"] == "success"]
        ticks = [one["scheduled_at"] for one in succeeded]
        assert [ticks.count(tick) for tick in (*sample.responses["unreported"], last_alone)] == [1] * 4
        assert {(one["node_name"], one["output"]) for one in succeeded} == {("two", SECRET_OUTPUT)}

        assert [one["status"] for one in voter.executions("dump")] == ["waiting"]
        with ThreadPoolExecutor(1, initializer=enter, initargs=(voter.namespace,)) as in_namespace:
            if "ca" in sample.responses:  # the agent replaces a certificate that lacks this machine's name
                in_namespace.submit(assert_page_is_trusted, sample.responses["ca"]).result()
            else:
                assert in_namespace.submit(served_certificate).result() == sample.responses["certificate"]
        assert device_status(voter, sample) == 200
        assert_data_is_kept(voter, sample, "export", "audit", "calendars", "notify", "pause", "secrets", "tokens")


@pytest.mark.named
def test_a_backup_made_by_a_release_is_restored_completely(sample, tmp_path):
    """The restored cluster has the standalone jobs, calendars, receivers, secrets and history from the backup."""
    # Like every restore, this one signs out the remembered browser.
    with upgraded(sample, tmp_path, from_backup=True) as voter:
        deleted = ["deleted"] if sample.protocol >= 6 else []  # its sleeping machine has not released it
        assert [job["name"] for job in voter.call("GET", "/v1/standalone")] == ["local", "held", *deleted]
        assert device_status(voter, sample) == 302
        assert_data_is_kept(voter, sample, "export", "calendars", "notify", "pause", "secrets")
