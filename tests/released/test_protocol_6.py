"""The samples of version 0.3.0 contain what protocol 6 added, and the current build reads it.

`test_samples.py` checks what they have in common with the samples of other versions.
"""

from __future__ import annotations

import json

import msgspec
import pytest

from meshcron.core.catalog.state.health import ATTEMPT, COUNTING, DERIVED, HealthStates
from meshcron.core.catalog.state.sleepers import ASLEEP, load_asleep
from meshcron.core.runner.execution import LocalExecution
from meshcron.core.standalone.holds import Mark
from meshcron.domain.constants import SECOND_US
from meshcron.domain.health import UNREPORTED, Health, Problem
from meshcron.domain.model import Spec
from meshcron.formats.pending import Round
from meshcron.formats.pending_rows import row_of, value_of
from meshcron.formats.rows import HEALTH
from meshcron.runtime import volume
from tests.integration.agent.real_agent import wait_for
from tests.released.sample import (
    FLAGS,
    SLEPT_SECONDS,
    VOLUME,
    array_rows,
    load,
    pending_rows,
    sample_of,
    set_fields,
    steps_of,
)
from tests.released.upgraded import known_part, stopped_agents, upgraded

SAMPLE = sample_of("0.3.0", 6)

STORED_FIELDS = {
    Health: "node_id machine result problems overdue success_wall_us took_us age_cluster_us since_wall_us since_index "
    "explained_wall_us excluded triggers removed_holder",
    Problem: "kind status run_id execution_id machine reason due_wall_us ended_wall_us index",
    Round: "epoch ends after_wall_us triggered_wall_us",
}
"""The fields that these values had in 0.3.0."""


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sample")
    SAMPLE.unpack_data(directory)
    return directory


def test_the_sample_logs_cover_every_field_of_a_health_record_and_of_a_round():
    steps = steps_of(SAMPLE)
    meta = [row for row in array_rows(steps) if len(row) == 2 and isinstance(row[0], str)]
    records = [msgspec.json.decode(text, type=Health) for key, text in meta if key.startswith(HEALTH)]
    problems = [problem for one in records for problem in one.problems]
    rows = pending_rows(steps)
    assert [row_of(value_of(row)) for row in rows] == rows
    rounds = [join.round for join in (value_of(row) for row in rows if row.kind == "join") if join.round]

    expected = {(kind, name) for kind, names in STORED_FIELDS.items() for name in names.split()}
    assert expected - set_fields([*records, *problems, *rounds]) == set()
    assert {one.status for one in problems} >= {"failed", "lost", "skipped", UNREPORTED}
    assert {one.overdue.is_reported for one in records if one.overdue} == {False, True}
    assert any(key == COUNTING and int(text.split()[2]) for key, text in meta), "a step back of the clock"


def test_the_health_rows_and_the_round_in_the_database_of_the_voter_lose_no_field(unpacked):
    """The decoder silently ignores unknown fields. So the test loads the rows, and writes them again."""
    loaded = load(unpacked / "data")
    stored, again = HealthStates(), HealthStates()
    stored.load(loaded.meta)
    rows = [row for uid in stored.by_job for one in stored.of(uid) for row in again.put(one)]
    rows += [row for run in stored.attempts.values() for one in run.values() for row in again.put_attempt(one)]
    rows += [*again.restart(stored.counting), *again.set_derived()]
    assert {row.key.split()[0] for row in rows} == {HEALTH.strip(), ATTEMPT.strip(), COUNTING, DERIVED}
    prefixes = HEALTH, ATTEMPT, COUNTING, DERIVED
    assert {row.key: row.value for row in rows} == {k: v for k, v in loaded.meta.items() if k.startswith(prefixes)}

    [three] = (one.node_id for one in loaded.members if one.name == "three")
    assert load_asleep(loaded.meta) == {three: int(loaded.meta[ASLEEP + three])}
    [row] = (one for one in loaded.owed if one.kind == "join")
    assert (value_of(row).parents, bool(value_of(row).round), row_of(value_of(row))) == (("secret",), True, row)


