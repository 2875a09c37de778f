"""The routes that repeat a run or run a job for a past time, and the checks of variables that children inherit."""

import asyncio

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import DAY_US
from meshcron.domain.job_fields import BLANK_JOB
from meshcron.domain.model import Status
from meshcron.domain.run_variables import LOGICAL_TIME, PARENT_NODES, SCHEDULED_AT
from meshcron.formats.audit import Note, Record
from meshcron.service.actions.reruns import CHANGED, MAY_HAVE_CHANGED, REPLACED, plan_rerun, repeated_successes
from meshcron.service.caller import Caller
from meshcron.service.reads.chains import Chain, related_runs
from meshcron.service.reads.executions import SEARCHED_RECORDS_MAX
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, SECRETS

TIME = "2029-12-31T00:00:00Z"
TIMED = {SCHEDULED_AT: TIME}
PARENT = {"MESHCRON_PARENT": "dump"}
SKIP = {"status": Status.SKIPPED, "agent": "", "node_id": "", "started_wall_us": 0, "reason": "stopped"}
INHERITS = {"parameters": ("DAY",), "inherit_parameters": True}


def recorded(cluster, status=Status.FAILED, **more):
    """Record a run of the job `a` for TIME, and return the path that repeats it."""
    record = cluster.add_execution("a", status, **{"scheduled_wall_us": NOW_US - DAY_US} | more)
    return f"/v1/runs/{record.run_id}/rerun"


def add_child(cluster, parent, name, **options):
    cluster.views[parent] = replace(cluster.views[parent], dependents=(name,))
    return cluster.add_job(name, parent_jobs=(parent,), **options)


def started(cluster):
    return [(command.env, command.on) for command, _ in cluster.commands]


@pytest.mark.parametrize(
    ("record", "env", "on"),
    [
        ({}, {}, ()),
        (SKIP, {}, ()),
        ({"trigger": "reboot"}, {}, ("agent1",)),
        ({"run_id": "1-n5", "trigger": "manual", "env": {"DAY": "1"}}, {"DAY": "1"}, ("agent1",)),
        ({"run_id": "1-n5-backfill", "env": TIMED, "scheduled_wall_us": NOW_US}, {}, ("agent1",)),
        (
            SKIP | {"run_id": "1-n5", "trigger": "manual", "env": {}, "node_id": "node-1 node-2"},
            {},
            ("agent1", "agent2"),
        ),
        (SKIP | {"trigger": "parent", "env": PARENT | {PARENT_NODES: "node-2"}}, PARENT, ("agent2",)),
    ],
)
def test_an_operator_repeats_the_time_the_variables_and_the_chosen_machines(port, cluster, record, env, on):
    cluster.add_job("a", parameters=("DAY",), on_parent=True)
    job = Client(port, SECRETS["operator"])("POST", recorded(cluster, **record) + "?wait=20").json
    assert (job["as_of"], job["backfill"], job.get("warnings")) == (TIME, "DAY" in env, None)
    assert started(cluster) == [(env | TIMED, on)]


@pytest.mark.parametrize(
    ("record", "status", "words"),
    [
        (SKIP | {"trigger": "manual"}, 409, "lacks its variables"),
        (SKIP | {"trigger": "parent", "env": PARENT}, 409, "lacks its machines"),
        (SKIP | {"run_id": "1-n5", "node_id": "node-1 removed"}, 409, "lacks its machines"),
        (SKIP | {"count": 2, "until_wall_us": NOW_US}, 409, f"run a --since {TIME} --until 2030-01-01T00:00:00Z"),
        (SKIP | {"scheduled_wall_us": NOW_US + DAY_US}, 409, "not due yet"),
        ({"env": {"PATH": "/tmp"}}, 403, "env.PATH is not a parameter"),
        ({"run_id": "1-n5"}, 403, "does not have the tags"),
    ],
)
def test_a_run_that_cannot_be_repeated_exactly_is_refused(port, cluster, record, status, words):
    cluster.add_job("a", on_parent=True, tags={"role": "db"})
    response = Client(port, SECRETS["operator"])("POST", recorded(cluster, **record))
    assert (response.status, started(cluster)) == (status, [])
    assert words in str(response.json)


def test_the_error_for_a_pruned_run_names_as_of(admin, cluster):
    response = admin("POST", f"/v1/runs/{cluster.add_job('a').uid}-m5/rerun")
    assert (response.status, "meshcron run a --as-of TIME" in str(response.json)) == (404, True)


def test_only_failed_selects_the_failed_machines_unless_a_child_follows_them(admin, cluster):
    cluster.add_job("a")
    path = recorded(cluster, Status.SUCCESS, run_id="1-m5")
    assert admin("POST", path, {"only_failed": True}).status == 409
    recorded(cluster, run_id="1-m5", agent="agent2", node_id="node-2")
    assert admin("POST", path, {"onlyfailed": True}).status == 400
    assert admin("POST", path, {"only_failed": True}).status == 200
    add_child(cluster, "a", "b", on_parent=True)
    assert admin("POST", path, {"only_failed": True}).status == 409
    assert started(cluster) == [(TIMED, ("agent2",))]


