"""A user token manages the jobs of one Unix user. Each route and each field has a decision here."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.api import routes as api
from meshcron.api.access.session import Tickets
from meshcron.domain.job_fields import BLANK_JOB
from meshcron.domain.model import HOST_TAG, Job, Status
from meshcron.formats.audit import Note, Record
from meshcron.service.admin.credentials import token_hash
from meshcron.service.caller import only_own_jobs
from meshcron.service.forwarder import VIA_HEADER
from meshcron.service.job_metadata import SOURCE
from meshcron.service.ownership import ALLOWED, JOBS_MAX
from meshcron.web import routes as web
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS
from tests.unit.api.samples import imported
from tests.unit.web.conftest import SETTINGS

SECRET = "mc_secret-of-anna"
HERE = {HOST_TAG: "agent1"}
ANNAS = {"run_as_user": "anna", "tags": HERE}
ANNAS_MARK = {"metadata": {SOURCE: "anna\n"}}
SCOPE = only_own_jobs("anna")


def routes(text):
    """Expands lines such as `GET,PUT /a /b`."""
    lines = (line.split() for line in text.strip().splitlines())
    return {f"{method} {path}" for methods, *paths in lines for method in methods.split(",") for path in paths}


OWN_JOB = routes("""
    GET,POST,PATCH,DELETE /v1/jobs/{name}
    POST /v1/jobs/{name}/run /v1/jobs/{name}/run-on /v1/jobs/{name}/kill /v1/jobs/{name}/toggle
    POST /v1/jobs/{name}/rename /v1/jobs/{name}/seen /v1/runs/{id}/kill
    GET /v1/jobs/{name}/runs /v1/jobs/{name}/next /v1/runs/{id} /v1/runs/{id}/result
    GET,DELETE /v1/jobs/{name}/executions /v1/executions/{name}
    GET /v1/jobs/{name}/executions/{id} /v1/jobs/{name}/executions/{id}/output
    GET /v1/executions/{name}/{id} /v1/executions/{name}/{id}/output
    POST /v1/jobs/{name}/executions/{id}/kill /v1/executions/{name}/{id}/kill
""")
"""These act on one job, which must be the user's."""

CHECKED = routes("""
    GET /v1 /v1/members /v1/openapi.json /v1/explain /v1/export /v1/history /v1/busy
    GET,POST,PATCH /v1/jobs
    PUT /v1/jobs/{name}
    GET,POST /v1/pause
    POST /v1/unpause /v1/toggle /v1/apply /v1/import
""")
"""These limit themselves to the user's jobs, or deal with no job."""

REFUSED = routes("""
    POST /v1/jobs/{name}/run-as-of /v1/runs/{id}/rerun /v1/exec /v1/monitors/{name}/url /v1/restore /v1/leave
    GET /v1/runs/{id}/chain /v1/jobs/{name}/times /v1/monitors /v1/backup /v1/changes /v1/history/counts /v1/events
    GET,PUT /v1/backup/last
    POST /v1/changes/{id}/revert /v1/members/{name}/wake /v1/local/pause /v1/local/unpause /v1/notify/{name}/test
    DELETE /v1/members/{name} /v1/invitations/{id} /v1/tokens/{id}
    PATCH /v1/members/{name}/tags
    GET,POST /v1/invitations /v1/notify /v1/secrets /v1/tokens
    GET,PUT,DELETE /v1/calendars/{name} /v1/notify/{name} /v1/secrets/{name}
    GET /v1/advice /v1/advice/containers /v1/containers /v1/calendars /v1/standalone /v1/local/jobs /v1/leader
    GET /v1/isleader /v1/diagnosis /v1/upcoming /v1/match /v1/day /v1/stats /v1/stats/health /v1/cluster-key /v1/audit
    POST /v1/secrets-key /v1/cluster-key/rotate /v1/login-links
    GET /metrics /debug/vars
""")

