"""`/v1/export` and `/v1/apply`: jobs are exported in their shortest form, and a set is stored completely or not
at all."""

from __future__ import annotations

from typing import Any

import pytest

from meshcron.core.schedule.schedule import crontab_days_matter, explain, parse
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster

BACKUP: dict[str, Any] = {"name": "backup", "schedule": "0 3 * * *", "command": "x", "timeout": "2h"}
CHECK: dict[str, Any] = {"name": "check", "command": "y", "parent_jobs": ["backup"]}


def applied(client: Client, *jobs: dict[str, Any], **more: Any) -> dict[str, str]:
    """Apply the jobs, and return the action taken for each job by name."""
    response = client("POST", "/v1/apply", {"jobs": list(jobs), "source": "files", **more})
    assert (response.status, response.json["errors"]) == (200, []), response.json
    return {change["name"]: change["action"] for change in response.json["changes"]}


def test_applying_exported_jobs_changes_nothing(admin: Client) -> None:
    """Two jobs are exported, and the export is applied again. `apply` reports both jobs as unchanged."""
    assert applied(admin, CHECK, BACKUP) == {"check": "create", "backup": "create"}
    exported = admin("GET", "/v1/export").json
    # The export contains only the fields that were set.
    assert exported == [BACKUP, CHECK]
    assert set(applied(admin, *exported).values()) == {"same"}
    assert admin("GET", "/v1/export?name=check").json == [CHECK]


def test_apply_dry_run_reports_the_changed_fields(admin: Client) -> None:
    """The comparison includes fields that the new definition omits. The dry run stores nothing."""
    applied(admin, BACKUP)
    wanted = {"name": "backup", "schedule": "0 4 * * *", "command": "x"}
    response = admin("POST", "/v1/apply", {"jobs": [wanted], "dry_run": True}).json
    [change] = response["changes"]
    assert change["fields"] == {"schedule": ["0 3 * * *", "0 4 * * *"], "timeout": ["2h", None]}
    assert admin("GET", "/v1/jobs/backup").json["schedule"] == "0 3 * * *"
    assert applied(admin, wanted) == {"backup": "change"}
    assert admin("GET", "/v1/export").json == [wanted]


def test_one_invalid_job_prevents_the_whole_apply(admin: Client, cluster: FakeCluster) -> None:
    """A dry run lists all errors. A real apply fails with the first error and stores no job."""
    wrong = [
        BACKUP | {"tiemout": "1h"},
        {"name": "a", "schedule": "@daily"},
        {"name": "b", "command": "x", "parent_job": "nobody"},
        {"name": "c", "command": "x", "parent_jobs": ["d"]},
        {"name": "d", "command": "x", "parent_jobs": ["c"]},
    ]
    good = {"name": "good", "schedule": "@daily", "command": "x"}
    response = admin("POST", "/v1/apply", {"jobs": [good, *wrong], "dry_run": True}).json
    assert [(error["index"], error["field"]) for error in response["errors"]] == [
        (1, "tiemout"),
        (2, "command"),
        (3, "parent_jobs"),
        (4, "parent_jobs"),
        (5, "parent_jobs"),
    ]
    assert "did you mean timeout?" in response["errors"][0]["message"]
    refused = admin("POST", "/v1/apply", {"jobs": [good, *wrong]})
    assert (refused.status, refused.json["error"]["field"]) == (400, "jobs.1.tiemout")
    assert not cluster.views


def test_apply_prunes_only_the_jobs_that_its_source_owns(admin: Client, cluster: FakeCluster) -> None:
    """Jobs that were never in its files are kept, and so are those of another source."""
    cluster.add_job("by-hand")
    theirs = {"name": "theirs", "schedule": "@daily", "command": "x"}
    applied(admin, theirs, source="theirs")
    applied(admin, BACKUP, CHECK, theirs)
    assert admin("GET", "/v1/export?source=files").json == [BACKUP, CHECK]
    applied(admin, prune=["backup", "check", "by-hand", "theirs", "nobody"])
    assert sorted(cluster.views) == ["by-hand", "theirs"]


