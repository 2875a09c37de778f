"""An error in describing one job affects only its row, in the API and on the pages. The job can still be repaired."""

from __future__ import annotations

import http.client
import re

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import HOUR_US
from meshcron.domain.model import Status
from tests.faults.injection import CAUSE, MARKED, MARKED_ZONE, failing
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS
from tests.unit.web.job_form import fields
from tests.unit.web.reading import page, words

pytestmark = [pytest.mark.usefixtures("contained"), pytest.mark.expensive]

SCHEDULE = "service/job_cache.py:JobCache._explain"
RUNS = "service/job_cache.py:JobCache.runs"
STATUS = "service/health/status.py:Statuses.compute"
HOLDS = "service/health/holds.py:Holds.of"
STATE = "service/service.py:Service.job_status"
NEXT = "service/service.py:Service.coming"
JSON = "service/schema/views.py:job"
DEFINITION = "service/schema/views.py:definition"
ADVICE = "service/advice/review.py:Review.of_write"

COMPUTED_KEYS = ("skip_reason", "wait_reason", "waits_for", "last_run", "next")
"""The keys of a job that are null after any error."""

NOT_SHOWN = f"cannot be shown because of an internal error: {CAUSE}"
NOT_CHECKED = f"the job was not checked for likely mistakes because of an internal error: {CAUSE}"

SHARED_PATHS = (
    *("/v1/jobs", "/v1/jobs?recent=3", "/v1/jobs?short=true", "/v1/jobs?state=success", "/v1/jobs?_sort=status"),
    *("/v1/day", "/v1/upcoming", "/v1/history", "/metrics"),
    *(
        "/ui",
        "/ui/jobs",
        "/ui/jobs?sort=duration",
        "/ui/jobs?sort=schedule&q=true",
        "/ui/upcoming",
        "/ui/history?all=1",
    ),
    "/ui/machines/agent1",
)
"""Each of these shows the job `other`."""

OTHER_PATHS = (
    *("/v1/stats", "/v1/stats/health", "/v1/advice", "/ui/history", "/ui/machines"),
    *(f"/v1/jobs/{MARKED}", f"/ui/jobs/{MARKED}", f"/ui/jobs/{MARKED}/edit"),
)

EXPECTED_TEXTS = {
    "/ui": "1 cannot run 1 OK 2 of 2 machines online A job needs attention.",
    "/ui/jobs": "Cannot run 1 Waiting 0 Running 0 OK 1",
    "/ui/jobs?status=unrunnable": "Cannot run 1 Waiting 0 Running 0 OK 1",
    f"/ui/jobs/{MARKED}": "cannot be shown Edit Disable Delete",
}
"""What these pages show if the marked job cannot be described."""


@pytest.fixture(autouse=True)
def uid(cluster):
    """Two jobs have succeeded after a failure. Returns the uid of the marked one."""
    for name, zone in ((MARKED, MARKED_ZONE), ("other", "")):
        cluster.add_job(name, timezone=zone)
        cluster.add_execution(name, Status.FAILED)
        cluster.add_execution(name)
    cluster.wall_us += HOUR_US // 6
    return cluster.views[MARKED].uid


@pytest.fixture
def api(admin):
    return Client(admin.port, SECRETS["admin"])


def health(api, path="/v1/jobs"):
    return {job["name"]: job["health"] for job in api("GET", path).json}


@pytest.mark.parametrize("has_failed", [False, True])
@pytest.mark.parametrize(
    "function",
    [
        *(SCHEDULE, RUNS, STATUS, NEXT, JSON),
        "service/last_run.py:LastRuns.failing_machines",
        STATE,
    ],
)
def test_every_list_and_page_loads(api, cluster, uid, function, has_failed):
    if has_failed:
        cluster.add_execution(MARKED, Status.FAILED, exit_code=1)
    with failing(function, uid) as hits:
        responses = {path: api("GET", path) for path in (*SHARED_PATHS, *OTHER_PATHS)}
    assert hits
    assert [path for path, response in responses.items() if response.status != 200] == []
    assert [path for path in SHARED_PATHS if b"other" not in responses[path].body] == []


@pytest.mark.parametrize("function", [STATUS, NEXT, JSON, DEFINITION])
def test_a_listed_job_needs_attention_until_the_error_ends(api, uid, function):
    with failing(function, uid):
        marked, other = api("GET", "/v1/jobs").json
        assert api("GET", f"/v1/jobs/{MARKED}").json == marked
    shown = marked["health"]
    assert (shown["status"], shown["needs_attention"], shown["reason"]) == ("unrunnable", True, f"The job {NOT_SHOWN}.")
    repaired, unchanged = api("GET", "/v1/jobs").json
    assert (repaired["health"]["status"], unchanged) == ("ok", other)
    changed = {key: marked[key] for key in marked if key != "health" and marked[key] != repaired.get(key)}
    assert changed == {"error": f"the job {NOT_SHOWN}"} | dict.fromkeys(COMPUTED_KEYS)


