"""`GET /v1/jobs/{name}/times`: whether a scheduled time is done, open, partly done or a gap."""

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import DAY_US, HOUR_US
from meshcron.domain.env_digest import env_digest
from meshcron.domain.model import History, Status
from meshcron.domain.reasons import MERGED, OVERLAP
from meshcron.domain.run_variables import LOGICAL_TIME, SCHEDULED_AT
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, SECRETS

TIME, TIME_US = "2029-12-31T00:00:00Z", NOW_US - DAY_US
PATH = f"/v1/jobs/a/times?since={TIME}&until={TIME}"
LOGICAL = {LOGICAL_TIME: "2029-12-31T00:00:00+00:00"}
PAST = LOGICAL | {SCHEDULED_AT: TIME}

FAILED, RUNNING = {"status": Status.FAILED}, {"status": Status.RUNNING}
SECOND = {"agent": "agent2", "node_id": "node-2"}
MANUAL = {"run_id": "1-m7", "trigger": "manual", "env": PAST, "scheduled_wall_us": NOW_US}
NAMED = MANUAL | {"run_id": "1-n8"}
OFFLINE = {"status": Status.SKIPPED, "reason": "agent down", "started_wall_us": 0}
RANGE = {"run_id": "1-r", "scheduled_wall_us": TIME_US - DAY_US, "until_wall_us": NOW_US, "count": 3, "env": None}
CHILD = {"run_id": "2-c1", "trigger": "parent", "scheduled_wall_us": NOW_US}
TRIGGERED = CHILD | {"env": LOGICAL | {"MESHCRON_PARENT_RUN": "1-0-1"}}


@pytest.fixture(autouse=True)
def daily(cluster):
    cluster.step_us = DAY_US


def record(cluster, name="a", **more):
    """By default, the scheduled run for TIME has succeeded on the first machine."""
    return cluster.add_execution(name, **{"run_id": "1-0-1", "scheduled_wall_us": TIME_US, "env": LOGICAL} | more)


def add_child(cluster, parent="a", name="b", **options):
    cluster.views[parent] = replace(cluster.views[parent], dependents=(name,))
    cluster.add_job(name, **{"parent_jobs": (parent,)} | options)


def skip(reason):
    return {"status": Status.SKIPPED, "reason": reason, "agent": "", "node_id": "", "started_wall_us": 0}


def state(admin, query=""):
    """The state of TIME, followed by the job, the run and `only_failed` of each repeat."""
    [time] = admin("GET", PATH + query).json
    assert "history_from" not in time
    return " ".join([time["state"], *(str(value) for one in time["repeats"] for value in one.values())])


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        pytest.param([], "gap", id="no record"),
        pytest.param([FAILED], "gap", id="failure"),
        pytest.param([skip("paused") | RANGE], "gap", id="skipped times"),
        pytest.param([{}], "done", id="success"),
        pytest.param([{"env": None}], "done", id="success without a logical time"),
        pytest.param([FAILED, {"attempt": 2, "trigger": "retry"}], "done", id="retry"),
        pytest.param([FAILED, MANUAL], "done", id="successful repeat"),
        pytest.param([{}, MANUAL | FAILED], "done", id="failed repeat"),
        pytest.param([FAILED, MANUAL | {"env": PAST | {"DRY_RUN": "1"}}], "gap", id="other variables"),
        pytest.param([FAILED, MANUAL | RUNNING], "open", id="running"),
        pytest.param([MANUAL | RUNNING | {"env": PAST | {"DRY_RUN": "1"}}], "gap", id="running with other variables"),
        pytest.param([{}, SECOND | RUNNING], "open", id="running on one machine"),
        pytest.param([{}, SECOND | FAILED], "partial a 1-0-1 True", id="failed on one machine"),
        pytest.param([{}, SECOND | FAILED, SECOND | NAMED], "done", id="repeated on that machine"),
        pytest.param([{}, SECOND | FAILED, NAMED], "partial a 1-0-1 True", id="repeated on the other machine"),
        pytest.param([{}, SECOND | OFFLINE], "partial a 1-0-1 True", id="offline machine"),
        pytest.param([{}, SECOND | OFFLINE | RANGE], "partial a 1-0-1 True", id="offline for several times"),
        pytest.param([{}, skip("not needed") | SECOND], "done", id="not needed on one machine"),
        pytest.param([NAMED], "partial a  False", id="only on a named machine"),
    ],
)
def test_a_time_is_done_if_it_has_succeeded_on_all_machines(admin, cluster, records, expected):
    cluster.names["node-2"] = "agent2"
    cluster.add_job("a")
    for one in records:
        record(cluster, **one)
    assert state(admin) == expected