ALLOWED_FIELDS = set(
    """
    name displayname description owner metadata disabled paused_until paused_by ephemeral owner_email notify schedule
    schedule_seed timezone crontab_days weeks jitter blackout skip starts_at_wall_us expires_at_wall_us catch_up
    start_deadline_us overdue_after_us concurrency on_lost standalone tags parent_jobs when otherwise retries
    retry_delay_us retry_backoff pause_after timeout_us success_exit_codes warning_exit_codes run_as_user command shell
    payload env parameters cwd umask nice limits only_if executor executor_config
    """.split()
)

REFUSED_FIELDS = {
    "container": "db",
    "pipe_to": "cat",
    "fail_on_output": "error",
    "secrets": {"PGPASSWORD": "variable"},
    "lock": "db",
    "reboots": True,
    "wake": True,
    "needs": ("agent2",),
    "history": replace(BLANK_JOB.history, runs=9999),
    "processors": {"files": {"log_dir": "/etc"}},
    "listed": False,
    "grace_us": 1,
    "retry_on": "other",
    "max_parallel": 1,
    "keep_going": True,
    "on_parent": True,
    "inherit_parameters": True,
}
"""These act as the agent's user, or on what other jobs share."""


@pytest.fixture
def port(visit, cluster):
    """An agent that runs as root, with a job of anna, one of ben, and one of root."""
    cluster.more_facts["agent1"] = {"meshcron.user": "root", "meshcron.run_as": "anna,ben"}
    for name, user in (("mine", "anna"), ("bens", "ben"), ("roots", "")):
        mark = {SOURCE: f"{user}\n"} if user else None
        view = cluster.add_job(name, run_as_user=user, metadata=mark, tags=HERE, paused_until=cluster.wall_us + 1)
        cluster.add_execution(name, Status.RUNNING, run_id=f"{view.uid}-m1")
    cluster.add_token("anna", SECRET, "local", user="anna")
    cluster.add_token("ben", "mc_secret-of-ben", "local", user="ben")
    return visit(passing_secret="ours")._client.port


@pytest.fixture
def anna(port):
    return Client(port, SECRET)


@pytest.fixture
def admin(port):
    return Client(port, SECRETS["admin"])


def job(name="new", **more):
    return {"name": name, "schedule": "@daily", "command": "true", **more}


def names(client, path="/v1/jobs"):
    return [item["name"] for item in client("GET", path).json]


def refusal(response):
    assert SCOPE in response.error["message"] + response.error["hint"]
    return response.status, response.error["field"]


def test_every_route_has_a_decision():
    decisions = {"own_job": set(), "checked": set(), "refused": set()}
    for path, handler in (*api.ROUTES, *web.ROUTES):
        for method, operation in handler.OPERATIONS.items():
            if operation.role != "open":
                decisions[operation.user_tokens].add(f"{method} {path}")
    assert decisions == {"own_job": OWN_JOB, "checked": CHECKED, "refused": REFUSED}


@pytest.mark.slow
@pytest.mark.parametrize("how", ["direct", "forwarded", "session"])
def test_no_route_or_page_shows_or_changes_the_job_of_another_user(port, cluster, how):
    tickets, bearer = Tickets(SETTINGS.session_key), {"Authorization": f"Bearer {SECRET}"}
    headers = {
        "direct": bearer,
        "forwarded": bearer | {VIA_HEADER: "ours node-2"},
        "session": {"Cookie": f"{tickets.cookie}={tickets.session(token_hash(SECRET), cluster.wall_us)}"},
    }[how] | {"Origin": f"http://127.0.0.1:{port}"}
    record = cluster.rows[1]
    for path, handler in (*api.ROUTES, *web.ROUTES):
        id_ = record.run_id if "/runs/" in path else record.public_id
        url = "/".join({"{id}": id_}.get(part, "bens") if "{" in part else part for part in path.split("/"))
        for method in (method for method in handler.methods() if handler.need(method) != "open"):
            response, route = Client(port)(method, url, None, headers), f"{method.replace('HEAD', 'GET')} {path}"
            assert b"roots" not in response.body, route
            if route in CHECKED:
                assert b"bens" not in response.body, route
            else:
                assert response.status == (404 if route in OWN_JOB else 403), route
    assert cluster.commands == []