@pytest.mark.parametrize(
    ("function", "key"),
    [
        ("service/schema/views.py:executor_config", "executor_config"),
        ("service/job_metadata.py:own_metadata", "metadata"),
    ],
)
def test_a_field_that_fails_is_null_and_the_job_cannot_be_sent_back(api, cluster, function, key):
    path = f"/v1/jobs/{MARKED}"
    assert api("PATCH", path, {"metadata": {"team": "db"}}).status == 200
    whole, stored = api("GET", path).json, cluster.views[MARKED].job
    with failing(function):
        shown = api("GET", path).json
    assert {name for name in whole if shown[name] is None and whole[name] is not None} == {key, *COMPUTED_KEYS}
    assert (api("PUT", path, shown).status, cluster.views[MARKED].job) == (400, stored)


def test_a_list_omits_the_recent_runs_that_fail(api, uid):
    with failing(RUNS, uid):
        marked, other = api("GET", "/v1/jobs?recent=3").json
    assert (other.keys() - marked.keys(), marked["error"]) == ({"words", "usual_ms", "recent"}, f"the job {NOT_SHOWN}")
    assert len(other["recent"]) == 2


@pytest.mark.parametrize(
    ("function", "query", "others"),
    [
        (STATE, "status=failed", []),
        (STATE, "state=success", ["other"]),
        (STATE, "_sort=status", ["other"]),
        (STATE, "_sort=status&_order=DESC", ["other"]),
        (STATUS, "health=failed", []),
        (STATUS, "health_includes=paused", []),
        (STATUS, "asleep=true", []),
    ],
)
def test_a_job_whose_filter_or_sort_key_fails_is_listed_last_with_the_cause(api, uid, function, query, others):
    with failing(function, uid):
        listed = [(job["name"], job.get("error")) for job in api("GET", f"/v1/jobs?{query}").json]
        assert api("GET", f"/v1/jobs?{query}&id=other&metadata[team]=db").json == []
    assert listed == [*((name, None) for name in others), (MARKED, f"the job {NOT_SHOWN}")]


@pytest.mark.parametrize(("function", "query"), [(SCHEDULE, "q=midnight"), (STATUS, "status=failed")])
def test_a_filter_of_the_jobs_page_does_not_hide_a_job_for_which_it_fails(admin, uid, function, query):
    with failing(function, uid):
        shown = words(page(admin, f"/ui/jobs?{query}"))
    assert re.search(rf"{MARKED} @daily cannot be shown internal error: {CAUSE} .* \? \? \?", shown)


def test_a_status_that_fails_has_no_result(api, cluster, uid):
    cluster.add_execution(MARKED, Status.FAILED, exit_code=1)
    with failing(HOLDS, uid):
        shown, metrics = health(api)[MARKED], api("GET", "/metrics").body.decode()
    assert (shown["status"], shown["needs_attention"], shown["result"], shown["running"]) == (
        "unrunnable",
        True,
        None,
        None,
    )
    assert re.findall(r"^meshcron_job_failed.*", metrics, re.MULTILINE) == [
        f'meshcron_job_failed{{job_name="{MARKED}"}} 1',
        'meshcron_job_failed{job_name="other"} 0',
    ]


@pytest.mark.parametrize("function", [SCHEDULE, RUNS, STATUS])
def test_a_job_that_cannot_be_shown_precedes_the_ok_jobs_and_counts_in_the_header(admin, cluster, uid, function):
    cluster.add_job("alpha")
    cluster.add_execution("alpha")
    with failing(function, uid):
        header, _, table = page(admin, "/ui/jobs").partition("</header>")
    assert table.index(f'/ui/jobs/{MARKED}"') < table.index('/ui/jobs/alpha"')
    assert "1 cannot run" in header


def test_the_counts_name_a_job_whose_recovery_is_unknown(api, admin, uid):
    with failing("service/last_run.py:LastRuns.resolved_us", uid):
        today, history = api("GET", "/v1/stats").json["today"], words(page(admin, "/ui/history?job=other"))
    assert (today["failed"], today["mended"], today["errors"]) == (1, 1, {MARKED: CAUSE})
    assert f"Some details of {MARKED} {NOT_SHOWN}." in history