@pytest.mark.parametrize(
    ("count", "records", "expected"),
    [
        (1, [FAILED, SECOND | {"attempt": 2}], "done"),
        (1, [FAILED, SECOND | NAMED], "done"),
        (2, [{}], "done"),
        (2, [{}, SECOND | FAILED], "partial a 1-0-1 True"),
        (2, [{}, SECOND | FAILED, NAMED | {"agent": "agent3"}], "done"),
    ],
)
def test_any_machines_can_do_the_work_of_a_job_with_a_count(admin, cluster, count, records, expected):
    cluster.add_job("a", tags={"role": f"web:{count}"})
    for one in records:
        record(cluster, **one)
    assert state(admin) == expected


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        ([], False),
        ([FAILED], False),
        ([{}, SECOND | FAILED], False),
        ([FAILED, {"attempt": 2, "trigger": "retry"}], True),
        ([FAILED, MANUAL | {"env": PAST | {"TARGET": "nas"}}], True),
        ([NAMED], True),
    ],
)
def test_succeeded_is_true_after_any_successful_run(admin, cluster, records, expected):
    """A client that fills a time with variables would otherwise repeat it forever."""
    cluster.add_job("a")
    for one in records:
        record(cluster, **one)
    assert [time["succeeded"] for time in admin("GET", PATH).json] == [expected]


def test_only_an_operator_can_ask_about_variables(admin, cluster, port):
    cluster.add_job("a")
    record(cluster)
    record(cluster, **MANUAL | {"env": PAST | {"B": "2", "A": "1"}})
    same, other = (f"&env_sha256={env_digest(env)}" for env in ({"A": "1", "B": "2"}, {"A": "1"}))
    assert (state(admin, same), state(admin, other)) == ("done", "gap")
    assert Client(port, SECRETS["viewer"])("GET", PATH + same).status == 403


def test_a_time_is_open_while_it_waits_or_the_machine_of_a_standalone_job_has_not_reported_it(admin, cluster):
    cluster.add_job("a", standalone=True)
    cluster.add_waiting("a", "1-0-1", due_us=TIME_US)
    assert state(admin) == "open"
    cluster.waiting.clear()
    cluster.add_holder("a", "agent1", due_wall_us=TIME_US)
    assert state(admin) == "open"


@pytest.mark.parametrize(
    ("options", "records", "expected"),
    [
        pytest.param({}, [{}], "done", id="success"),
        pytest.param({}, [], "done", id="never triggered"),
        pytest.param({}, [RUNNING], "open", id="running"),
        pytest.param({}, [FAILED], "partial b 2-c1 False", id="failure"),
        pytest.param({}, [FAILED | {"env": {"MESHCRON_PARENT_RUN": "1-0-1"}}], "partial b 2-c1 False", id="old record"),
        pytest.param({}, [FAILED, {"run_id": "2-m9"}], "done", id="repeated"),
        pytest.param({}, [FAILED, MANUAL], "done", id="run for that time"),
        pytest.param({}, [FAILED, {"run_id": "2-0-1", "env": LOGICAL}], "partial b 2-c1 False", id="own schedule"),
        pytest.param({}, [skip(OVERLAP)], "partial b 2-c1 False", id="overlap"),
        pytest.param({}, [skip("not needed")], "done", id="not needed"),
        pytest.param({}, [skip("blackout Sun")], "done", id="blackout"),
        pytest.param(
            {}, [skip("blackout Sun") | {"env": TRIGGERED["env"] | PAST}], "partial b 2-c1 False", id="today's blackout"
        ),
        pytest.param({"disabled": True}, [FAILED], "done", id="disabled"),
        pytest.param({"when": "failure"}, [FAILED], "done", id="handler of failures"),
    ],
)
def test_a_time_needs_each_child_that_was_due(admin, cluster, options, records, expected):
    cluster.add_job("a")
    add_child(cluster, **options)
    record(cluster)
    for one in records:
        record(cluster, "b", **TRIGGERED | one)
    assert state(admin) == expected