def test_the_job_of_another_user_looks_like_one_that_does_not_exist(anna, admin):
    for path in ("/v1/jobs/{}", "/v1/executions/{}", "/v1/history?job={}"):
        foreign, missing = anna("GET", path.format("bens")), admin("GET", path.format("nobodys"))
        assert (foreign.status, foreign.body) == (404, missing.body.replace(b"nobodys", b"bens"))


def test_lists_have_only_the_jobs_of_the_user(anna, admin):
    assert names(admin) == ["bens", "mine", "roots"]
    for path in ("/v1/jobs", "/v1/jobs?_sort=next", "/v1/jobs?id=mine&id=bens", "/v1/export"):
        assert names(anna, path) == ["mine"]
    assert names(anna, "/v1/export?name=roots") == []
    assert anna("GET", "/v1/jobs").headers["X-Total-Count"] == "1"
    for path in ("/v1/history", "/v1/busy"):
        assert [execution["job_name"] for execution in anna("GET", path).json] == ["mine"]
    assert [pause["job"] for pause in anna("GET", "/v1/pause").json["jobs"]] == ["mine"]


def test_a_cached_list_is_not_shared_with_a_user(anna, admin, monkeypatch):
    monkeypatch.setattr("meshcron.api.base.job_list.UNCACHED_MAX", 0)
    monkeypatch.setattr("meshcron.api.base.job_list.CACHE_FACTOR", 10**9)
    assert [len(names(client, "/v1/jobs?_sort=next")) for client in (admin, anna, admin)] == [3, 1, 3]


def test_every_field_has_a_decision(anna, cluster):
    assert (ALLOWED, set(Job.__struct_fields__) - ALLOWED) == (ALLOWED_FIELDS, REFUSED_FIELDS.keys())
    for attribute, value in REFUSED_FIELDS.items():
        cluster.add_job("admins", **ANNAS, **ANNAS_MARK, **{attribute: value})
        assert anna("GET", "/v1/jobs/admins").status == 404, attribute


@pytest.mark.parametrize(
    ("fields", "key"),
    [
        ({"run_as_user": "root"}, "run_as_user"),
        ({"executor_config": {"su": "ben"}}, "run_as_user"),
        ({"tags": {HOST_TAG: "agent2"}}, "tags"),
        ({"tags": {"role": "web"}}, "tags"),
        ({"tags": HERE | {"role": "web"}}, "tags"),
        ({"parent_jobs": ["roots"]}, "parent_jobs"),
        ({"notify": {"to": ["healthchecks"]}}, "notify.to"),
        *(({key: "db"}, key) for key in ("container", "lock", "fail_on_output")),
        ({"secrets": {"PGPASSWORD": "variable"}}, "secrets"),
        ({"history": {"runs": 9999}}, "history"),
    ],
)
def test_each_way_of_writing_a_job_refuses_a_field_that_reaches_beyond_it(anna, cluster, fields, key):
    assert refusal(anna("POST", "/v1/jobs", job(**fields))) == (400, key)
    assert refusal(anna("PUT", "/v1/jobs/mine", job("mine", **fields))) == (400, key)
    patch = fields | ({"tags": {HOST_TAG: None} | fields["tags"]} if "tags" in fields else {})
    assert refusal(anna("PATCH", "/v1/jobs/mine", patch)) == (400, key)
    assert refusal(anna("POST", "/v1/apply", {"jobs": [job("valid"), job(**fields)]})) == (400, f"jobs.1.{key}")
    assert cluster.commands == []


def test_a_new_job_gets_the_user_and_the_only_machine(anna, cluster):
    stored = anna("POST", "/v1/jobs", job()).json
    assert (stored["run_as_user"], stored["tags"]) == ("anna", HERE)
    cluster.more_facts["agent2"] = cluster.more_facts["agent1"]
    response = anna("POST", "/v1/jobs", job("second"))
    remedy = "use --on NAME, or the tag meshcron.host=NAME, with agent1 or agent2"
    assert (refusal(response), response.error["hint"]) == ((400, "tags"), f"{remedy}; {SCOPE}")


