"""The responses of reads and of a worker, while the former leader and the worker are cut off from two voters."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from meshcron.cli.base.client import STALE_WARNING
from meshcron.formats.api_constants import CONSISTENT, STALE
from tests.integration.agent.real_agent import wait_for
from tests.ledgers import selected_ledger
from tests.netns.machines import Machine, formed
from tests.netns.network import between
from tests.programs import needs
from tests.unit.test_scripts import SCRIPTS

pytestmark = [pytest.mark.netns, pytest.mark.usefixtures("ledger")]

OLD_JOB = {"name": "report", "schedule": "@manually", "command": "echo old"}
PATH = "/v1/jobs/report"
ASKS_FOR_CONSISTENCY = {CONSISTENT: "true"}


class Partition(NamedTuple):
    """The majority has changed the job since the cut."""

    former_leader: Machine
    worker: Machine
    majority: list[Machine]
    token: dict[str, str]
    """The header with an admin's token, which the worker lacks."""


@pytest.fixture(scope="module")
def partition(
    networks_work: None, request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Partition]:
    with formed("reads", tmp_path_factory.mktemp("reads"), 3, ledger=selected_ledger(request.config)) as lan:
        voters = list(lan.machines)
        worker = lan.add("worker", "10.77.0.9", lan.key)
        worker.flags = ("--voter", "never")
        worker.launch()
        worker.wait()
        lan.wait_until_whole(voters=3)
        assert voters[0].ask("POST", "/v1/jobs", OLD_JOB).status == 201
        secret = voters[0].ask("POST", "/v1/tokens", {"name": "tests", "role": "admin"}).json["token"]
        leader = lan.leader()
        majority = lan.others(leader, worker)
        lan.network.cut(between([leader.name, worker.name], lan.majority_side(majority)))
        wait_for(lambda: leader.ask("GET", "/v1/leader").status == 503, "no leader in the minority")
        wait_for(lambda: majority[0].mesh()["leader"] not in {"", leader.name}, "a new leader")
        wait_for(lambda: majority[0].ask("PATCH", PATH, {"command": "echo new"}).status == 200, "a write")
        yield Partition(leader, worker, majority, {"Authorization": f"Bearer {secret}"})


def read(machine: Machine, path: str, headers: dict[str, str]) -> tuple[int, str | None, str | None]:
    """The status of a GET, its header STALE, and the command of the job that it shows."""
    response, content = machine.request("GET", path, headers=headers)
    return response.status, response.getheader(STALE), json.loads(content).get("command")


def test_the_minority_marks_its_old_data_as_stale(partition: Partition) -> None:
    for machine in (partition.former_leader, partition.worker):
        assert read(machine, PATH, partition.token) == (200, "true", "echo old")
        assert read(machine, "/v1/jobs/unknown", partition.token) == (404, "true", None)


@pytest.mark.parametrize("path", [PATH, "/v1/export", "/ui/jobs"])
def test_the_minority_refuses_a_consistent_read(partition: Partition, path: str) -> None:
    for machine in (partition.former_leader, partition.worker):
        response, _ = machine.request("GET", path, headers=partition.token | ASKS_FOR_CONSISTENCY)
        assert (response.status, response.getheader("Retry-After")) == (503, "1")


@pytest.mark.parametrize("path", ["/v1", "/health", "/metrics", "/ui/login"])
def test_the_routes_about_an_agent_ignore_both_headers(partition: Partition, path: str) -> None:
    response, _ = partition.former_leader.request("GET", path, headers=ASKS_FOR_CONSISTENCY)
    assert (response.status, response.getheader(STALE)) == (200, None)


def test_streams_ignore_the_request_for_consistency(partition: Partition) -> None:
    headers = partition.token | ASKS_FOR_CONSISTENCY
    assert partition.former_leader.request("HEAD", "/v1/events", headers=headers)[0].status == 200
    for machine in (partition.former_leader, partition.worker):
        assert machine.request("GET", f"{PATH}/executions/1-a/output?follow=true", headers=headers)[0].status == 404