def test_a_machine_that_fell_asleep_keeps_its_orders_and_the_name_of_a_deleted_standalone_job(unpacked):
    loaded = load(unpacked / "sleeper")
    rows = [row for row in loaded.seen if row.state == "running"]
    running = [LocalExecution.from_row(row) for row in rows]
    assert [(one.order.survives_sleep, round(one.slept_us / SECOND_US)) for one in running] == [
        (True, SLEPT_SECONDS)
    ] * 2
    assert any(one.order.valid_until_cluster_us for one in running)
    for one, row in zip(running, rows, strict=True):
        assert known_part(json.loads(one.row().order), json.loads(row.order)) == json.loads(row.order)
    marks = [msgspec.json.decode(row.value, type=Mark) for row in loaded.standalone if row.key.startswith("mark ")]
    assert [mark.former_name for mark in marks] == ["deleted"]


def test_the_stored_spec_of_a_job_keeps_its_pipe_to_command(unpacked):
    specs = [msgspec.json.decode(row.spec, type=Spec) for row in load(unpacked / "data").specs]
    assert [(one.container, one.pipe_to) for one in specs if one.container] == [("shop/files", "cat")]


def test_the_record_of_the_volume_of_a_data_directory_is_readable(unpacked, monkeypatch):
    monkeypatch.setattr(volume, "record_file", lambda: unpacked / "root/etc/meshcron/volumes.json")
    monkeypatch.setattr(volume, "mount_types", lambda: {"/": "ext4"})
    assert f"is on the volume {VOLUME}, which is not mounted" in str(volume.missing_volume(VOLUME / "meshcron"))


def assert_new_data_is_kept(voter, *names):
    """Assert that the new job fields, and the health of these jobs, are as recorded.

    The machine `one` is paused. Unlike the release, the current build shows that in the health of its jobs.
    """
    jobs = {job["name"]: job for job in voter.call("GET", "/v1/jobs")}
    assert jobs["broken"]["description"] == "Fails on purpose.\nGrüße!"
    assert (jobs["dump"]["container"], jobs["dump"]["pipe_to"]) == ("shop/db", "gzip >/backup/db.gz")
    assert (jobs["stale"]["overdue_after"], jobs["child"]["overdue_after"]) == ("1s", "never")
    note = {"note": "one is paused"}
    changed = {"broken": note, "stale": note, "secret": note | {"status": "paused", "reason": "one is paused."}}
    recorded = {name: SAMPLE.responses["health"][name] | changed.get(name, {}) for name in names}
    assert known_part({name: jobs[name]["health"] for name in names}, recorded) == recorded


@pytest.mark.named
def test_an_upgraded_voter_keeps_the_health_of_its_jobs_and_waits_for_a_sleeping_machine(tmp_path):
    """The overdue job is overdue at once, although a new leader judges no job for 30 seconds. The child needs only its
    second parent. The run on the sleeping machine stays open until that machine reports its process as gone."""
    with stopped_agents(SAMPLE, tmp_path, "data", "sleeper") as (voter, sleeper):
        voter.start(*FLAGS["data"])
        voter.wait_until_ready()
        assert_new_data_is_kept(voter, "broken", "retried", "stale", "secret")
        assert [one["status"] for one in voter.executions("nap")] == ["running"]

        voter.call("POST", "/v1/unpause", {"tag": "meshcron.host=one"})
        voter.call("POST", "/v1/jobs/twice/run")
        wait_for(lambda: [one["status"] for one in voter.executions("child")] == ["success"], "the child")

        sleeper.start(*FLAGS["sleeper"])
        wait_for(lambda: voter.executions("nap")[0]["status"] in {"failed", "lost"}, "the end of the run")


@pytest.mark.named
def test_a_backup_made_by_release_0_3_0_keeps_the_new_job_fields_and_the_health_of_jobs(tmp_path):
    with upgraded(SAMPLE, tmp_path, from_backup=True) as voter:
        assert_new_data_is_kept(voter, "broken", "stale", "secret")