def test_an_upcoming_run_has_the_cause_in_place_of_its_duration(api, uid):
    with failing(RUNS, uid):
        rows = {row.pop("job"): row for row in api("GET", "/v1/upcoming?hours=48").json}
    assert (rows[MARKED].keys(), rows["other"].keys()) == ({"at", "error"}, {"at", "usual_ms"})


def test_a_failure_of_the_job_stays_visible(api, cluster, uid):
    cluster.add_execution(MARKED, Status.FAILED, exit_code=1)
    reason = health(api)[MARKED]["reason"]
    with failing(NEXT, uid):
        shown, metrics = health(api)[MARKED], api("GET", "/metrics").body.decode()
    assert (shown["status"], shown["reason"]) == ("failed", f"{reason} Its details {NOT_SHOWN}.")
    assert f'meshcron_job_failed{{job_name="{MARKED}"}} 1\n' in metrics


def test_the_metrics_and_the_day_show_the_error(api, uid):
    with failing(STATUS, uid):
        metrics = api("GET", "/metrics").body.decode()
    assert f'meshcron_job_status{{job_name="{MARKED}",status="unrunnable",needs_attention="true"}} 1\n' in metrics
    with failing(RUNS, uid):
        assert {"job": MARKED, "marks": None, "next": None, "error": CAUSE} in api("GET", "/v1/day").json


def test_an_execution_keeps_its_row(api, cluster, monkeypatch):
    def as_of_us(env):
        if env:
            raise RuntimeError("injected")

    monkeypatch.setattr("meshcron.service.schema.execution_json.as_of_us", as_of_us)
    run_id = cluster.add_execution(MARKED, Status.KILLED, env={"A": "b"}).run_id
    newest, *others = api("GET", "/v1/history").json
    assert (newest["run_id"], newest["status"], newest["reason"]) == (run_id, "killed", f"its details {NOT_SHOWN}")
    assert (newest["scheduled_at"], newest["lateness_ms"], len(others)) == (None, None, 4)


@pytest.mark.parametrize("function", [SCHEDULE, RUNS, STATUS])
@pytest.mark.parametrize("path", EXPECTED_TEXTS)
def test_a_page_names_the_cause_until_the_error_ends(admin, uid, function, path):
    with failing(function, uid):
        shown = words(page(admin, path))
    assert CAUSE in shown
    assert EXPECTED_TEXTS[path] in shown
    assert CAUSE not in page(admin, path)


@pytest.mark.parametrize("path", ["/ui/history", "/ui/upcoming", "/ui/machines/agent1"])
def test_a_page_without_statuses_names_the_job_and_the_cause(admin, uid, path):
    with failing(SCHEDULE, uid):
        assert f"Some details of {MARKED} {NOT_SHOWN}." in words(page(admin, path))


def test_the_form_repairs_a_job_whose_zone_raises(admin, cluster, monkeypatch):
    explain = type(cluster).explain

    def explain_unless_marked(self, schedule, timezone, *args, **options):
        if timezone == MARKED_ZONE:
            raise RuntimeError("injected")
        return explain(self, schedule, timezone, *args, **options)

    monkeypatch.setattr(type(cluster), "explain", explain_unless_marked)
    assert f'href="/ui/jobs/{MARKED}/edit"' in page(admin, f"/ui/jobs/{MARKED}")
    form = page(admin, f"/ui/jobs/{MARKED}/edit")
    assert f"The preview {NOT_SHOWN}" in form
    assert admin.post(f"/ui/jobs/{MARKED}/edit", **fields(form) | {"timezone": "UTC"}).status == 303
    job = cluster.views[MARKED].job
    assert (job.timezone, job.crontab_days) == ("UTC", False)
    assert CAUSE not in page(admin, f"/ui/jobs/{MARKED}")


@pytest.mark.parametrize("function", ["forms.py:_check_size", "job_files.py:compact"])
def test_the_form_opens_and_saves_if_the_stored_job_cannot_be_checked_or_written_as_yaml(admin, cluster, function):
    stored = cluster.views[MARKED].job
    with failing(f"service/schema/{function}"):
        form = page(admin, f"/ui/jobs/{MARKED}/edit")
    assert f"The preview {NOT_SHOWN}" in form
    assert admin.post(f"/ui/jobs/{MARKED}/edit", **fields(form) | {"timezone": "UTC"}).status == 303
    assert cluster.views[MARKED].job == replace(stored, timezone="UTC")