@pytest.mark.parametrize("command", ["x", "changed"])
@pytest.mark.parametrize(
    ("first", "second", "owner"),
    [("", "a", "a"), ("crontab", "a", "a"), ("rollback", "a", "a"), ("", "rollback", "")],
)
def test_files_adopt_a_job_that_no_other_files_own(
    admin: Client, first: str, second: str, owner: str, command: str
) -> None:
    applied(admin, BACKUP, source=first)
    job = BACKUP | {"command": command}
    [change] = admin("POST", "/v1/apply", {"jobs": [job], "source": second}).json["changes"]
    assert change.get("adopted", False) == (owner == second)
    [exported] = admin("GET", f"/v1/export?source={owner}").json
    assert (list(exported.pop("metadata", ())), exported) == (["meshcron.line"] * (first == "crontab"), job)


@pytest.mark.parametrize(
    ("wrong", "field"),
    [
        ({"tags": {"role": None}}, "tags.role"),
        ({"env": {"HOME": None}}, "env.HOME"),
        ({"secrets": {"KEY": None}}, "secrets.KEY"),
        ({"executor_config": {"headers": {"Accept": None}}}, "executor_config.headers.Accept"),
        ({"executor": "http", "executor_config": {"metod": "POST"}}, "executor_config.metod"),
        ({"executor": "http", "executor_config": {"expectcode": "204"}}, "executor_config.expectcode"),
        ({"executor_config": {"CWD": "/srv"}}, "executor_config.CWD"),
        ({"waits_for": ["other"]}, "waits_for"),
        ({"status": "disabled"}, "status"),
        ({"command": "# nightly dump\n"}, "command"),
        ({"only_if": " # a\n\n# b"}, "only_if"),
    ],
)
def test_apply_refuses_what_would_have_no_effect(admin: Client, wrong: dict[str, Any], field: str) -> None:
    assert admin("POST", "/v1/apply", {"jobs": [BACKUP | wrong]}).json["error"]["field"] == f"jobs.0.{field}"


def test_an_imported_job_keeps_the_unknown_members_of_its_executor_config(admin: Client) -> None:
    job = BACKUP | {"executor_config": {"memory_limit": "50MB"}}
    assert applied(admin, job, source="dkron") == {"backup": "create"}
    assert applied(admin, job) == {"backup": "same"}
    assert applied(admin, BACKUP | {"executor_config": {"debug": "true"}}) == {"backup": "change"}


def test_a_saved_response_can_be_applied(admin: Client) -> None:
    applied(admin, BACKUP, CHECK)
    assert applied(admin, *admin("GET", "/v1/jobs").json) == {"backup": "same", "check": "same"}


def test_only_a_patch_takes_null_for_a_tag(admin: Client) -> None:
    assert admin("POST", "/v1/jobs", BACKUP | {"tags": {"role": None}}).json["error"]["field"] == "tags.role"
    applied(admin, BACKUP | {"tags": {"role": "db"}})
    assert admin("PATCH", "/v1/jobs/backup", {"tags": {"role": None}}).json["tags"] == {}


def test_a_stored_command_that_is_only_a_comment_stays_editable(admin: Client, cluster: FakeCluster) -> None:
    cluster.add_job("a", command="# later")
    assert admin("PATCH", "/v1/jobs/a", {"retries": 1}).status == 200
    assert applied(admin, *admin("GET", "/v1/export").json) == {"a": "same"}
    saved = admin("GET", "/v1/jobs").json
    admin("DELETE", "/v1/jobs/a")
    assert admin("POST", "/v1/restore", saved).status == 200


def test_a_job_that_apply_created_keeps_its_source_name_when_it_is_edited(admin: Client) -> None:
    applied(admin, BACKUP)
    assert admin("PATCH", "/v1/jobs/backup", {"metadata": {"a": "b"}}).json["metadata"] == {"a": "b"}
    assert [job["name"] for job in admin("GET", "/v1/export?source=files").json] == ["backup"]


