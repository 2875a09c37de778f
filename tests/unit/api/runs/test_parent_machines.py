"""A manual run of an `on_parent` child without tags runs where its parent last ran."""

import pytest

from meshcron.domain.commands import RunJob
from meshcron.domain.model import Status
from meshcron.errors import Conflict
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, SECRETS
from tests.unit.core.lab import Lab

CHILD = {"parent_jobs": ("backup",), "on_parent": True}


def record(cluster, run_id, machine, status=Status.SUCCESS, **more):
    where = {"run_id": run_id, "agent": f"agent{machine}", "node_id": f"node-{machine}"}
    cluster.add_execution("backup", status, **where | {"scheduled_wall_us": NOW_US} | more)


@pytest.mark.parametrize(
    ("tags", "records", "machines"),
    [
        (None, [("1-m1", 1), ("1-m2", 2, Status.FAILED)], ("agent2",)),
        (None, [("1-m1", 1), ("1-m1", 2, Status.TIMEOUT)], ("agent1", "agent2")),
        (None, [("1-m1", 1), ("1-m2", 2, Status.SKIPPED), ("1-m3", 2, Status.RUNNING)], ("agent1",)),
        (None, [("1-m1", 1), ("1-m1", 99)], ("agent1",)),
        ({"role": "web:1"}, [("1-m1", 1, Status.FAILED), ("1-m1", 2)], ("agent2",)),
        (None, [], ()),
    ],
    ids=["newest", "several", "not ended", "removed machine", "moved retry", "never"],
)
def test_a_manual_run_is_for_the_machines_of_the_parents_last_run(port, cluster, tags, records, machines):
    cluster.add_job("backup", tags=tags)
    cluster.add_job("cleanup", **CHILD)
    for fields in records:
        record(cluster, *fields)
    Client(port, SECRETS["operator"])("POST", "/v1/jobs/cleanup/run")
    assert [command.on for command, _ in cluster.commands] == [machines]


def test_the_tags_of_the_child_still_choose(port, cluster):
    cluster.add_job("backup")
    cluster.add_job("cleanup", tags={"role": "web"}, **CHILD)
    record(cluster, "1-m1", 2)
    Client(port, SECRETS["operator"])("POST", "/v1/jobs/cleanup/run")
    assert [command.on for command, _ in cluster.commands] == [()]


def test_the_run_at_the_creation_follows_the_parent_too(port, cluster):
    cluster.add_job("backup")
    record(cluster, "1-m1", 2)
    body = {"name": "cleanup", "command": "true", "schedule": "@manually", "parent_job": "backup", "on_parent": True}
    Client(port, SECRETS["editor"])("POST", "/v1/jobs?runoncreate", body)
    assert [command.run_on for command, _ in cluster.commands] == [("agent2",)]


def test_without_a_machine_the_run_is_refused():
    lab = Lab().start()
    lab.put("backup", "@manually")
    lab.put("cleanup", "@manually", **CHILD)
    refusal = lab.ask(RunJob("cleanup"))
    assert isinstance(refusal, Conflict)
    assert ("meshcron run cleanup --on MACHINE" in str(refusal), lab.launches) == (True, {})
