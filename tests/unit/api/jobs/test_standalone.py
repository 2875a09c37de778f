"""How the API reports the state of the machines that hold standalone jobs."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from meshcron.domain.constants import SECOND_US
from meshcron.domain.pauses import Paused
from meshcron.domain.standalone import LastResult, LocalJob
from meshcron.service.actions.delivery import WAIT_US, wait_for_delivery
from meshcron.service.standalone import OVERDUE_US
from meshcron.text.times import instant_text
from tests.unit import virtual_time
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


def test_only_standalone_jobs_have_a_standalone_state_field(admin: Client, cluster: FakeCluster) -> None:
    """The API returns `standalone_state` for a standalone job, and omits it for other jobs. A client may send the field
    back when it updates the job, and gets no warning."""
    cluster.add_job("other")
    backup, other = admin("GET", "/v1/jobs").json
    assert backup["standalone_state"] == {"machines": ["agent2"], "notes": []}
    assert "standalone_state" not in other
    assert "warnings" not in admin("PUT", "/v1/jobs/backup", backup).json


@pytest.mark.parametrize("why", ["offline", "late"])
def test_job_status_shows_a_missing_report_once_it_is_overdue_or_the_holder_is_offline(
    viewer: Client, cluster: FakeCluster, why: str
) -> None:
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


def test_a_standalone_job_is_not_flagged_just_because_its_machine_is_offline(
    viewer: Client, cluster: FakeCluster
) -> None:
    """A machine that seems offline may still run its standalone jobs. Until a tick is due, the job's status shows no
    problem, and the `no_agent` filter does not list the job."""
    cluster.failed = ["agent1", "agent2"]
    assert notes(viewer) == []
    assert viewer("GET", "/v1/jobs?no_agent=true").json == []


def test_job_status_shows_a_pause_that_was_set_on_the_holder_until_the_pause_ends(
    viewer: Client, cluster: FakeCluster
) -> None:
    until_us = NOW_US + SECOND_US
    cluster.add_holder("backup", "agent2", paused=Paused(until_wall_us=until_us, by="anna"))
    assert notes(viewer) == [
        {"kind": "paused", "machine": "agent2", "text": "paused on agent2 by anna", "until": instant_text(until_us)}
    ]
    cluster.wall_us = until_us
    assert notes(viewer) == []


def test_job_status_shows_that_the_new_holder_waits_for_the_old_holder_to_stop_the_job(
    viewer: Client, cluster: FakeCluster
) -> None:
    cluster.add_holder("backup", "agent1", "waiting", due_wall_us=1)
    cluster.add_holder("backup", "agent2", "leaving")
    cluster.received = {"agent1": False, "agent2": False}
    assert [one["text"] for one in notes(viewer)] == [
        "agent1 waits until agent2 has stopped it",
        "agent2 has not confirmed that it has stopped it",
    ]


@pytest.mark.parametrize(("received", "kinds"), [(False, ["outdated"]), (None, []), (True, [])])
def test_a_holder_is_shown_as_outdated_only_if_it_is_known_to_have_missed_the_last_edit(
    viewer: Client, cluster: FakeCluster, received: bool | None, kinds: list[str]
) -> None:
    cluster.received["agent2"] = received
    assert [one["kind"] for one in notes(viewer)] == kinds


def test_a_standalone_job_shows_a_missing_report_if_its_tick_passes_while_there_is_no_leader(
    viewer: Client, cluster: FakeCluster
) -> None:
    """A standalone job was due a while ago, and the cluster has no leader to record the result. The job's status then
    has a `no_report` note with the time of that tick."""
    due = viewer("GET", "/v1/jobs/backup").json["next"]
    cluster.wall_us += 3600 * SECOND_US + OVERDUE_US
    assert notes(viewer) == []
    cluster.leader = ""
    assert [(one["kind"], one["since"]) for one in notes(viewer)] == [("no_report", due)]


# Changes

KEEPS_RUNNING = "agent2 is offline, and keeps running backup until it is back"
KEEPS_SETTINGS = "agent2 is offline, and keeps the previous settings of backup until it is back"
JOB = {"name": "backup", "schedule": "@hourly", "command": "true", "standalone": True}


def take_agent2_offline(cluster: FakeCluster) -> None:
    cluster.failed, cluster.received["agent2"] = ["agent2"], False


@pytest.mark.parametrize(
    ("method", "path", "body", "warnings"),
    [
        ("PUT", "jobs/backup", JOB, [KEEPS_SETTINGS]),
        ("PATCH", "jobs/backup", {"command": "x"}, [KEEPS_SETTINGS]),
        ("POST", "jobs/backup/toggle", None, [KEEPS_RUNNING]),
        ("POST", "jobs/backup/rename", {"new_name": "b"}, [KEEPS_SETTINGS]),
        ("POST", "apply", {"jobs": [JOB]}, [KEEPS_SETTINGS]),
        ("POST", "apply", {"jobs": [JOB], "dry_run": True}, None),
        ("POST", "pause", {"jobs": ["backup"]}, [KEEPS_RUNNING]),
        ("POST", "pause", None, [KEEPS_RUNNING]),
        ("POST", "pause", {"tag": "role=web"}, [KEEPS_RUNNING]),
        ("POST", "pause", {"tag": "meshcron.host=agent1"}, None),
        ("POST", "unpause", None, [KEEPS_SETTINGS]),
        ("POST", "jobs", {"name": "other", "schedule": "@daily", "command": "x"}, None),
    ],
)
def test_changing_a_standalone_job_warns_if_its_holder_is_offline(
    admin: Client, cluster: FakeCluster, method: str, path: str, body: Any, warnings: list[str] | None
) -> None:
    take_agent2_offline(cluster)
    assert admin(method, f"/v1/{path}", body).json.get("warnings") == warnings


@pytest.mark.parametrize(
    ("path", "body"), [("secrets/KEY", {"value": "hunter2"}), ("calendars/holidays", {"text": "2099-01-01"})]
)
def test_changing_a_secret_or_calendar_warns_if_an_offline_holder_uses_it(
    admin: Client, cluster: FakeCluster, path: str, body: Any
) -> None:
    take_agent2_offline(cluster)
    assert "warnings" not in admin("PUT", f"/v1/{path}", body).json
    cluster.add_job("backup", standalone=True, secrets={"KEY": "variable"}, skip=("holidays",))
    assert admin("PUT", f"/v1/{path}", body).json["warnings"] == [KEEPS_SETTINGS]


def test_a_deleted_job_is_listed_until_its_machine_has_stopped_it(admin: Client, cluster: FakeCluster) -> None:
    take_agent2_offline(cluster)
    cluster.add_holder("backup", "agent2", "leaving")
    assert admin("DELETE", "/v1/jobs/backup").json["warnings"] == [KEEPS_RUNNING]
    note = {"kind": "leaving", "machine": "agent2", "text": "agent2 has not confirmed that it has stopped it"}
    assert admin("GET", "/v1/standalone").json == [
        {"name": "backup", "deleted": True, "machines": ["agent2"], "notes": [note]}
    ]


@pytest.mark.parametrize(
    ("path", "body"), [("jobs", JOB), ("jobs", JOB | {"standalone": False}), ("apply", {"jobs": [JOB]})]
)
def test_adding_a_deleted_job_again_warns_that_the_old_one_still_runs(
    admin: Client, cluster: FakeCluster, path: str, body: Any
) -> None:
    take_agent2_offline(cluster)
    cluster.add_holder("backup", "agent2", "leaving")
    admin("DELETE", "/v1/jobs/backup")
    assert "warnings" not in admin("POST", "/v1/jobs", JOB | {"name": "other"}).json
    assert admin("POST", f"/v1/{path}", body).json["warnings"] == [
        "agent2 is offline, and keeps running the deleted job backup until it is back"
    ]


def test_adding_a_standalone_job_warns_that_its_offline_machine_has_not_received_it(
    admin: Client, cluster: FakeCluster
) -> None:
    """The job's machine has been offline since before the leader started. Both the response and the job's status say
    that the machine has not received the job."""
    cluster.failed, cluster.received["agent2"] = ["agent2"], None
    cluster.add_holder("backup", "agent2", number=0)
    assert admin("PUT", "/v1/jobs/backup", JOB).json["warnings"] == [
        "agent2 is offline, and has not received backup yet"
    ]
    assert [one["text"] for one in notes(admin)] == ["agent2 has not received it yet"]


UNCONFIRMED = ["agent2 has not confirmed the change, and keeps running backup until it has received it"]


@pytest.mark.parametrize(
    ("confirms_seconds", "silent_us", "warnings", "seconds"),
    [(0.09, 0, [], 0.1), (60, 0, UNCONFIRMED, 2), (60, WAIT_US, UNCONFIRMED, 0)],
)
def test_a_change_to_a_standalone_job_waits_up_to_two_seconds_for_its_machine_to_confirm(
    cluster: FakeCluster, confirms_seconds: float, silent_us: int, warnings: list[str], seconds: float
) -> None:
    """The API waits for the machine to confirm the change, and warns if it does not. It does not wait for a machine
    that has already been silent for two seconds, so a series of changes is delayed only once."""
    cluster.received["agent2"], cluster.silent_us = False, silent_us

    async def write() -> tuple[list[str], float]:
        loop = asyncio.get_running_loop()
        began = loop.time()
        loop.call_later(confirms_seconds, cluster.received.clear)
        warnings = await wait_for_delivery(cluster.service(), [cluster.views["backup"].uid], stops=True)
        return warnings, loop.time() - began

    assert virtual_time.run(write()) == (warnings, pytest.approx(seconds, abs=0.001))


def test_unpausing_a_job_warns_that_a_pause_set_on_its_holder_remains(admin: Client, cluster: FakeCluster) -> None:
    cluster.add_holder("backup", "agent2", paused=Paused(by="anna"))
    assert admin("POST", "/v1/unpause", {"jobs": ["backup"]}).json["warnings"] == [
        'backup stays paused on agent2 by anna; run "meshcron resume --local" on agent2'
    ]


# On the machine itself


def test_the_local_api_can_list_and_pause_and_resume_the_standalone_jobs_of_its_machine(
    admin: Client, cluster: FakeCluster
) -> None:
    """`/v1/local/jobs` lists the standalone jobs of this machine, which a client can then pause and resume. A pause
    request that names an unknown job gets 404, and pauses nothing."""
    last = LastResult("failed", "exit code 1", NOW_US, NOW_US, 1)
    job = cluster.views["backup"].job
    cluster.local = [
        LocalJob(job=job, next_wall_us=NOW_US, suppressed="", paused=None, running=0, last=last, unreported=3)
    ]
    shown = {
        "name": "backup",
        "schedule": "@daily",
        "disabled": False,
        "next": instant_text(NOW_US),
        "next_skip_reason": "",
        "paused": None,
        "running": 0,
        "last_run": {"status": "failed", "reason": "exit code 1", "scheduled_at": instant_text(NOW_US)},
        "unreported": 3,
    }
    assert admin("POST", "/v1/local/pause", {"jobs": ["backup", "other"]}).status == 404
    assert admin("GET", "/v1/local/jobs").json == [shown]
    paused = {"until": instant_text(NOW_US + 60 * SECOND_US), "by": "admin"}
    assert admin("POST", "/v1/local/pause", {"for": "1m"}).json == [shown | {"paused": paused}]
    assert admin("POST", "/v1/local/unpause", {"jobs": ["backup"]}).json == [shown]