def test_no_job_on_an_agent_of_the_same_user_belongs_to_a_token(anna, cluster):
    """Such a job can read the cluster key."""
    cluster.more_facts["agent1"] = {"meshcron.user": "anna", "meshcron.run_as": "anna"}
    assert (names(anna), refusal(anna("POST", "/v1/jobs", job(tags=HERE)))) == ([], (400, "tags"))


def test_a_user_who_was_removed_from_run_as_can_still_disable_and_delete(anna, cluster):
    cluster.more_facts["agent1"] = {"meshcron.user": "root"}
    assert [anna("POST", "/v1/jobs/mine/toggle").status, anna("DELETE", "/v1/jobs/mine").status] == [200, 200]


def test_a_user_cannot_replace_the_job_of_another(anna, cluster):
    for method, path in (("POST", "/v1/jobs"), ("PUT", "/v1/jobs/roots")):
        assert refusal(anna(method, path, job("roots"), {"If-Match": '"9"'})) == (400, "name")
    assert refusal(anna("POST", "/v1/apply", {"jobs": [job("roots")]})) == (400, "jobs.0.name")
    assert cluster.commands == []


def test_a_user_pauses_only_named_jobs_of_their_own(anna, cluster):
    for path in ("/v1/pause", "/v1/unpause"):
        for body in (None, {"jobs": []}, {"tag": "role=web"}):
            assert refusal(anna("POST", path, body)) == (403, "")
        assert anna("POST", path, {"jobs": ["mine", "roots"]}).status == 404
    assert cluster.commands == []
    assert anna("POST", "/v1/unpause", {"jobs": ["mine"]}).json["jobs"] == []


def test_a_run_stays_on_its_machine_and_passes_no_variable_to_the_job_of_another(anna, cluster):
    assert anna("POST", "/v1/jobs/mine/run", {"env": {"PATH": "/opt"}}).status == 200
    assert refusal(anna("POST", "/v1/jobs/mine/run-on", {"agents": ["agent2"]})) == (403, "")
    cluster.add_job("child", parent_jobs=("mine",), parameters=("TARGET",), inherit_parameters=True)
    cluster.views["mine"] = replace(cluster.views["mine"], dependents=("child",))
    assert anna("POST", "/v1/jobs/mine/run", {"env": {"TARGET": "/"}}).status == 403


def test_a_user_has_a_limited_number_of_jobs(anna, cluster):
    for number in range(JOBS_MAX - 2):
        cluster.add_job(f"job-{number}", **ANNAS, **ANNAS_MARK)
    assert refusal(anna("POST", "/v1/apply", {"jobs": [job("last"), job("more")]})) == (400, "jobs.1.name")
    lines = imported(anna, "@daily last\n@daily more\n", user="anna")
    assert [line["kind"] for line in lines] == ["job", "error"]
    assert refusal(anna("POST", "/v1/jobs", job("more"))) == (400, "name")
    assert anna("PUT", "/v1/jobs/mine", job("mine")).status == 201


def applied(client, *jobs, **more):
    response = client("POST", "/v1/apply", {"jobs": jobs, "source": "files", **more})
    assert response.status == 200, response.json
    return response.json["changes"]


def test_the_files_of_an_admin_neither_delete_nor_adopt_nor_displace_the_jobs_of_a_user(anna, admin):
    applied(anna, job("from-file", command="other"))
    imported(anna, "@daily cleanup\n", user="anna")
    own = names(anna)
    exported = [body for body in admin("GET", "/v1/export?all=true").json if body["name"] in own]
    assert [(change["action"], "adopted" in change) for change in applied(admin, *exported)] == [("same", False)] * 3
    for source in ("", "crontab", "files"):
        assert set(names(admin, f"/v1/export?source={source}")).isdisjoint(own)
        applied(admin, prune=own, source=source)
    response = admin("POST", "/v1/apply", {"jobs": [job("mine")], "source": "files"})
    assert response.error["message"] == "jobs.0.name: is taken by a job of the user anna"
    assert names(anna) == own == ["anna-cleanup", "from-file", "mine"]