def test_the_child_of_a_record_of_several_times_counts_for_no_earlier_one(admin, cluster):
    cluster.add_job("a")
    add_child(cluster)
    record(cluster, **skip("paused") | RANGE)
    record(cluster, **MANUAL)
    record(cluster, "b", **CHILD | FAILED | {"env": PAST | {"MESHCRON_PARENT_RUN": "1-m7"}})
    record(cluster, "b", **CHILD | {"run_id": "2-m9", "env": {"MESHCRON_PARENT_RUN": "1-r"}})
    assert state(admin) == "partial b 2-c1 False"


def test_a_grandchild_counts_and_a_success_after_the_parents_failure_does_not(admin, cluster):
    cluster.add_job("a")
    add_child(cluster, when="always")
    add_child(cluster, "b", "c")
    record(cluster, **FAILED)
    record(cluster, "b", **TRIGGERED)
    record(cluster, **MANUAL)
    repeated = CHILD | {"run_id": "2-c2", "env": PAST | {"MESHCRON_PARENT_RUN": "1-m7"}}
    record(cluster, "b", **repeated | FAILED)
    assert state(admin) == "partial b 2-c2 False"
    record(cluster, "b", **repeated | {"run_id": "2-m8"})
    record(cluster, "c", **CHILD | FAILED | {"run_id": "3-c1", "env": PAST | {"MESHCRON_PARENT_RUN": "2-m8"}})
    assert state(admin) == "partial c 3-c1 False"


def history_from(admin):
    return admin("GET", PATH).json[0].get("history_from")


def later_runs(cluster, name, count):
    for number in range(count):
        at_us = TIME_US + (number + 1) * HOUR_US
        record(cluster, name, run_id=f"later-{number}", env=None, scheduled_wall_us=at_us, started_wall_us=at_us)


def test_a_kept_failure_does_not_prove_a_gap(admin, cluster):
    view = cluster.add_job("a")
    failure = record(cluster, **FAILED)
    later_runs(cluster, "a", 99)
    cluster.rows[0] = replace(failure, started_wall_us=TIME_US)
    later_runs(cluster, "a", 1)
    cluster.gaps_before[view.uid] = failure.index + 1
    assert history_from(admin) == "2029-12-31T01:00:01Z"


def test_the_history_does_not_cover_a_time_beyond_its_age_limit_or_before_a_limit_was_raised(admin, cluster):
    view = cluster.add_job("a", history=History(days=1))
    assert history_from(admin) is None
    cluster.views["a"] = replace(view, created_wall_us=1)
    assert history_from(admin) == "2029-12-31T00:00:01Z"
    cluster.add_job("a", history=History(runs=1000))
    record(cluster)
    later_runs(cluster, "a", 2)
    del cluster.rows[0]
    assert history_from(admin) == "2029-12-31T01:00:00Z"


def test_merged_runs_of_a_standalone_job_prove_no_gap(admin, cluster):
    cluster.add_job("a", standalone=True)
    record(cluster, **RANGE | FAILED, reason=f"{MERGED}2 succeeded, 1 failed, 0 skipped")
    assert history_from(admin) == "2030-01-01T00:00:01Z"


@pytest.mark.parametrize(("created_us", "expected"), [(NOW_US, "partial"), (NOW_US + DAY_US, "done")])
def test_a_pruned_child_leaves_a_time_uncertain_unless_it_was_created_later(admin, cluster, created_us, expected):
    cluster.add_job("a")
    add_child(cluster, history=History(runs=1))
    cluster.views["b"] = replace(cluster.views["b"], created_wall_us=created_us)
    record(cluster)
    record(cluster, "b", run_id="2-m9", env=None, scheduled_wall_us=NOW_US + DAY_US)
    [time] = admin("GET", PATH).json
    assert (time["state"], "history_from" in time) == (expected, expected == "partial")