OUTAGE = {"run_id": "1-r", "scheduled_wall_us": NOW_US - 3 * DAY_US, "count": 2}


@pytest.mark.parametrize(
    ("tags", "skip", "is_selected"),
    [
        pytest.param({}, {}, True, id="offline"),
        pytest.param({}, OUTAGE | {"until_wall_us": NOW_US}, True, id="offline for several times"),
        pytest.param({}, OUTAGE | {"until_wall_us": NOW_US - 2 * DAY_US}, False, id="earlier outage"),
        pytest.param({}, {"reason": "agent down: a later run makes up for it"}, True, id="a later run caught up"),
        pytest.param({}, {"reason": "not needed"}, False, id="not needed"),
        pytest.param({}, {"agent": "former"}, False, id="removed since"),
        pytest.param({"role": "web:1"}, {}, False, id="another machine took over"),
    ],
)
def test_only_failed_selects_a_machine_that_missed_the_run(admin, cluster, tags, skip, is_selected):
    cluster.names["node-2"] = "agent2"
    cluster.add_job("a", tags=tags)
    path = recorded(cluster, Status.SUCCESS, run_id="1-0-1")
    offline = {"run_id": "1-0-1", "agent": "agent2", "node_id": "node-2", "reason": "agent down"}
    recorded(cluster, **SKIP | offline | skip)
    status = admin("POST", path, {"only_failed": True}).status
    assert (status, started(cluster)) == ((200, [(TIMED, ("agent2",))]) if is_selected else (409, []))


@pytest.mark.parametrize(("edit", "warnings"), [({"cwd": "/new"}, [CHANGED]), ({"metadata": {"a": "b"}}, None)])
def test_a_rerun_says_if_the_definition_has_changed(admin, cluster, edit, warnings):
    cluster.add_job("a")
    path = recorded(cluster)
    cluster.add_job("a", **edit)
    cluster.audited.append(Record(2, Note("", 0, "job.change", "a"), BLANK_JOB, replace(BLANK_JOB, **edit), 1))
    assert admin("POST", path).json.get("warnings") == warnings


@pytest.mark.parametrize(
    ("has_creation", "other_records", "disk_lags", "warnings"),
    [
        pytest.param(True, SEARCHED_RECORDS_MAX - 1, 0, None, id="complete log"),
        pytest.param(False, 1, 0, [MAY_HAVE_CHANGED], id="evicted records"),
        pytest.param(True, SEARCHED_RECORDS_MAX, 0, [MAY_HAVE_CHANGED], id="too many records"),
        pytest.param(True, 0, 1, [MAY_HAVE_CHANGED], id="record not on disk"),
    ],
)
def test_a_save_without_a_record_counts_as_unchanged_only_if_no_edit_can_be_missing(
    admin, cluster, has_creation, other_records, disk_lags, warnings
):
    view, path = cluster.add_job("a"), recorded(cluster)
    cluster.audited += [Record(view.revision, Note("", 0, "job.create", "a"), None, view.job)] * has_creation
    for _ in range(other_records):
        cluster.index += 1
        cluster.audited.append(Record(cluster.index, Note("", 0, "job.run", "a")))
    cluster.index += 1
    cluster.views["a"], cluster.disk_lags = replace(cluster.views["a"], revision=cluster.index), disk_lags
    assert admin("POST", path).json.get("warnings") == warnings


def test_a_backfill_is_shown_as_one_and_is_not_the_last_run(admin, cluster):
    cluster.add_job("a", concurrency="forbid")
    recorded(cluster, scheduled_wall_us=NOW_US)
    job = admin("POST", "/v1/jobs/a/run-as-of?wait=20", {"time": "2029-12-31T01:00:00.5+01:00"}).json
    assert (job["as_of"], job["backfill"], job.get("warnings")) == (TIME, True, None)
    assert (job["status"], job["last_run"]["status"], job["health"]["status"]) == ("success", "failed", "failed")
    assert admin("GET", "/v1/jobs/a").json["status"] == "failed"
    assert [one["status"] for one in admin("GET", "/v1/jobs?recent=5").json[0]["recent"]] == ["failed"]
    records = admin("GET", "/v1/executions/a").json
    assert [(one.get("as_of"), one.get("backfill")) for one in records] == [(None, None), (TIME, True)]


