"""A standalone job whose secret grows until the job is too large to be sent to its machines."""

from __future__ import annotations

import msgspec
import pytest

from meshcron.core.leader.standalone import exchange
from meshcron.domain import commands
from meshcron.domain.model import Resource, StoredSecret
from tests.unit.core.lab import Lab

KEY = ".key-1"
LARGE = "x" * 5000


def store(lab, sealed):
    body = msgspec.json.encode(StoredSecret(sealed, KEY)).decode()
    assert isinstance(lab.ask(commands.PutResource(Resource("secret", "TLS", body))), Resource)


def next_runs(lab):
    """Return the jobs that start within 20 seconds, each with the values of its secrets."""
    lab.end_all()
    lab.launches.clear()
    lab.advance(20)
    return {(one.env["MESHCRON_JOB"], *(secret.sealed for secret in one.secrets)) for one in lab.launches.values()}


@pytest.fixture
def lab(monkeypatch):
    monkeypatch.setattr(exchange, "DEFINITION_BYTES_MAX", len(LARGE))
    lab = Lab().start()
    lab.ask(commands.PutResource(Resource("secret", KEY, "the data key")))
    store(lab, "old")
    lab.put("large", "*/10 * * * * *", standalone=True, secrets={"TLS": "file"})
    lab.advance(1)
    store(lab, LARGE)
    return lab


def test_the_machine_keeps_the_previous_version_and_still_receives_other_jobs(lab):
    lab.put("other", "*/10 * * * * *", standalone=True)
    assert next_runs(lab) == {("large", "old"), ("other",)}
    assert lab.alarms == ["standalone_too_large"]
    store(lab, "new")
    assert next_runs(lab) == {("large", "new"), ("other",)}


def test_the_leader_warns_again_when_the_job_becomes_too_large_a_second_time(lab):
    for sealed in ("new", LARGE):
        lab.advance(20)
        store(lab, sealed)
    lab.advance(20)
    assert lab.alarms == ["standalone_too_large"] * 2
