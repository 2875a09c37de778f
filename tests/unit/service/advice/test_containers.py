"""The advice on the container of a job."""

import asyncio

import pytest
from msgspec.structs import replace

from meshcron.formats.containers import MachineContainers
from meshcron.service.advice.containers import flaws
from meshcron.service.cluster_views import ALIVE, FAILED
from tests.fake_engine import compose_labels
from tests.unit.formats.test_containers import machine
from tests.unit.service.advice.reviewed import command, job, member, review

SHOP, BLOG = ({f"{project}-db-1": compose_labels(project, "db")} for project in ("shop", "blog"))
SET = "meshcron set dump --container"


def found(listing, name, **fields):
    return list(flaws(job(container=name, tags={"meshcron.host": "nas"}, **fields), [listing], [listing]))


@pytest.mark.parametrize(
    ("containers", "name", "remedies"),
    [
        (SHOP | BLOG, "shop/db", []),
        (SHOP | BLOG, "shop-db-1", []),
        ({"db": {}}, "db", []),
        ({"db": compose_labels("shop", "db")}, "db", []),
        (SHOP, "db", [f"{SET} shop/db"]),
        (SHOP | BLOG, "db", [f"{SET} blog/db or {SET} shop/db"]),
        (BLOG, "shop/db", ["start the container. Change the job's container only if its project was renamed"]),
        (BLOG, "shop/web", [f"start the container, or {SET} NAME"]),
        (SHOP | {"shop-db-2": compose_labels("shop", "db")}, "shop/db", [f"{SET} NAME"]),
        (BLOG | {"db": {}}, "db", [f"rename container db, then {SET} NAME"]),
        (BLOG | {"db": compose_labels("shop", "db")}, "db", [f"{SET} shop/db"]),
    ],
)
def test_advice_suggests_a_fix_for_a_container_name_that_is_missing_or_ambiguous_or_may_change(
    containers, name, remedies
):
    assert [command(flaw) for flaw in found(machine("nas", containers), name)] == remedies


def test_the_compose_project_is_suggested_although_another_machine_is_offline():
    async def containers(_):
        return [machine("nas", SHOP)]

    members = [member("nas"), member("pi", status=FAILED)]
    checked, dump = review(members, containers=containers), job(container="db")
    asyncio.run(checked.list_containers([dump]))
    assert [command(one) for one in checked.of_container(dump)] == [f"{SET} shop/db"]


def test_machine_without_docker_or_podman_gets_advice():
    (flaw,) = found(MachineContainers("nas", error="neither docker nor podman is in the PATH"), "db")
    assert flaw.text == 'runs of "dump" will wait for container db (nas: neither docker nor podman is in the PATH)'
    assert "can use the docker or podman command" in command(flaw)


@pytest.mark.parametrize("fields", [{"timeout": "1h"}, {"lock": "db"}, {"concurrency": "replace"}])
def test_a_container_that_the_agent_cannot_stop_is_a_problem_only_for_a_job_that_may_need_it_stopped(fields):
    listing = replace(machine("nas", SHOP | BLOG), unstoppable={"shop-db-1": "the agent does not run as root"})
    assert [flaw.level == "problem" for flaw in found(listing, "shop/db", **fields)] == [True]
    assert found(listing, "blog/db", **fields) == found(listing, "shop/db", timeout="0s") == []


@pytest.mark.parametrize(
    ("status", "error", "trusts_offline", "texts"),
    [
        (FAILED, "offline", True, []),
        (FAILED, "offline", False, ["will wait for container db (not running on pi; cannot check nas: offline)"]),
        (ALIVE, "no docker", True, ["will wait for container db (not running on pi; cannot check nas: no docker)"]),
        (ALIVE, "no response", False, ["was not found in time (not running on pi; cannot check nas: no response)"]),
    ],
)
def test_advice_names_a_machine_that_cannot_list_its_containers(status, error, trusts_offline, texts):
    async def containers(_):
        return [MachineContainers("nas", error=error), MachineContainers("pi")]

    checked, dump = review([member("nas", status=status), member("pi")], containers=containers), job(container="db")
    asyncio.run(checked.list_containers([dump]))
    advice = checked.of_container(dump, trusts_offline=trusts_offline)
    assert [one.text.endswith(text) for one, text in zip(advice, texts, strict=True)] == [True] * len(texts)


def test_piping_the_output_of_a_container_gets_a_warning_if_the_agent_cannot_see_its_processes():
    listing = replace(machine("nas", SHOP | BLOG), unstoppable={"shop-db-1": "the agent does not run as root"})
    text = '"dump" can succeed with an incomplete output, because the agent does not run as root'
    assert [(flaw.text, flaw.level == "problem") for flaw in found(listing, "shop/db", pipe_to="gzip")] == [
        (text, False)
    ]
    assert found(listing, "blog/db", pipe_to="gzip") == []


def test_a_job_that_may_be_stopped_gets_a_warning_if_postgresql_is_the_first_process_of_its_container():
    listing = replace(machine("nas", SHOP | BLOG), without_init=frozenset({"shop-db-1"}))
    text = 'stopping a run of "dump" can crash PostgreSQL, because it is the first process of shop-db-1'
    for fields in ({"pipe_to": "gzip"}, {"timeout": "1h"}):
        assert [flaw.text for flaw in found(listing, "shop/db", **fields)] == [text]
    assert found(listing, "shop/db") == found(listing, "blog/db", pipe_to="gzip") == []