def test_a_consistent_read_accepts_a_token_that_another_agent_has_just_created(partition: Partition) -> None:
    for number in range(20):
        writer, reader = partition.majority if number % 2 else partition.majority[::-1]
        created = writer.ask("POST", "/v1/tokens", {"name": f"new-{number}", "role": "viewer"})
        if created.status == 201:  # a busy machine can cause an election
            headers = {"Authorization": f"Bearer {created.json['token']}"} | ASKS_FOR_CONSISTENCY
            assert read(reader, PATH, headers) in {(200, None, "echo new"), (503, None, None)}
    for machine in partition.majority:
        wait_for(lambda: read(machine, PATH, ASKS_FOR_CONSISTENCY) == (200, None, "echo new"))  # noqa: B023 - called now


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [("POST", "/v1/apply", {"jobs": [OLD_JOB]}), ("PATCH", "/v1/jobs/unknown", {}), ("POST", "/v1/runs/1-1/kill", {})],
)
def test_the_former_leader_does_not_judge_a_forwarded_write_by_its_old_data(
    partition: Partition, method: str, path: str, body: object
) -> None:
    response, content = partition.worker.request(method, path, json.dumps(body), partition.token)
    assert (response.status, json.loads(content)["error"]["code"]) == (503, "no_leader")


def test_a_worker_that_hears_only_the_former_leader_is_not_ready(partition: Partition) -> None:
    wait_for(lambda: partition.worker.ask("GET", "/ready").status == 503, "the worker is not ready")


def run_client(machine: Machine, command: str) -> tuple[int, str, list[str]]:
    """The exit code, the output and the warnings of a command or a script."""
    program, *args = command.split()
    start = (sys.executable, "-m", program) if program == "meshcron" else (str(SCRIPTS / program),)
    done = machine.run(*start, *args, MESHCRON_DATA_DIR=str(machine.directory))
    return done.returncode, done.stdout, [line for line in done.stderr.splitlines() if line.startswith("warning")]


@needs("curl")
@pytest.mark.parametrize(
    ("command", "exit_code"),
    [
        ("meshcron ls", 0),
        ("meshcron show report --json", 0),
        ("meshcron show unknown", 3),
        ("job-list", 0),
        ("job-show unknown", 22),
        ("cluster-status", 22),
    ],
)
def test_a_command_or_script_warns_once_of_stale_data(partition: Partition, command: str, exit_code: int) -> None:
    actual_code, output, warnings = run_client(partition.former_leader, command)
    assert (actual_code, warnings) == (exit_code, [f"warning: {STALE_WARNING}"])
    assert STALE_WARNING not in output


def test_a_command_does_not_skip_its_write_because_of_old_data(partition: Partition) -> None:
    """The job is enabled in the old data, but the majority may have disabled it since."""
    assert run_client(partition.former_leader, "meshcron enable report")[:2] == (4, "")


@pytest.mark.parametrize(("value", "status"), [("1", 503), ("True, true", 503), ("false", 200)])
def test_any_value_but_false_asks_for_consistency(partition: Partition, value: str, status: int) -> None:
    assert read(partition.former_leader, PATH, {CONSISTENT: value})[0] == status


def test_an_export_has_the_warning_only_in_the_minority(partition: Partition) -> None:
    _, old_export, warnings = run_client(partition.former_leader, "meshcron export")
    assert warnings == [f"warning: {STALE_WARNING}"]
    expected = (0, old_export.partition("jobs:")[2].replace("echo old", "echo new"), [])
    assert "echo new" in expected[1]

    def is_current() -> bool:
        code, export, warnings = run_client(partition.majority[1], "meshcron export")
        return (code, export.partition("jobs:")[2], warnings) == expected  # the checksums before the jobs differ

    wait_for(is_current, "an export without a warning")


@pytest.mark.parametrize("path", ["/ui/", "/ui/jobs", "/ui/jobs/report"])
def test_a_page_says_once_that_its_data_may_be_out_of_date(partition: Partition, path: str) -> None:
    def notices(machine: Machine) -> int:
        return machine.request("GET", path)[1].count(b"may be out of date")

    assert notices(partition.former_leader) == 1
    wait_for(lambda: notices(partition.majority[0]) == 0, "a page without the notice")


def test_a_worker_relays_a_response_without_a_body(partition: Partition) -> None:
    response, _ = partition.worker.request("GET", PATH, headers=partition.token | {"If-None-Match": "*"})
    assert (response.status, response.getheader(STALE)) == (304, "true")
