"""`GET /v1/runs/{id}/result?chain=true`: the worst result of a run and of the runs that it has started."""

import json
from contextlib import closing

import pytest

from meshcron.domain import commands
from meshcron.domain.model import Token
from meshcron.service.admin.credentials import token_hash
from tests.simulation.outcomes.api import SimulatedApi
from tests.simulation.standalone_scenes import WORKERS, Site

ADMIN = "admin"


class Pipeline:
    """Every job takes a moment, and exits with its code in `codes`. The job in the variable FAILS fails after 3 s."""

    def __init__(self, site, api):
        self.site, self.api, self.codes = site, api, {}
        site.world.conditions.started = self._started
        self.add("deploy")

    def _started(self, host, execution_id):
        order = host.agent.runner._seen[execution_id].order
        name = self.site.job(order.uid).job.name
        if order.env.get("FAILS") == name:
            return 9, 3_000_000
        return self.codes.get(name, 0), 10_000

    def send(self, method, path, body=None, token=ADMIN):
        response = self.api.send_raw(method, path, body, token)
        assert response.status < 300, response.body
        return response._replace(body=json.loads(response.body))

    def add(self, name, *parents, **fields):
        job = {"name": name, "schedule": "@manually", "command": "true", "tags": WORKERS, "parent_jobs": parents}
        self.send("POST", "/v1/jobs", job | fields)

    def start(self, name="deploy", **env):
        return self.send("POST", f"/v1/jobs/{name}/run", {"env": env}).headers["X-Meshcron-Run"]

    def result(self, run_id=None, wait=60, token=ADMIN):
        """Return the exit code, and for each job its name, its status and any reason."""
        path = f"/v1/runs/{run_id or self.start()}/result?chain=true&wait={wait}"
        result = self.send("GET", path, token=token).body
        return result["exit_code"], [
            f"{run['job_name']} {run['status']} {run['reason']}".strip() for run in result["runs"]
        ]


@pytest.fixture
def pipeline():
    site = Site()
    site.do(commands.PutToken(Token(id=ADMIN, name=ADMIN, role="admin", sha256=token_hash(ADMIN), created_wall_us=1)))
    with closing(SimulatedApi(site.world, ADMIN)) as api:
        yield Pipeline(site, api)


@pytest.mark.parametrize(
    ("codes", "expected"),
    [
        ({}, (0, ["deploy success", "smoke success", "load success"])),
        ({"load": 7}, (7, ["deploy success", "smoke success", "load failed"])),
        ({"smoke": 3}, (3, ["deploy success", "smoke failed", "load skipped parent failed: smoke", "undo success"])),
        (
            {"smoke": 3, "undo": 4},
            (3, ["deploy success", "smoke failed", "load skipped parent failed: smoke", "undo failed"]),
        ),
    ],
)
def test_the_first_of_the_worst_results_counts(pipeline, codes, expected):
    pipeline.add("smoke", "deploy")
    pipeline.add("load", "smoke")
    pipeline.add("undo", "smoke", when="failure")
    pipeline.codes = codes
    assert pipeline.result() == expected


def test_only_the_runs_that_this_run_has_started_count(pipeline):
    pipeline.add("smoke", "deploy")
    pipeline.codes = {"smoke": 3}
    bad = pipeline.start()
    pipeline.site.run(5)
    pipeline.codes = {}
    assert (pipeline.result()[0], pipeline.result(bad)[0]) == (0, 3)


def test_the_wait_includes_the_retries_of_a_child(pipeline):
    pipeline.add("smoke", "deploy", retries=1, retry_delay="20s")
    pipeline.codes = {"smoke": 3}
    run_id = pipeline.start()
    assert pipeline.result(run_id, wait=5) == (None, ["deploy success", "smoke running"])
    pipeline.codes = {}
    assert pipeline.result(run_id)[0] == 0


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"disabled": True}, "the job is disabled"),
        ({"paused_until": "2099-01-01T00:00:00Z"}, "the run waits for the end of a pause"),
        ({"parent_jobs": ["deploy", "other"]}, "the job needs a run of another parent"),
    ],
)
def test_a_child_that_cannot_start_ends_the_wait_with_its_reason(pipeline, fields, reason):
    pipeline.add("other")
    pipeline.add("smoke", "deploy", **fields)
    pipeline.add("tag", "deploy")
    code, jobs = pipeline.result()
    assert (code, sorted(jobs)) == (1, ["deploy success", f"smoke skipped {reason}", "tag success"])


