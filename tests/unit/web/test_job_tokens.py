"""A job token can run and read its jobs. Every other route of the API and the web UI refuses it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.api import routes as api
from meshcron.api.access.session import Tickets
from meshcron.domain.commands import RunJob
from meshcron.service.admin.credentials import token_hash
from meshcron.service.forwarder import USER_HEADER, VIA_HEADER
from meshcron.service.schema.forms import job_form
from meshcron.web import routes as web
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS
from tests.unit.api.samples import EVERY_FIELD
from tests.unit.web.conftest import SETTINGS

SECRET = "mc_secret-of-the-hook"

ALLOWED = {
    "GET /v1/jobs/{name}",
    "POST /v1/jobs/{name}",
    "POST /v1/jobs/{name}/run",
    "POST /v1/jobs/{name}/run-on",
    "GET /v1/jobs/{name}/runs",
    "GET /v1/jobs/{name}/executions",
    "GET /v1/jobs/{name}/executions/{id}",
    "GET /v1/jobs/{name}/executions/{id}/output",
    "GET /v1/executions/{name}",
    "GET /v1/executions/{name}/{id}",
    "GET /v1/executions/{name}/{id}/output",
    "GET /v1/runs/{id}",
    "GET /v1/runs/{id}/result",
    "GET /v1/history",
}
"""The routes that accept a job token. The list is kept apart from the handlers, so that a new route that accepts one
fails the test."""


@pytest.fixture
def port(visit, cluster):
    """An agent with the jobs `mine` and `other`, and a token for `mine`."""
    for name in ("mine", "other"):
        view = cluster.add_job(name, command="echo $LEVEL")
        cluster.add_execution(name, run_id=f"{view.uid}-m1")
    cluster.add_token("hook", SECRET, "local", jobs=(cluster.views["mine"].uid,))
    return visit(passing_secret="ours")._client.port


def admitted(port, cluster, job, headers):
    """The status of each route that needs a token and does not return 403, when it is called for a job."""
    record = next(one for one in cluster.rows if one.uid == cluster.views.get(job, cluster.views["mine"]).uid)
    found = {}
    for path, handler in (*api.ROUTES, *web.ROUTES):
        id_ = (record.run_id if job in cluster.views else "7-m1") if "/runs/" in path else record.public_id
        url = "/".join({"{id}": id_}.get(part, job) if "{" in part else part for part in path.split("/"))
        for method in handler.methods():
            if handler.need(method) == "open":
                continue
            body = {"agents": ["agent1"]} if path.endswith("/run-on") else None
            response = Client(port)(method, f"{url}?job={job}", body, {"Origin": f"http://127.0.0.1:{port}"} | headers)
            if response.status != 403:
                found[f"{method} {path}"] = response.status
            assert response.status != 403 or b"agent" not in response.body.replace(b"agent does not", b""), path
    return found


def credentials(how, cluster):
    tickets, bearer = Tickets(SETTINGS.session_key), {"Authorization": f"Bearer {SECRET}"}
    return {
        "direct": bearer,
        "forwarded": bearer | {VIA_HEADER: "ours node-2"},
        "session": {"Cookie": f"{tickets.cookie}={tickets.session(token_hash(SECRET), cluster.wall_us)}"},
    }[how]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["direct", "forwarded", "session"])
def test_a_job_token_is_accepted_only_on_the_allowed_routes_of_its_jobs(port, cluster, how):
    """A job token is limited to certain jobs. It can use a fixed set of routes for those jobs, and no route for any
    other job."""
    # The limit holds for direct requests, for forwarded requests, and even for a session cookie, which no agent would
    # issue for such a token. A 403 response names no machine.
    headers = credentials(how, cluster)
    assert admitted(port, cluster, "other", headers) == admitted(port, cluster, "missing", headers) == {}
    assert cluster.commands == []
    heads = {route.replace("GET", "HEAD") for route in ALLOWED}
    assert admitted(port, cluster, "mine", headers) == dict.fromkeys(ALLOWED | heads, 200)
    runs = [(type(command), command.name, command.uid) for command, _ in cluster.commands]
    assert runs == [(RunJob, "mine", cluster.views["mine"].uid)] * 3


@pytest.mark.parametrize("query", ["", "?job=", "?job=mine&job=other", "?job=other&job=mine", "?agent=agent1"])
def test_a_job_token_never_sees_the_history_of_another_job(port, query):
    response = Client(port, SECRET)("GET", f"/v1/history{query}")
    assert response.status == 403 or {one["job_name"] for one in response.json} == {"mine"}


def test_a_job_token_cannot_read_output_of_another_job_through_the_url_of_its_own(port, cluster):
    assert Client(port, SECRET)("GET", f"/v1/executions/mine/{cluster.rows[1].public_id}/output").status == 404


def test_a_job_token_can_do_no_more_than_the_operator_role(port, cluster):
    hook = Client(port, SECRET)
    assert hook("POST", "/v1/jobs/mine/run", {"env": {"LEVEL": "9"}}).status == 200
    assert hook("POST", "/v1/jobs/mine/run", {"env": {"PATH": "/tmp"}}).status == 403
    cluster.add_job("mine", tags={"role": "db"})
    assert hook("POST", "/v1/jobs/mine/run-on", {"agents": ["agent2"]}).status == 403


def test_a_job_token_sees_only_when_and_where_its_job_runs(port, cluster):
    """The list is kept apart from the product's, so that showing one more field is a decision."""
    cluster.views["mine"] = replace(cluster.views["mine"], job=job_form(EVERY_FIELD | {"name": "mine"}))
    whole, shown = (Client(port, secret)("GET", "/v1/jobs/mine").json for secret in (SECRETS["viewer"], SECRET))
    assert shown.keys() == whole.keys()
    assert {key: value for key, value in shown.items() if value != whole[key]} == {
        **dict.fromkeys("command cwd description fail_on_output only_if payload run_as_user umask".split(), "..."),
        **dict.fromkeys(("owner", "owner_email"), "..."),
        **{key: {} for key in ("env", "metadata", "notify", "processors", "secrets")},
        "executor_config": {"command": "..."},
        "limits": {"memory": 0, "processes": 0},
        "nice": 0,
    }


