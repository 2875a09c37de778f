"""What the API says about the machines of standalone jobs."""

from __future__ import annotations

from typing import Any

import pytest

from meshcron.domain.constants import SECOND_US
from meshcron.domain.pauses import Paused
from meshcron.service.standalone import OVERDUE_US
from meshcron.text.times import instant_text
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, FakeCluster


@pytest.fixture
def cluster() -> FakeCluster:
    """The machine agent2 starts the job `backup` by itself."""
    cluster = FakeCluster()
    cluster.add_job("backup", standalone=True)
    cluster.add_holder("backup", "agent2")
    return cluster


def notes(client: Client) -> Any:
    return client("GET", "/v1/jobs/backup").json["standalone_state"]["notes"]


def test_only_standalone_jobs_have_the_field(admin: Client, cluster: FakeCluster) -> None:
    """A client can send it back without a warning."""
    cluster.add_job("other")
    backup, other = admin("GET", "/v1/jobs").json
    assert backup["standalone_state"] == {"machines": ["agent2"], "notes": []}
    assert "standalone_state" not in other
    assert "warnings" not in admin("PUT", "/v1/jobs/backup", backup).json


@pytest.mark.parametrize("why", ["offline", "late"])
def test_a_missing_report_is_noted_once_it_is_overdue(viewer: Client, cluster: FakeCluster, why: str) -> None:
    due_us = NOW_US - OVERDUE_US + 1
    cluster.add_holder("backup", "agent2", due_wall_us=due_us)
    assert notes(viewer) == []
    if why == "offline":
        cluster.failed = ["agent2"]
    else:
        cluster.wall_us += 1
    assert notes(viewer) == [
        {"kind": "no_report", "machine": "agent2", "text": "no report from agent2", "since": instant_text(due_us)}
    ]


def test_an_offline_machine_runs_the_job(viewer: Client, cluster: FakeCluster) -> None:
    """Nothing is noted before a tick is due, and the job does not count as one without a machine."""
    cluster.failed = ["agent1", "agent2"]
    assert notes(viewer) == []
    assert viewer("GET", "/v1/jobs?no_agent=true").json == []


def test_a_local_pause_is_noted_until_it_ends(viewer: Client, cluster: FakeCluster) -> None:
    until_us = NOW_US + SECOND_US
    cluster.add_holder("backup", "agent2", paused=Paused(until_wall_us=until_us, by="anna"))
    assert notes(viewer) == [
        {"kind": "paused", "machine": "agent2", "text": "paused on agent2 by anna", "until": instant_text(until_us)}
    ]
    cluster.wall_us = until_us
    assert notes(viewer) == []


def test_a_job_that_moves(viewer: Client, cluster: FakeCluster) -> None:
    cluster.add_holder("backup", "agent1", "waiting", due_wall_us=1)
    cluster.add_holder("backup", "agent2", "leaving")
    cluster.received = {"agent1": False, "agent2": False}
    assert [one["text"] for one in notes(viewer)] == [
        "agent1 waits until agent2 has stopped it",
        "agent2 has not confirmed that it has stopped it",
    ]


@pytest.mark.parametrize(("received", "kinds"), [(False, ["outdated"]), (None, []), (True, [])])
def test_a_missing_change_is_noted_only_if_it_is_certain(
    viewer: Client, cluster: FakeCluster, received: bool | None, kinds: list[str]
) -> None:
    cluster.received["agent2"] = received
    assert [one["kind"] for one in notes(viewer)] == kinds
