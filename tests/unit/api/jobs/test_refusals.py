"""A write that would stop or double work unasked, or that selects nothing, is refused before anything is stored."""

from __future__ import annotations

import pytest

from meshcron.domain.pauses import Paused

JOB = {"name": "backup", "schedule": "@daily", "command": "dump", "tags": {"meshcron.host": "agent1"}}
OTHER = {"name": "other", "schedule": "@daily", "command": "tidy"}
RENAMED = JOB | {"name": "nightly"}


def apply(client, *jobs, **more):
    return client("POST", "/v1/apply", {"jobs": jobs, "source": "files"} | more)


@pytest.fixture
def refusal(admin, cluster):
    """Sends a request that must be refused without a write, and returns its message."""

    def send(method, path, body):
        cluster.commands.clear()
        response = admin(method, path, body)
        assert (response.status, cluster.commands) == (400, [])
        return response.error["message"]

    return send


@pytest.mark.parametrize("route", ["patch", "put", "apply", "restore"])
@pytest.mark.parametrize(
    ("edit", "cause"),
    [
        ({"tags": {"meshcron.host": "old"}}, "tags: cannot have this value: no agent has the name old"),
        ({"tags": {"role": "wbe:2"}}, "tags: cannot have this value: no agent has role=wbe"),
        ({"needs": ["agent2", "old"]}, "needs: cannot have this value: no machine is named old"),
        ({"blackout": ["23:00-01:00"]}, "blackout: would cover all scheduled times"),
    ],
)
def test_an_edit_must_not_leave_a_job_without_machines_or_times(admin, refusal, route, edit, cause):
    apply(admin, JOB)
    requests = {
        "patch": ("PATCH", "/v1/jobs/backup", edit),
        "put": ("PUT", "/v1/jobs/backup", JOB | edit),
        "apply": ("POST", "/v1/apply", {"jobs": [OTHER, JOB | edit]}),
        "restore": ("POST", "/v1/restore", [OTHER, JOB | edit]),
    }
    assert cause in refusal(*requests[route])


def test_a_job_that_does_not_run_yet_may_name_a_future_machine(admin):
    for name, more in (("future", {}), ("later", {}), ("agent1", {}), ("future", {"disabled": True}), ("future", {})):
        assert apply(admin, JOB | {"tags": {"meshcron.host": name}} | more).status == 200


def test_a_job_can_move_to_an_offline_machine(admin, cluster):
    cluster.failed = ["agent2"]
    apply(admin, JOB)
    assert apply(admin, JOB | {"tags": {"meshcron.host": "agent2"}}).status == 200


@pytest.mark.parametrize("source", ["files", ""])
@pytest.mark.parametrize("state", [{}, {"paused_until": "2999-01-01T00:00:00Z"}, {"schedule_seed": "first-name"}])
def test_a_rename_in_a_file_must_not_leave_both_jobs_running(admin, refusal, source, state):
    apply(admin, JOB | state, source=source)
    message = refusal("POST", "/v1/apply", {"jobs": [OTHER, RENAMED], "source": "files"})
    assert message == "jobs.1.name: does the same as backup, which is in none of these files, so both would run"


def test_a_renamed_and_edited_job_is_recognized_by_its_crontab_line(admin, refusal):
    apply(admin, JOB, source="crontab")
    [exported] = admin("GET", "/v1/export").json
    body = {"jobs": [exported | {"name": "nightly", "schedule": "@hourly"}], "source": "files"}
    assert "does the same as backup" in refusal("POST", "/v1/apply", body)


@pytest.mark.parametrize(
    ("stored", "jobs", "more"),
    [
        (JOB, [RENAMED], {"prune": ["backup"]}),
        (JOB, [RENAMED], {"kept": []}),
        (JOB, [RENAMED], {"source": "staging"}),
        (JOB, [RENAMED, JOB], {}),
        (JOB, [RENAMED | {"env": {"DB": "shop"}}], {}),
        (JOB, [RENAMED | {"disabled": True}], {}),
        (JOB | {"disabled": True}, [RENAMED], {}),
        (JOB | {"schedule": "@manually"}, [RENAMED | {"schedule": "@manually"}], {}),
        (JOB | {"schedule": "@Manually"}, [RENAMED | {"schedule": "@Manually"}], {}),
        (JOB | {"schedule": "TZ=UTC @manually"}, [RENAMED | {"schedule": "TZ=UTC @manually"}], {}),
        (
            {"name": "backup", "schedule": "@daily", "executor": "monitor"},
            [{"name": "nightly", "schedule": "@daily", "executor": "monitor"}],
            {},
        ),
    ],
)
def test_a_similar_job_is_accepted_if_no_work_is_doubled_unasked(admin, cluster, stored, jobs, more):
    apply(admin, stored)
    assert (apply(admin, *jobs, **more).status, "nightly" in cluster.views) == (200, True)


def test_a_job_from_a_file_can_be_renamed_and_its_old_file_is_refused(admin, refusal):
    apply(admin, JOB)
    [warning] = admin("POST", "/v1/jobs/backup/rename", {"new_name": "nightly"}).json["warnings"]
    assert "change its name there too" in warning
    assert "does the same as nightly" in refusal("POST", "/v1/apply", {"jobs": [JOB], "source": "files"})
    assert [change["action"] for change in apply(admin, RENAMED).json["changes"]] == ["same"]


def test_a_restore_must_not_add_a_job_that_has_been_renamed_since(admin, refusal):
    apply(admin, RENAMED | {"schedule_seed": "backup"})
    assert "does the same as nightly" in refusal("POST", "/v1/restore", [OTHER, JOB])


def test_a_file_must_not_replace_a_job_of_another_source(admin, refusal):
    apply(admin, JOB, source="shop")
    message = refusal("POST", "/v1/apply", {"jobs": [OTHER, JOB | {"command": "x"}], "source": "blog"})
    assert message == 'jobs.1.name: would replace a job of the source "shop"'


@pytest.mark.parametrize(("disabled", "cause"), [(True, "nothing runs the command"), (False, "runs twice")])
def test_a_file_without_marks_must_not_undo_a_take_over_or_a_give_back(admin, refusal, disabled, cause):
    apply(admin, JOB | {"disabled": not disabled}, source="crontab")
    jobs = [OTHER, JOB | {"disabled": disabled}]
    assert cause in refusal("POST", "/v1/apply", {"jobs": jobs, "source": "files"})
    assert cause in refusal("POST", "/v1/restore", jobs)


@pytest.mark.parametrize(
    ("verb", "body", "cause"),
    [
        ("pause", {"tag": "role=wbe"}, "no machine has role=wbe"),
        ("pause", {"tag": "role=web:1"}, "no machine has role=web:1"),
        ("pause", {"tag": "meshcron.host=agnet1", "drain": True}, "no machine is named agnet1"),
        ("unpause", {"tag": "role=wbe"}, "no machine has role=wbe"),
    ],
)
def test_a_pause_must_select_a_machine(refusal, verb, body, cause):
    assert refusal("POST", f"/v1/{verb}", body) == f"tag: {cause}"


def test_the_pause_of_a_removed_machine_can_be_ended_and_that_request_repeated(admin, cluster):
    tag = "meshcron.host=gone"
    cluster.paused_parts[tag] = Paused(tag)
    for _ in range(2):
        assert admin("POST", "/v1/unpause", {"tag": tag}, {"Idempotency-Key": "once"}).json["tags"] == []
        cluster.calls[cluster.commands[-1][1]] = False