def test_an_export_omits_and_counts_the_jobs_of_other_users_unless_it_names_them(anna, admin):
    for client, query, expected, omitted in (
        (admin, "", ["roots"], "2"),
        (anna, "", ["mine"], "0"),
        (admin, "?name=mine", ["mine"], None),
        (admin, "?all=true", ["bens", "mine", "roots"], None),
        (anna, "?all=true", ["mine"], None),
    ):
        response = client("GET", f"/v1/export{query}")
        assert ([body["name"] for body in response.json], response.headers["X-Meshcron-Omitted"]) == (expected, omitted)


def test_an_old_export_neither_undoes_the_changes_of_a_user_nor_fails_for_them(anna, admin):
    imported(anna, "@daily cleanup\n", user="anna")
    exported, saved = admin("GET", "/v1/export?all=true").json, admin("GET", "/v1/jobs").json
    anna("PATCH", "/v1/jobs/mine", {"command": "edited"})
    anna("POST", "/v1/jobs/anna-cleanup/toggle")
    before = anna("GET", "/v1/export").json
    changes = {change["name"]: change for change in applied(admin, *exported, job("new", command="other"))}
    assert changes["mine"]["warnings"] == ["skipped, because it belongs to the user anna. Try: remove it from the file"]
    restored = admin("POST", "/v1/restore", saved)
    assert restored.headers["X-Meshcron-Warning"] == "anna-cleanup, bens, mine: skipped the jobs of users"
    assert (changes["new"]["action"], anna("GET", "/v1/export").json) == ("create", before)


@pytest.mark.parametrize("actions", [["delete"], ["rename"], ["rename", "delete"]])
def test_an_old_export_does_not_bring_back_a_job_that_a_user_has_deleted_or_renamed(anna, admin, cluster, actions):
    exported, name = admin("GET", "/v1/export?name=mine").json, "mine"
    for action in actions:
        old = cluster.views[name].job
        if action == "rename":
            anna("POST", "/v1/jobs/mine/rename", {"new_name": (name := "renamed")})
        else:
            anna("DELETE", f"/v1/jobs/{name}")
        note = Note("anna@::1", cluster.wall_us, f"job.{action}", name, "from mine" * (action == "rename"))
        cluster.audited.append(Record(cluster.index, note, old if action == "delete" else None))
    for path, body in (("apply", {"jobs": exported, "source": "files"}), ("restore", exported)):
        assert "name: was a job of the user anna" in admin("POST", f"/v1/{path}", body).error["message"]
    assert anna("POST", "/v1/apply", {"jobs": exported}).status == 200


def test_a_user_cannot_black_out_all_times_of_a_job(anna):
    edit = {"schedule": "@daily", "blackout": ["23:00-01:00"]}
    assert anna("PATCH", "/v1/jobs/mine", edit).error["field"] == "blackout"


def test_a_job_from_the_file_of_an_admin_stays_in_that_file(anna, admin):
    applied(admin, job("managed", command="other", **ANNAS))
    applied(anna, job("from-file", command="first"), job("kept", command="second"))
    assert names(anna, "/v1/export?source=files") == ["from-file", "kept"]
    applied(anna, prune=["managed", "roots", "from-file", "mine"])
    assert (names(anna), names(admin, "/v1/export?source=files")) == (["kept", "mine"], ["managed"])


def test_a_user_cannot_forge_the_source_of_a_job(anna, admin):
    anna("POST", "/v1/jobs", job(metadata={"meshcron.source": "files"}))
    anna("PATCH", "/v1/jobs/mine", {"metadata": {"meshcron.source": "files"}})
    assert (names(anna), names(admin, "/v1/export?source=files")) == (["mine", "new"], [])


def test_while_a_token_is_replaced_the_files_of_an_admin_adopt_no_job_of_its_user(anna, admin, cluster):
    anna("POST", "/v1/jobs", job("added"))
    imported(anna, "@daily cleanup\n", user="anna")
    own, token = names(anna), cluster.token_rows.pop("id-anna")
    exported = [body for body in admin("GET", "/v1/export?all=true").json if body["name"] in own]
    assert [change["name"] for change in applied(admin, *exported) if change.get("adopted")] == []
    cluster.token_rows[token.id] = token
    assert names(anna) == ["added", "anna-cleanup", "mine"]