def test_a_standalone_job_keeps_its_row_and_can_be_resumed(api, cluster, uid):
    cluster.add_holder(MARKED, "agent1")
    with failing("service/standalone.py:MachineNotes.of", uid):
        rows, resumed = api("GET", "/v1/standalone").json, api("POST", "/v1/unpause", {"jobs": [MARKED]})
    assert rows == [{"name": MARKED, "deleted": False, "machines": ["agent1"], "notes": None, "error": CAUSE}]
    assert (resumed.status, resumed.json["warnings"]) == (200, [f"{MARKED}: {NOT_CHECKED}"])


def test_the_page_of_a_job_that_cannot_be_shown_deletes_it(admin, cluster, uid):
    with failing(RUNS, uid):
        assert admin.send(f"/ui/jobs/{MARKED}", do="ask-delete").status == 200
        assert admin.send(f"/ui/jobs/{MARKED}", do="delete").status == 303
    assert MARKED not in cluster.views


@pytest.mark.parametrize("function", [ADVICE, "service/advice/timing.py:of_edit"])
@pytest.mark.parametrize(("method", "path"), [("POST", ""), ("PUT", f"/{MARKED}"), ("PATCH", f"/{MARKED}")])
def test_a_write_succeeds_with_a_warning_if_its_advice_fails(api, cluster, function, method, path):
    job = {"name": MARKED, "schedule": "@hourly", "command": "true", "timezone": MARKED_ZONE}
    with failing(function):
        response = api(method, f"/v1/jobs{path}", job)
    assert (response.status // 100, response.json["warnings"]) == (2, [NOT_CHECKED])
    assert cluster.views[MARKED].job.schedule == "@hourly"


@pytest.mark.parametrize(("method", "path"), [("POST", "/toggle"), ("POST", "/run"), ("DELETE", "")])
def test_a_write_succeeds_if_its_response_cannot_be_described(api, uid, method, path):
    with failing(JSON, uid):
        response = api(method, f"/v1/jobs/{MARKED}{path}")
    assert (response.status // 100, response.json["name"]) == (2, MARKED)
    assert response.json["warnings"][-1] == f"the job {NOT_SHOWN}"


@pytest.mark.parametrize(("method", "path"), [("POST", "/toggle"), ("PATCH", ""), ("DELETE", "")])
def test_a_write_succeeds_if_the_wait_for_its_machines_fails(api, cluster, monkeypatch, method, path):
    def behind(*_):
        raise RuntimeError("injected")

    cluster.add_holder(MARKED, "agent1")
    monkeypatch.setattr("meshcron.service.actions.delivery._behind", behind)
    response = api(method, f"/v1/jobs/{MARKED}{path}", {"retries": 1} if method == "PATCH" else None)
    assert (response.status, response.json["warnings"][-1].endswith(CAUSE)) == (200, True)


def test_the_form_saves_with_a_warning_if_its_advice_fails(admin, cluster):
    form = fields(page(admin, f"/ui/jobs/{MARKED}/edit"))
    with failing(ADVICE):
        response = admin.post(f"/ui/jobs/{MARKED}/edit", **form | {"timeout": "10m"})
        assert NOT_CHECKED in page(admin, response.headers["Location"])
    assert cluster.views[MARKED].job.timeout_us == HOUR_US // 6


def test_apply_stores_all_jobs_if_the_advice_on_one_fails(api, cluster):
    jobs = [{"name": name, "schedule": "@hourly", "command": "true"} for name in (MARKED, "other")]
    with failing(ADVICE):
        changes = api("POST", "/v1/apply", {"jobs": jobs}).json["changes"]
    assert [change.get("warnings") for change in changes] == [[NOT_CHECKED], None]
    assert {view.job.schedule for view in cluster.views.values()} == {"@hourly"}


@pytest.mark.parametrize("function", ["review.py:Review.of_stored", "engine_exec.py:unstoppable"])
def test_the_advice_names_the_job_that_was_not_checked(api, function):
    with failing(f"service/advice/{function}"):
        assert [(row["job"], row["text"]) for row in api("GET", "/v1/advice").json] == [(MARKED, NOT_CHECKED)]


@pytest.mark.parametrize("jobs_before", [0, 300])
def test_an_export_fails_rather_than_omit_a_job(api, cluster, jobs_before):
    """After many jobs, the response has already begun."""
    for number in range(jobs_before):
        cluster.add_job(f"job-{number}")
    with failing(DEFINITION):
        try:
            assert api("GET", "/v1/export").status == 500
        except http.client.IncompleteRead:
            assert jobs_before


def test_outside_an_agent_an_error_is_not_contained(api, uid, monkeypatch):
    monkeypatch.setattr("meshcron.containment.is_enabled", False)
    with failing(NEXT, uid):
        assert api("GET", f"/v1/jobs/{MARKED}").status == 500