def test_viewer_may_export_but_not_apply(port: int) -> None:
    viewer = Client(port, SECRETS["viewer"])
    assert viewer("GET", "/v1/export").status == 200
    assert viewer("POST", "/v1/apply", {"jobs": []}).status == 403


def test_apply_with_too_many_jobs_gets_413(admin: Client) -> None:
    response = admin("POST", "/v1/apply", {"jobs": [{"name": f"a{n}"} for n in range(201)]})
    assert (response.status, response.json["error"]["field"]) == (413, "jobs")


@pytest.mark.parametrize(
    ("wrong", "field"),
    [
        ({"secrets": ["A"]}, "secrets"),
        ({"skip": "a"}, "skip"),
        ({"notify": {"to": ["a"]}}, "notify.to"),
        ({"name": []}, "name"),
    ],
)
def test_apply_rejects_an_invalid_job_name_or_an_unknown_secret_calendar_or_receiver(
    admin: Client, cluster: FakeCluster, wrong: dict[str, Any], field: str
) -> None:
    response = admin("POST", "/v1/apply", {"jobs": [BACKUP, CHECK | wrong]})
    assert (response.json["error"]["field"], cluster.commands) == (f"jobs.1.{field}", [])


def test_apply_changes_no_job_if_the_leader_would_refuse_one_of_its_changes(admin: Client) -> None:
    """An `apply` request edits one job, and also asks for a change that is not allowed. The whole request is refused,
    so the job is not edited."""
    applied(admin, BACKUP, CHECK)
    changed = CHECK | {"command": "z"}
    # A parent job cannot be deleted, and no job can be added to a paused cluster.
    assert admin("POST", "/v1/apply", {"jobs": [changed], "source": "files", "prune": ["backup"]}).status == 400
    assert admin("POST", "/v1/pause").status == 200
    assert admin("POST", "/v1/apply", {"jobs": [changed, BACKUP | {"name": "new"}]}).status == 400
    assert admin("GET", "/v1/export").json == [BACKUP, CHECK]


@pytest.mark.parametrize("day", ["*", "*/1", "*/2", "*/31", "1-31", "1-7", "L"])
@pytest.mark.parametrize("weekday", ["*", "*/2", "*/7", "0-6", "mon", "fri#2"])
def test_the_crontab_days_option_changes_the_description_of_a_schedule_only_if_it_has_an_effect(
    day: str, weekday: str
) -> None:
    """The option `crontab_days` selects cron's rule for combining the day of the month with the weekday. A schedule's
    description must change exactly when that rule makes a difference."""
    plain, as_cron = (parse(f"0 3 {day} * {weekday}", crontab_days=days) for days in (False, True))
    # `as_stored` relies on this: it compares the two descriptions to find out whether the option has an effect.
    assert (explain(plain, 0, 0).words != explain(as_cron, 0, 0).words) == crontab_days_matter(as_cron)


def test_applying_a_job_file_does_not_resume_a_paused_job(admin, cluster):
    """A job file does not mention a maintenance pause, so applying the file must not end the pause."""
    cluster.add_job("a", paused_until=2**52, paused_by="ops")
    admin("POST", "/v1/apply", {"jobs": [{"name": "a", "schedule": "@daily", "command": "new"}]})
    job = cluster.views["a"].job
    assert (job.command, job.paused_until, job.paused_by) == ("new", 2**52, "ops")


@pytest.mark.parametrize(
    ("first", "second", "command", "owner"),
    [("a", "a", "y", "a"), ("a", "b", "x", "a"), ("a", "", "y", "a"), ("", "b", "y", "b"), ("dkron", "b", "y", "b")],
)
def test_a_source_may_repeat_any_job_and_change_those_of_no_other_files(
    admin: Client, first: str, second: str, command: str, owner: str
) -> None:
    applied(admin, BACKUP, source=first)
    applied(admin, job := BACKUP | {"command": command}, source=second)
    assert admin("GET", f"/v1/export?source={owner}").json == [job]