def test_a_paused_cluster_ends_the_wait(pipeline):
    pipeline.add("smoke", "deploy")
    pipeline.send("POST", "/v1/pause")
    assert pipeline.result() == (1, ["deploy success", "smoke skipped the run waits for the end of a pause"])


def test_a_child_that_is_deleted_during_its_run_is_no_success(pipeline):
    pipeline.add("smoke", "deploy", parameters=["FAILS"], inherit_parameters=True)
    pipeline.site.world.deletable.add("smoke")
    run_id = pipeline.start(FAILS="smoke")
    pipeline.site.run(1)
    pipeline.send("DELETE", "/v1/jobs/smoke")
    assert pipeline.result(run_id) == (1, ["deploy success", "smoke skipped the job was deleted"])


def test_a_child_of_two_branches_is_listed_once(pipeline):
    for branch in ("left", "right"):
        pipeline.add(branch, "deploy")
    pipeline.add("promote", "left", "right")
    assert pipeline.result() == (0, ["deploy success", "left success", "right success", "promote success"])


def test_two_pipelines_of_the_same_second_do_not_share_their_branches(pipeline):
    for branch in ("left", "right"):
        pipeline.add(branch, "deploy", parameters=["FAILS"], inherit_parameters=True)
    pipeline.add("promote", "left", "right")
    pipeline.site.run_to(0.1)
    run_ids = [pipeline.start(FAILS=branch) for branch in ("left", "right")]
    assert [pipeline.result(run_id)[0] for run_id in run_ids] == [9, 9]
    assert pipeline.send("GET", "/v1/jobs/promote").body["success_count"] == 0


def test_children_that_were_not_due_fail_nothing(pipeline):
    pipeline.add("undo", "deploy", when="failure", disabled=True)
    run_id = pipeline.start()
    pipeline.site.run(3)
    pipeline.add("later", "deploy")
    assert pipeline.result(run_id) == (0, ["deploy success"])


def test_a_child_that_is_not_needed_fails_nothing(pipeline):
    pipeline.add("migrate", "deploy", only_if="false", otherwise="skip")
    pipeline.add("smoke", "migrate")
    pipeline.codes = {"migrate": 1}
    code, jobs = pipeline.result()
    assert (code, [job.split()[1] for job in jobs]) == (0, ["success", "skipped", "skipped"])


def test_a_failure_whose_record_is_gone_is_no_success(pipeline):
    pipeline.add("smoke", "deploy")
    pipeline.codes = {"smoke": 3}
    run_id = pipeline.start()
    pipeline.site.run(5)
    pipeline.api.send_raw("DELETE", "/v1/jobs/smoke/executions", None, ADMIN)
    assert pipeline.result(run_id)[0] == 1


def test_a_request_that_starts_a_run_can_wait_for_its_chain(pipeline):
    pipeline.add("smoke", "deploy")
    pipeline.codes = {"smoke": 3}
    assert pipeline.send("POST", "/v1/jobs/deploy/run?wait=60&chain=true").body["status"] == "failed"
    assert pipeline.api.send("POST", "/v1/jobs/deploy/run?wait=60&chain=ture").status == 400
    assert len(pipeline.send("GET", "/v1/jobs/deploy/runs").body) == 0


def test_a_job_token_gets_no_stored_reason_of_another_job(pipeline):
    pipeline.add("smoke", "deploy", blackout=["Mon-Sun"])
    token = pipeline.send("POST", "/v1/tokens", {"name": "pipeline", "jobs": ["deploy"]}).body["token"]
    run_id = pipeline.start()
    assert pipeline.result(run_id, token=token) == (1, ["deploy success", "smoke skipped"])
    assert pipeline.result(run_id)[1][1].startswith("smoke skipped blackout")