@pytest.mark.parametrize(
    ("change", "key"),
    [
        ({"lock": "db"}, "lock"),
        ({"run_as_user": ""}, "run_as_user"),
        ({"run_as_user": "ben"}, "run_as_user"),
        ({"tags": None}, "tags"),
        ({"tags": {HOST_TAG: "agent2"}}, "tags"),
        ({"parent_jobs": ["roots"]}, "parent_jobs"),
    ],
)
def test_an_admin_cannot_take_a_job_from_a_user(admin, cluster, change, key):
    cluster.more_facts["agent2"] = {"meshcron.user": "anna"}
    for method, path, body in (
        ("PATCH", "/v1/jobs/mine", change),
        ("PUT", "/v1/jobs/mine", job("mine", **ANNAS | change)),
        ("POST", "/v1/jobs", job("mine", **ANNAS | change)),
    ):
        assert admin(method, path, body).error["field"] == key
    assert cluster.commands == []


def test_a_job_that_an_admin_edits_stays_with_its_user(anna, admin):
    assert admin("PATCH", "/v1/jobs/mine", {"disabled": True, "timeout": "1h"}).status == 200
    assert admin("PUT", "/v1/jobs/mine", job("mine", **ANNAS)).status == 201
    assert admin("POST", "/v1/jobs", job("mine", **ANNAS, retries=1)).status == 201
    assert names(anna) == ["mine"]


@pytest.mark.parametrize(("has_new_rules", "status", "own"), [(True, 200, ["mine"]), (False, 400, ["given", "mine"])])
def test_a_job_of_an_admin_does_not_pass_to_a_user_with_its_output(anna, admin, cluster, has_new_rules, status, own):
    """Beside agents of the last release, a user still gets a job that has no history."""
    cluster.has_new_rules = has_new_rules
    cluster.add_job("used")
    cluster.add_execution("used")
    assert admin("POST", "/v1/jobs", job("given", **ANNAS)).status == 201
    assert admin("PATCH", "/v1/jobs/used", {"run_as_user": "anna"}).status == 200
    assert (admin("PATCH", "/v1/jobs/used", {"tags": HERE}).status, names(anna)) == (status, own)


def test_the_import_of_an_admin_gives_a_user_only_the_own_crontab_and_only_with_a_token(anna, admin, cluster, port):
    cluster.add_token("carl", "mc_expired", "local", user="carl", expires_wall_us=cluster.wall_us - 1)
    for user in ("anna", "carl", "postgres"):
        imported(admin, f"@daily {user}\n", user=user)
        cluster.add_token(f"later-{user}", f"mc_{user}", "local", user=user)
    imported(admin, "@daily anna system\n", user="")
    assert [len(names(Client(port, f"mc_{user}"))) for user in ("anna", "carl", "postgres")] == [2, 0, 0]
    [service_job] = (name for name, view in cluster.views.items() if view.job.run_as_user == "postgres")
    assert admin("PATCH", f"/v1/jobs/{service_job}", {"lock": "db", "standalone": False}).status == 200


@pytest.mark.parametrize(("agents_user", "is_hers"), [("root", True), ("anna", False)])
def test_the_import_of_an_admin_makes_no_secret_for_the_job_of_a_user(anna, admin, cluster, agents_user, is_hers):
    cluster.more_facts["agent1"]["meshcron.user"] = agents_user
    [_, line] = imported(admin, "PGPASSWORD=hunter2\n0 3 * * * dump\n", user="anna")
    name = line["job"]["name"]
    assert (name in names(anna), bool(cluster.views[name].job.secrets)) == (is_hers, not is_hers)


def test_a_user_can_disable_a_job_whose_parent_an_admin_has_set_before_the_upgrade(anna, cluster):
    cluster.add_job("child", **ANNAS, **ANNAS_MARK, parent_jobs=("roots",))
    assert anna("POST", "/v1/jobs/child/toggle").status == 200


