"""Sets of jobs: exported in their shortest form, and stored together or not at all."""

from __future__ import annotations

from typing import Any

import pytest

from meshcron.core.schedule.schedule import crontab_days_matter, explain, parse
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster

BACKUP: dict[str, Any] = {"name": "backup", "schedule": "0 3 * * *", "command": "x", "timeout": "2h"}
CHECK: dict[str, Any] = {"name": "check", "command": "y", "parent_jobs": ["backup"]}


def applied(client: Client, *jobs: dict[str, Any], **more: Any) -> dict[str, str]:
    """What becomes of each job."""
    answer = client("POST", "/v1/apply", {"jobs": list(jobs), "source": "files", **more})
    assert (answer.status, answer.json["errors"]) == (200, []), answer.json
    return {change["name"]: change["action"] for change in answer.json["changes"]}


def test_what_is_exported_changes_nothing(admin: Client) -> None:
    """And holds only what was set."""
    assert applied(admin, CHECK, BACKUP) == {"check": "create", "backup": "create"}
    exported = admin("GET", "/v1/export").json
    assert exported == [BACKUP, CHECK]
    assert set(applied(admin, *exported).values()) == {"same"}
    assert admin("GET", "/v1/export?name=check").json == [CHECK]


def test_a_difference_in_the_words_of_the_api(admin: Client) -> None:
    """Every field is compared, also those that the new text leaves out."""
    applied(admin, BACKUP)
    wanted = {"name": "backup", "schedule": "0 4 * * *", "command": "x"}
    answer = admin("POST", "/v1/apply", {"jobs": [wanted], "dry_run": True}).json
    [change] = answer["changes"]
    assert change["fields"] == {"schedule": ["0 3 * * *", "0 4 * * *"], "timeout": ["2h", None]}
    assert admin("GET", "/v1/jobs/backup").json["schedule"] == "0 3 * * *"
    assert applied(admin, wanted) == {"backup": "change"}
    assert admin("GET", "/v1/export").json == [wanted]


def test_one_wrong_job_keeps_all_others_from_being_changed(admin: Client, cluster: FakeCluster) -> None:
    """A dry run names everything that is wrong."""
    wrong = [
        BACKUP | {"tiemout": "1h"},
        {"name": "a", "schedule": "@daily"},
        {"name": "b", "command": "x", "parent_job": "nobody"},
        {"name": "c", "command": "x", "parent_jobs": ["d"]},
        {"name": "d", "command": "x", "parent_jobs": ["c"]},
    ]
    good = {"name": "good", "schedule": "@daily", "command": "x"}
    answer = admin("POST", "/v1/apply", {"jobs": [good, *wrong], "dry_run": True}).json
    assert [(error["index"], error["field"]) for error in answer["errors"]] == [
        (1, "tiemout"),
        (2, "command"),
        (3, "parent_jobs"),
        (4, "parent_jobs"),
        (5, "parent_jobs"),
    ]
    assert "did you mean timeout?" in answer["errors"][0]["message"]
    refused = admin("POST", "/v1/apply", {"jobs": [good, *wrong]})
    assert (refused.status, refused.json["error"]["field"]) == (400, "jobs.1.tiemout")
    assert not cluster.views


def test_only_what_a_source_made_is_pruned(admin: Client, cluster: FakeCluster) -> None:
    """A job that was there before stays, though a file changed it; and so does one of another source."""
    cluster.add_job("by-hand")
    applied(admin, BACKUP, CHECK, {"name": "by-hand", "schedule": "@daily", "command": "new"})
    applied(admin, {"name": "theirs", "schedule": "@daily", "command": "x"}, source="theirs")
    made = admin("GET", "/v1/export?source=files").json
    assert [job["name"] for job in made] == ["backup", "check"]
    assert "metadata" not in made[0]
    applied(admin, prune=["backup", "check", "by-hand", "theirs", "nobody"])
    assert sorted(cluster.views) == ["by-hand", "theirs"]


def test_a_job_keeps_its_source_when_it_is_edited(admin: Client) -> None:
    applied(admin, BACKUP)
    assert admin("PATCH", "/v1/jobs/backup", {"metadata": {"a": "b"}}).json["metadata"] == {"a": "b"}
    assert [job["name"] for job in admin("GET", "/v1/export?source=files").json] == ["backup"]


def test_a_viewer_reads_and_changes_nothing(port: int) -> None:
    viewer = Client(port, SECRETS["viewer"])
    assert viewer("GET", "/v1/export").status == 200
    assert viewer("POST", "/v1/apply", {"jobs": []}).status == 403


def test_a_set_that_is_too_large(admin: Client) -> None:
    answer = admin("POST", "/v1/apply", {"jobs": [{"name": f"a{n}"} for n in range(201)]})
    assert (answer.status, answer.json["error"]["field"]) == (413, "jobs")


@pytest.mark.parametrize(
    ("wrong", "field"),
    [
        ({"secrets": ["A"]}, "secrets"),
        ({"skip": "a"}, "skip"),
        ({"notify": {"to": ["a"]}}, "notify.to"),
        ({"name": []}, "name"),
    ],
)
def test_a_job_names_what_is_not_there(admin: Client, cluster: FakeCluster, wrong: dict[str, Any], field: str) -> None:
    answer = admin("POST", "/v1/apply", {"jobs": [BACKUP, CHECK | wrong]})
    assert (answer.json["error"]["field"], cluster.commands) == (f"jobs.1.{field}", [])


def test_what_the_leader_would_refuse_half_way(admin: Client) -> None:
    """To delete a parent, and to add a job to a paused cluster."""
    applied(admin, BACKUP, CHECK)
    changed = CHECK | {"command": "z"}
    assert admin("POST", "/v1/apply", {"jobs": [changed], "source": "files", "prune": ["backup"]}).status == 400
    assert admin("POST", "/v1/pause").status == 200
    assert admin("POST", "/v1/apply", {"jobs": [changed, BACKUP | {"name": "new"}]}).status == 400
    assert admin("GET", "/v1/export").json == [BACKUP, CHECK]


@pytest.mark.parametrize("day", ["*", "*/1", "*/2", "*/31", "1-31", "1-7", "L"])
@pytest.mark.parametrize("weekday", ["*", "*/2", "*/7", "0-6", "mon", "fri#2"])
def test_the_words_of_a_schedule_tell_whether_crontab_days_matter(day: str, weekday: str) -> None:
    """`as_stored` relies on this."""
    plain, as_cron = (parse(f"0 3 {day} * {weekday}", crontab_days=days) for days in (False, True))
    assert (explain(plain, 0, 0).words != explain(as_cron, 0, 0).words) == crontab_days_matter(as_cron)


def test_a_pause_outlasts_apply(admin, cluster):
    """The file knows nothing of the maintenance."""
    cluster.add_job("a", paused_until=2**52, paused_by="ops")
    admin("POST", "/v1/apply", {"jobs": [{"name": "a", "schedule": "@daily", "command": "new"}]})
    job = cluster.views["a"].job
    assert (job.command, job.paused_until, job.paused_by) == ("new", 2**52, "ops")
