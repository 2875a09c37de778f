"""Jobs over HTTP: create, show, list, change, delete, toggle."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from meshcron.domain.commands import PutJob
from meshcron.domain.model import Status
from meshcron.errors import NoLeader, OutcomeUnknown, PreconditionFailed
from meshcron.service import service
from meshcron.service.schema import forms
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster
from tests.unit.api.bad_input import BAD_NAMES

JOB: dict[str, Any] = {"name": "a", "schedule": "@daily", "command": "true"}


def test_conditional_get_of_an_unchanged_job_returns_304(admin: Client, cluster: FakeCluster) -> None:
    """GET with If-None-Match is 304 without a body until the job changes; with a wrong If-Match it is 412."""
    cluster.add_job("a")
    etag = admin("GET", "/v1/jobs/a").headers["ETag"]
    for cached_etag in (etag, f"W/{etag}", f'"99", {etag}', "*"):
        response = admin("GET", "/v1/jobs/a", headers={"If-None-Match": cached_etag})
        assert (response.status, response.body, response.headers["ETag"]) == (304, b"", etag)
    assert admin("GET", "/v1/jobs/a", headers={"If-Match": '"99"'}).status == 412
    cluster.add_job("a", command="new")
    assert admin("GET", "/v1/jobs/a", headers={"If-None-Match": etag}).json["command"] == "new"


def test_ineffective_executor_config_key_gets_a_warning_on_each_write(admin: Client) -> None:
    """The warning appears in write responses until the key is removed, and not in GET responses."""
    config = {"command": "x", "memory": "50MB"}
    made = admin("POST", "/v1/jobs", {"name": "a", "schedule": "@daily", "executor_config": config})
    assert (made.status, len(made.json["warnings"])) == (201, 1)
    assert admin("PATCH", "/v1/jobs/a", {"owner": "x"}).json["warnings"] == made.json["warnings"]
    assert "warnings" not in admin("GET", "/v1/jobs/a").json
    assert "warnings" not in admin("PATCH", "/v1/jobs/a", {"executor_config": {"memory": None}}).json


def test_job_write_fails_with_412_unless_its_etag_condition_holds(admin: Client, cluster: FakeCluster) -> None:
    """A write gets 412 if If-Match lists only other revisions of the job, or if If-None-Match names its current
    revision."""
    cluster.add_job("a")
    body = {"schedule": "@daily", "command": "x"}
    etag = admin("GET", "/v1/jobs/a").headers["ETag"]
    for method, path in (("PUT", "/v1/jobs/a"), ("PATCH", "/v1/jobs/a"), ("DELETE", "/v1/jobs/a")):
        sent = None if method == "DELETE" else body
        assert admin(method, path, sent, {"If-None-Match": etag}).status == 412
        assert admin(method, path, sent, {"If-Match": '"98", "99"'}).status == 412
    assert admin("POST", "/v1/jobs/a", None, {"If-Match": '"99"', "Content-Length": "0"}).status == 412
    assert admin("PUT", "/v1/jobs/a", body, {"If-Match": f'"99", {etag}'}).status == 201
    assert admin("PUT", "/v1/jobs/a", body, {"If-None-Match": etag}).status == 201


def test_creating_a_job_returns_201_with_the_stored_job(admin: Client, cluster: FakeCluster) -> None:
    """The headers give the job's location, its revision and the time from which it applies. The body already has the
    next tick."""
    response = admin("POST", "/v1/jobs", JOB)
    assert response.status == 201
    assert response.headers["Location"] == "/v1/jobs/a"
    assert response.headers["X-Meshcron-From"] == "2030-01-01T00:00:00Z"
    assert response.headers["ETag"] == '"1"'
    assert (response.json["name"], response.json["next"]) == ("a", "2030-01-01T01:00:00Z")
    assert admin("GET", "/v1/jobs/a").json == response.json


@pytest.mark.parametrize(("method", "path"), [("POST", "/v1/jobs"), ("PATCH", "/v1/jobs"), ("PUT", "/v1/jobs/a")])
def test_replacing_a_job_resets_omitted_fields_to_their_defaults(
    admin: Client, cluster: FakeCluster, method: str, path: str
) -> None:
    cluster.add_job("a", owner="John")
    response = admin(method, path, JOB)
    assert (response.status, response.json["owner"], response.headers["ETag"]) == (201, "", '"2"')


def test_dkron_runoncreate_parameter_requests_a_run_when_the_job_is_created(
    admin: Client, cluster: FakeCluster
) -> None:
    admin("POST", "/v1/jobs?runoncreate=true", JOB)
    admin("POST", "/v1/jobs", JOB)
    assert [command.run_on_create for command, _ in cluster.commands if isinstance(command, PutJob)] == [True, False]


def test_non_ascii_job_name_works_in_body_path_and_location(admin: Client) -> None:
    response = admin("PUT", "/v1/jobs/gr%C3%B6%C3%9Fe", {**JOB, "name": "größe"})
    assert response.headers["Location"] == "/v1/jobs/gr%C3%B6%C3%9Fe"
    assert admin("GET", response.headers["Location"]).json["name"] == "größe"


@pytest.mark.parametrize("name", BAD_NAMES)
def test_invalid_job_name_in_the_path_is_rejected_on_every_route(
    admin: Client, cluster: FakeCluster, name: str
) -> None:
    """A request has an invalid job name in its URL, such as one that tries to inject a response header. Every route
    responds with 400, and changes nothing (fault 42)."""
    for method, path in [
        ("GET", "/v1/jobs/{}"),
        ("PUT", "/v1/jobs/{}"),
        ("PATCH", "/v1/jobs/{}"),
        ("POST", "/v1/jobs/{}"),
        ("DELETE", "/v1/jobs/{}"),
        ("POST", "/v1/jobs/{}/run"),
        ("POST", "/v1/jobs/{}/toggle"),
        ("GET", "/v1/jobs/{}/executions"),
        ("DELETE", "/v1/executions/{}"),
        ("GET", "/v1/executions/{}/1-a/output"),
    ]:
        response = admin(method, path.format(name), {} if method in {"PUT", "PATCH"} else None)
        assert (response.status, response.error["field"]) == (400, "name"), (method, path)
        assert "X-Evil" not in response.headers
    assert not cluster.commands


def test_unknown_job_gets_404_with_its_name(admin: Client) -> None:
    calls: list[tuple[str, str, object]] = [
        ("GET", "/v1/jobs/none", None),
        ("DELETE", "/v1/jobs/none", None),
        ("POST", "/v1/jobs/none", None),
        ("POST", "/v1/jobs/none/toggle", None),
        ("PATCH", "/v1/jobs/none", {}),
        ("GET", "/v1/executions/none", None),
        ("DELETE", "/v1/executions/none", None),
        ("GET", "/v1/history?job=none", None),
    ]
    for method, path, body in calls:
        response = admin(method, path, body)
        assert (response.status, response.error["code"]) == (404, "unknown_job"), path
        assert "none" in response.error["message"]


def test_invalid_schedule_is_rejected_with_message_hint_and_column(admin: Client, cluster: FakeCluster) -> None:
    response = admin("POST", "/v1/jobs", {**JOB, "schedule": "0 60 * * * *"})
    assert response.status == 400
    assert response.error == {
        "code": "invalid_schedule",
        "message": "minute 60 is above 59",
        "field": "schedule",
        "hint": "use a value from 0 to 59",
        "column": 3,
    }
    assert not cluster.commands


def test_patch_changes_only_the_given_fields(admin: Client, cluster: FakeCluster) -> None:
    """A PATCH request changes some fields of a job, and the other fields keep their values. A `null` value clears a
    field or removes a tag."""
    cluster.add_job("a", owner="John", tags={"role": "web", "zone": "eu"})
    response = admin("PATCH", "/v1/jobs/a", {"owner": None, "tags": {"zone": None}, "retries": 3})
    assert response.status == 200
    assert (response.json["owner"], response.json["tags"], response.json["retries"]) == ("", {"role": "web"}, 3)
    assert response.json["schedule"] == "@daily"
    command, _ = cluster.commands[0]
    assert isinstance(command, PutJob)
    # The write is conditional on the revision that the handler read.
    assert command.if_revision == 1


def test_patch_is_retried_on_top_of_a_concurrent_change(admin: Client, cluster: FakeCluster) -> None:
    """Another client changes the job between the read and the write. Both changes are kept."""
    cluster.add_job("a")
    first_try = [True]
    propose = cluster.propose

    async def interrupted(command: Any, key: str) -> object:
        if first_try.pop() if first_try else False:
            cluster._store(msgspec.structs.replace(cluster.views["a"].job, owner="somebody else"))
        return await propose(command, key)

    cluster.propose = interrupted  # type: ignore[method-assign]
    response = admin("PATCH", "/v1/jobs/a", {"retries": 3})
    assert response.status == 200
    assert (response.json["owner"], response.json["retries"]) == ("somebody else", 3)


def test_patch_gets_409_if_every_attempt_conflicts_with_a_concurrent_change(
    admin: Client, cluster: FakeCluster
) -> None:
    """The status is 409 with "try again", not 412, because the client named no revision in If-Match."""
    cluster.add_job("a")
    cluster.fails = PreconditionFailed("another revision")
    response = admin("PATCH", "/v1/jobs/a", {"retries": 3})
    assert (response.status, response.error["hint"]) == (409, "try again")


@pytest.mark.parametrize(("method", "body"), [("PUT", JOB), ("POST", JOB), ("PATCH", {"retries": 3}), ("DELETE", None)])
def test_job_write_needs_the_current_etag_in_if_match(
    admin: Client, cluster: FakeCluster, method: str, body: object
) -> None:
    """Another ETag gets 412 and a malformed ETag gets 400. Neither changes the job."""
    cluster.add_job("a")
    path = "/v1/jobs" if method == "POST" else "/v1/jobs/a"
    assert admin(method, path, body, {"If-Match": '"7"'}).status == 412
    assert admin(method, path, body, {"If-Match": "7"}).status == 400
    assert cluster.views["a"].revision == 1
    assert admin(method, path, body, {"If-Match": admin("GET", "/v1/jobs/a").headers["ETag"]}).status in {200, 201}


@pytest.mark.parametrize(("method", "path"), [("PUT", "/v1/jobs/a"), ("POST", "/v1/jobs"), ("PATCH", "/v1/jobs")])
def test_a_write_with_a_wildcard_if_match_header_never_creates_a_job(
    admin: Client, cluster: FakeCluster, method: str, path: str
) -> None:
    """`If-Match: *` allows a write to replace an existing job only. The response is 412 if the job does not exist, or
    is deleted during the request."""
    only_old = {"If-Match": "*"}
    response = admin(method, path, JOB, only_old)
    assert (response.status, response.error["code"]) == (412, "precondition_failed")
    cluster.add_job("a")
    propose = cluster.propose

    async def deleted(command: Any, key: str) -> object:
        cluster.views.pop("a", None)
        return await propose(command, key)

    cluster.propose = deleted  # type: ignore[method-assign]
    assert admin(method, path, JOB, only_old).status == 412
    assert not cluster.views
    cluster.propose = propose  # type: ignore[method-assign]
    cluster.add_job("a")
    cluster.add_job("a")
    response = admin(method, path, JOB, only_old)
    assert (response.status, response.headers["ETag"], response.headers["Location"]) == (201, '"3"', "/v1/jobs/a")


def test_a_write_with_a_wildcard_if_none_match_header_never_overwrites_a_job(admin: Client) -> None:
    only_new = {"If-None-Match": "*"}
    assert admin("POST", "/v1/jobs", JOB, only_new).status == 201
    assert admin("POST", "/v1/jobs", JOB, only_new).status == 412


def test_deleting_a_job_returns_the_job_and_its_open_executions(admin: Client, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    running = cluster.add_execution("a", Status.RUNNING)
    response = admin("DELETE", "/v1/jobs/a")
    assert (response.status, response.json["name"], response.headers["X-Meshcron-Open"]) == (
        200,
        "a",
        running.public_id,
    )
    assert admin("GET", "/v1/jobs/a").status == 404


@pytest.mark.parametrize(("method", "path"), [("DELETE", "/v1/jobs/a"), ("POST", "/v1/jobs/a/toggle")])
def test_deleting_or_disabling_a_job_reports_only_the_executions_that_were_not_stopped(
    admin: Client, cluster: FakeCluster, method: str, path: str
) -> None:
    """A job with two armed executions is deleted or disabled. The API waits for the agents' reports: one execution was
    skipped, and the other has started. The response lists the started one as open, and omits the skipped one."""
    cluster.add_job("a")
    stopped, started = (cluster.add_execution("a", Status.ARMED) for _ in range(2))
    running = cluster.add_execution("a", Status.RUNNING)
    open_reads = 0

    def report_on_third_read() -> None:
        nonlocal open_reads
        open_reads += 1
        if open_reads == 3:
            cluster.on_open = lambda: None  # the job's status reads them again
            cluster.end(stopped.id, Status.SKIPPED)
            cluster.end(started.id, Status.RUNNING)

    cluster.on_open = report_on_third_read
    response = admin(method, path)
    assert response.headers["X-Meshcron-Open"] == f"{started.public_id},{running.public_id}"
    assert open_reads == 3


def test_deleting_a_job_reports_an_armed_execution_as_open_if_its_agent_does_not_respond(
    admin: Client, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """When a job is deleted, the API waits briefly for agents to confirm that its armed executions were stopped. An
    agent may be offline, so the response lists an unconfirmed execution as still open."""
    # The wait is normally half a second.
    monkeypatch.setattr(service, "STOP_WAIT_SECONDS", 0.02)
    cluster.add_job("a")
    armed = cluster.add_execution("a", Status.ARMED)
    assert admin("DELETE", "/v1/jobs/a").headers["X-Meshcron-Open"] == armed.public_id


def test_deleting_a_job_with_children_gets_409(admin: Client, cluster: FakeCluster) -> None:
    cluster.views["a"] = msgspec.structs.replace(cluster.add_job("a"), dependents=("b",))
    response = admin("DELETE", "/v1/jobs/a")
    assert (response.status, response.error["code"], response.error["field"]) == (409, "conflict", "name")
    assert admin("GET", "/v1/jobs/a").json["dependent_jobs"] == ["b"]


def test_an_operator_can_disable_and_enable_a_job_through_the_toggle_route(admin: Client, cluster: FakeCluster) -> None:
    cluster.add_job("a", owner="John")
    running = cluster.add_execution("a", Status.RUNNING)
    operator = Client(admin.port, SECRETS["operator"])
    response = operator("POST", "/v1/jobs/a/toggle")
    assert (response.json["disabled"], response.headers["X-Meshcron-Open"]) == (True, running.public_id)
    response = operator("POST", "/v1/jobs/a/toggle")
    assert (response.json["disabled"], response.json["owner"], response.headers["X-Meshcron-Open"]) == (
        False,
        "John",
        None,
    )


def test_job_list_is_paged_sorted_and_has_a_total_count(admin: Client, cluster: FakeCluster) -> None:
    """The list is an empty array if there are no jobs, or if the page is past the end."""
    assert (admin("GET", "/v1/jobs").body, admin("GET", "/v1/jobs").headers["X-Total-Count"]) == (b"[]", "0")
    for name in ("b", "a", "c"):
        cluster.add_job(name)
    response = admin("GET", "/v1/jobs?_start=1&_end=2&_sort=name&_order=DESC")
    assert ([job["name"] for job in response.json], response.headers["X-Total-Count"]) == (["b"], "3")
    assert admin("GET", "/v1/jobs?_start=99&_end=120").json == []


@pytest.mark.parametrize(
    ("query", "field"),
    [
        ("_start=x", "_start"),
        ("_end=-1", "_end"),
        ("_sort=tags", "_sort"),
        ("_order=up", "_order"),
        ("q=%FF", "q"),
        ("disabled=perhaps", "disabled"),
    ],
)
def test_invalid_job_list_parameter_gets_400(admin: Client, query: str, field: str) -> None:
    response = admin("GET", f"/v1/jobs?{query}")
    assert (response.status, response.error["field"]) == (400, field)


@pytest.mark.parametrize(
    ("error", "code"), [(NoLeader("nobody leads"), "no_leader"), (OutcomeUnknown("not seen"), "outcome_unknown")]
)
def test_writes_get_503_without_a_leader_while_reads_still_work(
    admin: Client, cluster: FakeCluster, error: Exception, code: str
) -> None:
    cluster.add_job("a")
    cluster.fails = error
    for method, path, body in [
        ("POST", "/v1/jobs", JOB),
        ("PATCH", "/v1/jobs/a", {}),
        ("DELETE", "/v1/jobs/a", None),
        ("POST", "/v1/jobs/a", None),
        ("POST", "/v1/tokens", {"name": "n", "role": "viewer"}),
    ]:
        response = admin(method, path, body)
        assert (response.status, response.error["code"], response.headers["Retry-After"]) == (503, code, "1")
    assert admin("GET", "/v1/jobs/a").status == 200


def test_dkron_clients_can_edit_the_command_in_either_api_version(admin: Client) -> None:
    """Clients of Dkron's first API change `command`, and later clients change `executor_config`. Both send back the
    whole job that they read."""
    admin("POST", "/v1/jobs", JOB)
    shown = admin("GET", "/v1/jobs/a").json
    assert admin("POST", "/v1/jobs", {**shown, "command": "false"}).json["command"] == "false"
    shown = admin("GET", "/v1/jobs/a").json
    config = {**shown["executor_config"], "command": "date"}
    assert admin("POST", "/v1/jobs", {**shown, "executor_config": config}).json["command"] == "date"


def test_job_shows_why_its_last_tick_was_skipped(admin: Client, cluster: FakeCluster) -> None:
    """`skip_reason` gives the reason, for example that the job's only machine is down. The field is cleared as soon as
    any run of the job ends after the skipped tick."""
    cluster.add_job("backup")
    skipped = cluster.add_execution("backup", Status.SKIPPED, reason="agent down")
    assert admin("GET", "/v1/jobs/backup").json["skip_reason"] == "agent down"
    assert [job["skip_reason"] for job in admin("GET", "/v1/jobs").json] == ["agent down"]
    ended = skipped.scheduled_wall_us + 1
    cluster.views["backup"] = msgspec.structs.replace(cluster.views["backup"], last_success_wall_us=ended)
    assert admin("GET", "/v1/jobs/backup").json["skip_reason"] == ""


def test_the_job_list_can_be_filtered_for_jobs_that_match_no_online_machine(
    admin: Client, cluster: FakeCluster
) -> None:
    """With the parameter `no_agent=true`, the list has only the job whose tag is misspelled. Once all machines are
    down, it has every job."""
    cluster.add_job("slip", tags={"role": "wbe"})
    cluster.add_job("counted", tags={"role": "web:1"})
    cluster.add_job("everywhere")
    cluster.add_job("fact", tags={"meshcron.os": "linux"})
    assert [job["name"] for job in admin("GET", "/v1/jobs?no_agent=true").json] == ["slip"]
    cluster.failed = cluster.names.values()
    assert len(admin("GET", "/v1/jobs?no_agent=true").json) == 4


def test_unknown_job_key_is_accepted_with_a_warning_and_a_suggestion(admin: Client) -> None:
    """Clients send keys of their own, so the job is stored. But typos such as `timezome` and `tag` would run it on all
    machines in UTC, so the response suggests the intended keys."""
    body = JOB | {"timezome": "Europe/Berlin", "tag": {"role": "db"}, "x": 1, "limits": {"memroy": 5}}
    for method, path in (("POST", "/v1/jobs"), ("PUT", "/v1/jobs/a"), ("PATCH", "/v1/jobs/a")):
        job_warnings = admin(method, path, body).json["warnings"]
        assert [text.partition(" has no effect")[::2] for text in job_warnings] == [
            ("timezome is not a key of a job and", "; did you mean timezone?"),
            ("tag is not a key of a job and", "; did you mean tags?"),
            ("x is not a key of a job and", ""),
            ("limits.memroy is not a key of a job and", "; did you mean memory?"),
        ]
    shown = admin("GET", "/v1/jobs/a").json
    assert "warnings" not in admin("PUT", "/v1/jobs/a", shown).json
    many = admin("POST", "/v1/jobs", JOB | {f"key{number}": 1 for number in range(5000)})
    assert (many.status, len(many.json["warnings"])) == (201, forms.UNKNOWN_KEYS_MAX)


def test_a_key_with_a_dot_gets_its_nested_form(admin):
    [warning] = admin("POST", "/v1/jobs", JOB | {"history.runs": 500}).json["warnings"]
    assert warning.endswith("write it as history: {runs: VALUE}")


@pytest.mark.parametrize(("path", "warns"), [("$PATH:/opt/bin", True), ("/opt:${PATH}", True), ("/opt:/bin", False)])
def test_a_path_that_refers_to_itself_gets_a_warning(admin, path, warns):
    saved = admin("POST", "/v1/jobs", JOB | {"env": {"PATH": path}}).json
    assert ("is not expanded" in str(saved.get("warnings"))) == warns


def test_saving_a_job_with_a_tag_that_no_agent_has_gives_a_warning(admin: Client) -> None:
    """Every run would be skipped, so the response to the write warns and lists the tags that exist."""
    job_warnings = admin("POST", "/v1/jobs", JOB | {"tags": {"role": "dbb:1"}}).json["warnings"]
    problem = "no agent has role=dbb, so the job will not run; the agents have role=web"
    assert job_warnings == [f"{problem}. Try: meshcron set a --tag role=web:1"]
    assert "warnings" not in admin("PATCH", "/v1/jobs/a", {"tags": {"role": "web:1"}}).json


def test_job_list_includes_recent_runs_on_request(admin: Client, cluster: FakeCluster) -> None:
    """With `recent=N`, each job has its last N runs with their durations, newest first. N must be from 1 to 100."""
    for name in ("a", "b"):
        cluster.add_job(name)
    good, bad = cluster.add_execution("a"), cluster.add_execution("a", Status.FAILED)
    a, b = admin("GET", "/v1/jobs?recent=2").json
    assert (a["name"], a["words"], a["usual_ms"]) == ("a", "every day", 1500)
    assert a["recent"] == [
        {"run_id": bad.run_id, "status": "failed", "duration_ms": 1500},
        {"run_id": good.run_id, "status": "success", "duration_ms": 1500},
    ]
    assert (b["usual_ms"], b["recent"]) == (0, [])
    assert len(admin("GET", "/v1/jobs?recent=1&_end=1").json[0]["recent"]) == 1
    assert "recent" not in admin("GET", "/v1/jobs").json[0]
    for wrong in ("0", "101", "x"):
        response = admin("GET", f"/v1/jobs?recent={wrong}")
        assert (response.status, response.error["hint"]) == (400, "use an integer from 1 to 100")