@pytest.mark.parametrize(
    ("concurrency", "is_backfill", "warns"),
    [
        ("replace", True, True),
        ("replace", False, True),
        ("forbid", True, False),
        ("forbid", False, False),
    ],
)
def test_a_run_for_a_past_time_warns_if_it_can_collide_with_the_next_run(
    admin, cluster, concurrency, is_backfill, warns
):
    cluster.add_job("a", concurrency=concurrency)
    if is_backfill:
        recorded(cluster, scheduled_wall_us=NOW_US)
    job = admin("POST", "/v1/jobs/a/run-as-of", {"time": TIME}).json
    assert job.get("warnings") == ([REPLACED] if warns else None)


def test_a_repeat_keeps_the_logical_time_and_an_execution_shows_it(admin, cluster):
    logical = {LOGICAL_TIME: "2029-12-30T18:30:00-05:00"}
    cluster.add_job("a")
    admin("POST", recorded(cluster, env=logical))
    assert started(cluster) == [(logical | TIMED, ())]
    assert [one["logical_time"] for one in admin("GET", "/v1/executions/a").json] == [logical[LOGICAL_TIME]] * 2


def test_the_forecast_of_a_childs_repeat_compares_logical_times(cluster):
    """The child has failed for 30 December after midnight, and succeeded for the same time on another machine."""
    service, caller, env = cluster.service(), Caller("admin", "id", "anna"), {LOGICAL_TIME: "2029-12-30T23:30:00+00:00"}
    cluster.add_job("a")
    run = cluster.add_execution("a", Status.FAILED, scheduled_wall_us=NOW_US - DAY_US, env=PARENT | env)
    plan = plan_rerun(service, caller, run.run_id)
    assert (plan.is_backfill, asyncio.run(repeated_successes(service, plan))) == (False, [])
    cluster.add_execution("a", agent="agent2", node_id="node-2", env=PARENT | env)
    plan = plan_rerun(service, caller, run.run_id)
    assert (plan.is_backfill, asyncio.run(repeated_successes(service, plan))) == (False, ["agent2"])


@pytest.mark.parametrize(
    "body",
    [
        *({"time": one} for one in (None, "", "Tuesday", "2030-01-01T00:00:01Z")),
        {"env": TIMED},
        {"agents": []},
        {"on": 1},
    ],
)
def test_an_invalid_request_for_a_past_time_starts_nothing(admin, cluster, body):
    cluster.add_job("a")
    assert (admin("POST", "/v1/jobs/a/run-as-of", {"time": TIME} | body).status, started(cluster)) == (400, [])


def test_a_backfill_is_not_taken_for_the_run_that_a_live_child_has_followed(cluster):
    parent, child = cluster.add_job("a"), cluster.add_job("c", parent_jobs=("a", "b"))
    live = cluster.add_execution("a")
    cluster.add_execution("a", run_id="1-m5-backfill")
    run = [cluster.add_execution("c", trigger="parent", scheduled_wall_us=NOW_US + DAY_US)]
    chain = Chain({"c": child, "a": parent}, is_complete=True)
    assert asyncio.run(related_runs(cluster.service(), chain, run)) == {"c": run, "a": [live]}


def test_a_monitor_cannot_run_for_a_past_time(admin, cluster):
    cluster.add_job("a", executor="monitor")
    assert admin("POST", "/v1/jobs/a/run-as-of", {"time": TIME}).status == 409


def test_a_run_names_the_children_that_start_without_a_variable(admin, cluster):
    cluster.add_job("a")
    add_child(cluster, "a", "b", **INHERITS)
    add_child(cluster, "b", "c")
    warnings = admin("POST", "/v1/jobs/a/run", {"env": {"DAY": "1", "DRY_RUN": "1"}}).json["warnings"]
    assert [one.partition(";")[0] for one in warnings] == [
        "the child job b starts without DRY_RUN",
        "the child job c starts without DAY",
    ]
    assert "warnings" not in admin("POST", "/v1/jobs/a/run").json


def test_a_job_token_cannot_pass_a_variable_to_a_job_outside_its_scope(port, cluster):
    scope = cluster.add_job("a", parameters=("DAY", "OWN")).uid, add_child(cluster, "a", "b", **INHERITS).uid
    add_child(cluster, "b", "c", **INHERITS)
    cluster.add_token("hook", "mc_secret-of-the-hook", "local", jobs=scope)
    hook = Client(port, "mc_secret-of-the-hook")
    assert [hook("POST", "/v1/jobs/a/run", {"env": {one: "1"}}).status for one in ("DAY", "OWN")] == [403, 200]


@pytest.mark.parametrize("more", [{"parent_jobs": ["a", "b"]}, {"parameters": []}])
def test_inherit_parameters_needs_one_parent_and_a_parameter(admin, more):
    response = admin("POST", "/v1/jobs", {"name": "c", "command": "true", "parent_jobs": ["a"]} | INHERITS | more)
    assert (response.status, "turn inherit_parameters off" in str(response.json)) == (400, True)
