"""Reverting a change if the audit log is incomplete. tests/integration/agent/test_changes.py covers the rest."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.model import Job
from meshcron.formats.audit import Note, Record
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, SECRETS


@pytest.fixture
def client(port):
    return Client(port, SECRETS["admin"])


def add_job(cluster):
    """Adds a job whose revisions are log indexes, as on a real agent."""
    view = cluster.add_job("a")
    cluster.views["a"] = replace(view, revision=view.uid)
    return cluster.views["a"]


def record(cluster, view, action, *values):
    cluster.audited.append(Record(view.revision, Note("anna@::1", NOW_US, action, "a"), *values))


def edit(client, cluster, field, value, *, is_recorded=True, names_revision=True):
    before = cluster.views["a"]
    assert client("PATCH", "/v1/jobs/a", {field: value}).status == 200
    old, new = (Job(name="", schedule="", **{field: one}) for one in (getattr(before.job, field), value))
    if is_recorded:
        record(cluster, cluster.views["a"], "job.change", old, new, before.revision * names_revision)
    return cluster.views["a"].revision


@pytest.mark.parametrize(
    ("has_creation", "names_revision", "is_recorded", "status"),
    [
        pytest.param(False, True, True, 200, id="evicted creation"),
        pytest.param(True, False, True, 200, id="old records"),
        pytest.param(False, False, True, 409, id="old records and evicted creation"),
        pytest.param(True, True, False, 409, id="missing edit"),
        pytest.param(False, True, False, 409, id="missing edit and evicted creation"),
    ],
)
def test_a_revert_is_refused_if_an_edit_may_be_missing(
    client, cluster, has_creation, names_revision, is_recorded, status
):
    view = add_job(cluster)
    if has_creation:
        record(cluster, view, "job.create", None, view.job)
    edit(client, cluster, "owner", "anna")
    id_ = edit(client, cluster, "command", "date")
    edit(client, cluster, "owner", "ben", is_recorded=is_recorded, names_revision=names_revision)
    response, job = client("POST", f"/v1/changes/{id_}/revert"), cluster.views["a"].job
    assert (response.status, b"has a gap" in response.body) == (status, status == 409)
    assert (job.command, job.owner) == (("true", "anna") if status == 200 else ("date", "ben"))


def test_the_list_waits_for_a_record_that_is_not_yet_on_disk(client, cluster):
    add_job(cluster)
    id_, unwritten = edit(client, cluster, "owner", "anna"), cluster.audited.pop()

    def indexes():
        yield cluster.index - 1
        cluster.audited.append(unwritten)
        yield cluster.index

    cluster.applied_index = indexes().__next__
    assert [one["id"] for one in client("GET", "/v1/changes").json] == [id_]