def test_an_import_keeps_a_password_as_a_variable_and_says_who_can_read_it(anna, admin):
    text = "PGPASSWORD=hunter2\n0 3 * * * dump\n"
    remark = "PGPASSWORD stays a variable, which you and everyone with a role can read"
    for kind in ("job", "same"):
        [line] = (line for line in imported(anna, text, user="anna") if line["job"])
        assert (line["kind"], [text.startswith(remark) for text in line["remarks"] if "PGP" in text]) == (kind, [True])
    assert anna("GET", "/v1/jobs/anna-dump").json["env"]["PGPASSWORD"] == "hunter2"
    assert admin("GET", "/v1/secrets").json == []


@pytest.mark.parametrize("user", ["", "root", "ben"])
def test_a_user_imports_no_other_crontab(anna, user):
    assert refusal(anna("POST", "/v1/import", {"crontab": "@daily root true\n", "user": user})) == (403, "")


@pytest.mark.parametrize("user", ["root", "ben"])
def test_the_job_of_a_user_cannot_have_the_mark_of_the_line_of_another(anna, admin, user):
    """Otherwise --take-over would comment out that line, and enable a job that does something else."""
    [planned] = admin("POST", "/v1/import?dry_run=true", {"crontab": "@daily backup\n", "user": user}).json["lines"]
    marked = {"metadata": planned["job"]["metadata"]}
    assert refusal(anna("POST", "/v1/jobs", job(**marked))) == (400, "metadata.meshcron.line")
    assert refusal(anna("PATCH", "/v1/jobs/mine", marked)) == (400, "metadata.meshcron.line")


def test_a_user_can_edit_export_and_apply_an_imported_job(anna):
    imported(anna, "@daily backup\n", user="anna")
    assert anna("PATCH", "/v1/jobs/anna-backup", {"command": "other"}).status == 200
    [exported] = anna("GET", "/v1/export?name=anna-backup").json
    assert applied(anna, exported | {"name": "renamed"})[0]["action"] == "create"


def test_a_user_can_disable_several_jobs_only_if_all_are_theirs(anna, cluster):
    cluster.add_job("foreign")
    anna("POST", "/v1/jobs", job("mine"))
    assert anna("POST", "/v1/toggle", {"jobs": ["mine", "foreign"], "disabled": True}).status == 404
    assert not any(view.job.disabled for view in cluster.views.values())
    assert anna("POST", "/v1/toggle", {"jobs": ["mine"], "disabled": True}).json["jobs"][0]["disabled"]


def test_a_refused_pattern_is_never_tried(anna):
    """A search with this one would not end."""
    assert anna("POST", "/v1/jobs", job("mine")).status == 201
    body = job("mine", fail_on_output="(|)" * 100 + "(?!)")
    for method, path in (("POST", "/v1/jobs"), ("PUT", "/v1/jobs/mine"), ("PATCH", "/v1/jobs/mine")):
        assert refusal(anna(method, path, body)) == (400, "fail_on_output")
    assert refusal(anna("POST", "/v1/apply", {"jobs": [body]})) == (400, "jobs.0.fail_on_output")


@pytest.mark.parametrize("address", ["|/bin/true@localhost", "/tmp/x@localhost", '"|true"@localhost'])
def test_the_mail_of_a_job_goes_to_no_program_or_file(anna, address):
    assert anna("POST", "/v1/jobs", job(owner_email=address)).error["field"] == "owner_email"


def test_a_user_token_cannot_sign_in(port, visit):
    response = visit().send("/ui/login", token=SECRET)
    assert (response.status, "Set-Cookie" in response.headers) == (403, False)


@pytest.mark.parametrize(
    "body", [{"user": "root"}, {"user": ""}, {"role": "user"}, {"user": "ben", "role": "admin"}, {"user": "a b"}]
)
def test_a_token_needs_one_user_other_than_root(admin, body):
    response = admin("POST", "/v1/tokens", {"name": "new", **body})
    assert (response.status, response.error["field"]) == (400, "user")


def test_a_token_shows_its_user(admin, visit):
    created = admin("POST", "/v1/tokens", {"name": "carl", "user": "carl"}).json
    assert (created["role"], created["user"]) == ("user", "carl")
    assert b"user: carl" in visit().sign_in("admin").get("/ui/settings").body
