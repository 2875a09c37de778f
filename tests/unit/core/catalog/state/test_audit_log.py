"""The audit log: which changes are recorded, and how many records are kept."""

from __future__ import annotations

import msgspec
import pytest

from meshcron.core.catalog.state import audit_log
from meshcron.domain import commands
from meshcron.domain.model import Job
from meshcron.errors import Conflict
from meshcron.formats.audit import KEY, Note, Record, key_of
from meshcron.formats.rows import Drop
from tests.unit.core.lab import Lab

ACTOR = "deploy@10.0.0.9 via two"


def put(lab, name="job", command="true", **fields):
    return lab.ask(commands.PutJob(Job(name=name, schedule="@manually", command=command, **fields), actor=ACTOR))


def records(lab):
    meta = lab.disk.load().meta
    return [msgspec.json.decode(meta[key], type=Record) for key in sorted(meta) if key.startswith(KEY)]


def test_only_requests_that_change_something_are_audited():
    """Saving an unchanged job, repeating a request, and a rejected deletion all change nothing. None of them adds an
    audit record."""
    lab = Lab().start()
    put(lab)
    put(lab)
    for _ in range(2):
        run_id = lab.ask(commands.RunJob("job", env={"PASSWORD": "sesame"}, actor=ACTOR), key="once").run_id
    lab.ask(commands.StopRun(run_id, actor=ACTOR))
    put(lab, "child", parent_jobs=("job",))
    assert isinstance(lab.ask(commands.DeleteJob("job", actor=ACTOR)), Conflict)
    assert [(one.note.action, one.note.name, one.note.detail) for one in records(lab)] == [
        ("job.create", "job", ""),
        ("job.run", "job", "with PASSWORD"),
        ("job.kill", "job", f"run {run_id}"),
        ("job.create", "child", ""),
    ]


def test_the_oldest_audit_records_are_dropped_also_after_a_restart(monkeypatch):
    monkeypatch.setattr(audit_log, "RECORDS_MAX", 3)
    lab = Lab().start()
    for name in "abc":
        put(lab, name)
    lab = lab.crash()
    put(lab, "d")
    assert [one.note.name for one in records(lab)] == ["b", "c", "d"]


@pytest.mark.parametrize("limit", [("RECORDS_MAX", 10), ("CHARS_MAX", 2000)])
@pytest.mark.parametrize("command", ["run", "exec"])
def test_frequent_manual_runs_do_not_displace_edits_also_after_a_restart(monkeypatch, limit, command):
    monkeypatch.setattr(audit_log, *limit)
    lab = Lab().start()
    put(lab)
    put(lab, retries=1)
    for number in range(40):
        if command == "run":
            lab.ask(commands.RunJob("job", actor=ACTOR))
        else:
            put(lab, f"exec-{number}", listed=False)
        if number == 20:
            lab = lab.crash()
    created, changed, *runs = records(lab)
    assert [(one.note.action, one.note.name) for one in (created, changed)] == [
        ("job.create", "job"),
        ("job.change", "job"),
    ]
    name, most = limit
    sizes = [len(msgspec.json.encode(one)) if name == "CHARS_MAX" else 1 for one in (created, changed, *runs)]
    assert most - sizes[-1] < sum(sizes) <= most


def actions(lab):
    return [f"{one.note.action.removeprefix('job.')} {one.note.name}" for one in records(lab)]


def test_frequent_kills_do_not_displace_edits(monkeypatch):
    monkeypatch.setattr(audit_log, "RECORDS_MAX", 6)
    lab = Lab().start()
    put(lab)
    put(lab, retries=1)
    for _ in range(10):
        lab.ask(commands.StopRun(lab.run(), actor=ACTOR))
    assert actions(lab) == ["create job", "change job", *["kill job"] * 4]


@pytest.mark.parametrize("bytes_max", [audit_log.RECORD_BYTES_MAX, 1])
def test_ephemeral_jobs_do_not_displace_edits_also_after_a_restart(monkeypatch, bytes_max):
    """A program creates, edits and deletes them. With `bytes_max` 1, every record is too large for its values."""
    monkeypatch.setattr(audit_log, "RECORDS_MAX", 8)
    monkeypatch.setattr(audit_log, "RECORD_BYTES_MAX", bytes_max)
    lab = Lab().start()
    for ephemeral in (False, True, False):
        put(lab, ephemeral=ephemeral)
    for name in "abcdefghij":
        put(lab, name, ephemeral=True)
        put(lab, name, ephemeral=True, retries=1)
        lab.ask(commands.DeleteJob(name, actor=ACTOR))
        lab = lab.crash() if name == "e" else lab
    latest = ["change i", "delete i", "create j", "change j", "delete j"]
    assert actions(lab) == ["create job", "change job", "change job", *latest]


def test_edits_do_not_displace_newer_runs_that_fill_at_most_half_of_the_log(monkeypatch):
    monkeypatch.setattr(audit_log, "RECORDS_MAX", 4)
    lab = Lab().start()
    for name in "abcd":
        put(lab, name)
    for name in "abc":
        lab.ask(commands.RunJob(name, actor=ACTOR))
    kept = []
    for name in "efg":
        put(lab, name)
        kept.append(actions(lab))
    assert kept == [
        ["create d", "run b", "run c", "create e"],
        ["run b", "run c", "create e", "create f"],
        ["run c", "create e", "create f", "create g"],
    ]


def test_a_damaged_record_is_evicted_like_any_other(monkeypatch):
    monkeypatch.setattr(audit_log, "RECORDS_MAX", 1)
    log = audit_log.AuditLog({key_of(1): '{"index":1,"no'})
    _, dropped = log.keep(Record(2, Note(ACTOR, 0, "job.delete", "job")))
    assert dropped == Drop("meta", (key_of(1),))


def test_the_audit_record_of_a_small_edit_keeps_the_old_and_new_values_even_for_a_large_job():
    """A job has a 60 KB command. If only `retries` changes, the audit record has the old and new values. If the command
    changes, they are omitted as too large."""
    lab = Lab().start()
    put(lab, command="a" * 60_000)
    put(lab, command="a" * 60_000, retries=2)
    put(lab, command="b" * 60_000)
    _, small, large = records(lab)
    assert (small.old.retries, small.new.retries, small.new.command) == (0, 2, "")
    assert (large.old, large.new, large.note.detail) == (None, None, "the values are too large to keep")


def test_an_audit_record_names_the_revision_that_the_edit_replaced():
    """The audit record of an edit contains the revision number that the job had before the edit."""
    lab = Lab().start()
    put(lab)
    # Saving "b" again creates a revision without an audit record. The next record names that revision.
    revisions = [put(lab, command=command, umask="022").view.revision for command in "abbc"]
    created, _, second, last = records(lab)
    assert created.replaced == 0
    assert [(one.replaced, one.index) for one in (second, last)] == [tuple(revisions[:2]), tuple(revisions[2:])]