@pytest.mark.parametrize(
    ("reason", "shown"),
    [
        ("exit code 3", "exit code 3"),
        ("secrets.DB: the secret was deleted", "secrets: ..."),
        ("cannot be started: Permission denied: /srv/app", "cannot be started: ..."),
        ("internal error while starting it: KeyError('DB')", "internal error while starting it: ..."),
        ("waiting for only_if (cwd: no folder '/srv/app' on this machine)", "waiting for only_if (cwd: ..."),
    ],
)
def test_a_reason_does_not_quote_a_hidden_field(port, cluster, reason, shown):
    execution = cluster.add_execution("mine", reason=reason)
    path = f"/v1/jobs/mine/executions/{execution.public_id}"
    responses = [Client(port, secret)("GET", path) for secret in (SECRETS["viewer"], SECRET)]
    assert [response.json["reason"] for response in responses] == [reason, shown]


def test_a_job_token_cannot_sign_in_or_act_on_behalf_of_a_user(port, browser):
    response = browser.send("/ui/login", token=SECRET)
    assert (response.status, browser.cookie) == (403, "")
    assert b"limited to certain jobs" in response.body
    vouching = {VIA_HEADER: "ours node-2", USER_HEADER: f"{SECRET} admin anna"}
    assert Client(port)("GET", "/v1/members", headers=vouching).status == 401


def test_a_job_token_follows_a_renamed_job_and_not_the_old_name(port, cluster):
    hook, admin = Client(port, SECRET), Client(port, SECRETS["admin"])

    def seen():
        token = next(one for one in admin("GET", "/v1/tokens").json if one["name"] == "hook")
        return token["role"], token["jobs"], [hook("GET", f"/v1/jobs/{name}").status for name in ("mine", "renamed")]

    view = cluster.views.pop("mine")
    cluster.views["renamed"] = replace(view, job=replace(view.job, name="renamed"))
    cluster.add_job("mine")
    assert seen() == ("job", ["renamed"], [403, 200])
    del cluster.views["renamed"]
    cluster.add_job("renamed")
    assert seen() == ("job", [], [403, 403])
    assert hook("GET", "/v1/members").status == 403


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({"jobs": []}, "jobs"),
        ({"jobs": [], "role": "admin"}, "role"),
        ({"jobs": ["mine"], "role": "operator"}, "role"),
        ({"jobs": "mine"}, "jobs"),
        ({"jobs": ["mine", "missing"]}, "jobs"),
        ({"jobs": [""]}, "jobs.0"),
        ({"jobs": None, "role": "job"}, "jobs"),
    ],
)
def test_an_invalid_request_for_a_job_token_creates_no_token(port, cluster, body, field):
    response = Client(port, SECRETS["admin"])("POST", "/v1/tokens", {"name": "new", **body})
    assert (response.status, response.error["field"], cluster.commands) == (400, field, [])


@pytest.mark.usefixtures("port")
def test_the_settings_page_creates_a_job_token(admin, cluster):
    form = {"do": "make", "name": "new", "jobs": "other, mine"}
    assert admin.send("/ui/settings", role="viewer", **form).status == 400
    page = admin.send("/ui/settings", role="job", **form).body.decode()
    assert cluster.commands[0][0].token.jobs == (cluster.views["other"].uid, cluster.views["mine"].uid)
    assert 'href="/ui/jobs/other"' in page
