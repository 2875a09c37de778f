"""`add`, `set` and `doctor` for jobs in containers: a voter and a worker, with a stand-in for Docker on each."""

from __future__ import annotations

import pytest

from tests.fake_engine import compose_labels, fake_engine, health
from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster

pytestmark = pytest.mark.slow

SERVICE = compose_labels("shop", "db")


@pytest.fixture(scope="module")
def voter(tmp_path_factory):
    """The voter `pi` has the container `web`. The worker `nas` has another, and the Compose service `db`."""
    real = RealCluster(tmp_path_factory.mktemp("containers"), ["pi", "nas"])
    try:
        for name, voter, containers in (("pi", "auto", {}), ("nas", "never", {"shop-db-1": SERVICE})):
            (path := real.directory / f"{name}-bin").mkdir()
            fake_engine(path / "docker", containers | {"web": {}})
            real[name].start("--voter", voter, PATH=str(path))
        real.heal(1, FORM_SECONDS)
        yield real["pi"]
    finally:
        real.close()


def add(agent, name, *options, command="true", code=0):
    return cli("add", name, "@yearly", "--data-dir", agent.directory, *options, "--", command, code=code)


def test_the_api_lists_the_containers_of_all_machines(voter):
    """`GET /v1/containers` returns the container names of each machine."""
    machines = voter.call("GET", "/v1/containers")
    db = {name: ["shop-db-1"] for name in ("db", "shop/db", "shop-db-1")}
    # The fake containers have no real processes, so all of them are listed under `unstoppable`.
    assert [one | {"unstoppable": list(one["unstoppable"])} for one in machines] == [
        {"machine": "nas", "names": db | {"web": ["web"]}, "error": "", "unstoppable": ["shop-db-1", "web"]},
        {"machine": "pi", "names": {"web": ["web"]}, "error": "", "unstoppable": ["web"]},
    ]


@pytest.mark.parametrize(
    ("options", "tags", "message"),
    [
        ((), {"meshcron.host": "nas"}, "Runs on nas, in container shop/db"),
        (("--one",), {"meshcron.os": "linux:1"}, "Runs on the machine that has container shop/db"),
        (("--tag", "role=db"), {"role": "db"}, "Runs on the machine with role=db that has container shop/db"),
    ],
)
def test_a_container_job_runs_on_the_machine_of_its_container_unless_the_user_names_machines(
    voter, options, tags, message
):
    output = add(voter, "dump", "--replace", "--container", "db", "--user", "postgres", *options)
    assert "run_as" not in output
    job = voter.call("GET", "/v1/jobs/dump")
    assert (job["tags"], job["container"], message in output, "will wait" in output) == (tags, "shop/db", True, False)
    assert ["container", "shop/db"] in map(str.split, cli("show", "dump", "--data-dir", voter.directory).splitlines())


@pytest.mark.parametrize(
    ("options", "error"),
    [
        (("web",), 'container "web" is ambiguous (several match: web on nas, web on pi); choose a machine with'),
        (("webb",), 'no machine has the container "webb" (not running on nas, pi), did you mean "web"?'),
        (("db", "--all"), "--all is not possible for a job in a container"),
        (("db", "--tag", "role=db:2"), "only one machine runs the job"),
        (("db", "--one", "--wake"), "a machine that is off cannot list its containers"),
        (("db", "--retry-on", "other"), "a retry follows the container"),
        (("db", "--parent", "dump", "--on-parent"), "the job runs where its container is"),
    ],
)
def test_add_refuses_an_unknown_or_ambiguous_container_and_conflicting_options(voter, options, error):
    assert error in " ".join(add(voter, "refused", "--container", *options, code=2).split())
    assert "refused" not in voter.jobs()


def test_set_warns_that_runs_will_wait_for_an_unavailable_container(voter):
    data_dir = ("--data-dir", voter.directory)
    add(voter, "moved", "--agent", "pi")
    warning = "will wait for container db (not running on pi). nas has it, but does not match the job's tags"
    assert f"{warning}. Try: meshcron set moved --on nas" in cli("set", "moved", "--container", "db", *data_dir)
    assert "--all is not possible" in cli("set", "moved", "--all", *data_dir, code=2)
    assert "will wait" in cli("set", "moved", "--container", "web", "--clear", "tag", *data_dir)
    cli("run", "moved", *data_dir)
    why = "waiting for container web (several match: web on nas, web on pi)"
    wait_for(lambda: [one["reason"] for one in voter.executions("moved")] == [why], "the reason")


def test_add_and_doctor_recommend_the_container_option_over_docker_exec(voter):
    advice = "meshcron set outside --container NAME"
    assert advice in add(voter, "outside", "--agent", "nas", "--timeout", "1h", command="docker exec db pg_dumpall")
    assert advice in cli("doctor", "--data-dir", voter.directory)


def test_doctor_suggests_the_full_compose_service_name_and_set_stores_it(voter):
    """A job from the API or `apply` may name a Compose service without its project. `doctor` suggests `shop/db`, and
    `set --container db` stores that name."""
    data_dir = ("--data-dir", voter.directory)
    voter.call("POST", "/v1/jobs", {"name": "bare", "schedule": "@yearly", "command": "true", "container": "db"})
    cli("set", "bare", "--owner", "ops", *data_dir)
    assert voter.call("GET", "/v1/jobs/bare")["container"] == "db"
    assert "meshcron set bare --container shop/db" in cli("doctor", *data_dir)
    assert "warning" not in cli("set", "bare", "--container", "db", *data_dir).lower()
    assert voter.call("GET", "/v1/jobs/bare")["container"] == "shop/db"
    failure = 'runs of "bare" will fail: nas cannot stop processes in shop-db-1, because the agent'
    assert failure in cli("set", "bare", "--timeout", "1h", *data_dir)
    assert failure in cli("doctor", *data_dir, code=1)
    cli("rm", "bare", *data_dir)


def test_a_run_waits_while_its_container_is_starting_but_add_accepts_the_container(voter):
    """The container ends as `unhealthy`, which delays no run."""
    program, containers = voter.directory.parent / "nas-bin/docker", {"shop-db-1": SERVICE, "web": {}}
    fake_engine(program, containers, details={"shop-db-1": health("starting")})
    assert "warning" not in add(voter, "early", "--container", "db").lower()
    cli("run", "early", "--data-dir", voter.directory)
    why = "waiting for container shop/db (starting on nas, not healthy yet)"
    wait_for(lambda: [one["reason"] for one in voter.executions("early")] == [why], "the reason")
    assert why in cli("history", "early", "--data-dir", voter.directory)
    fake_engine(program, containers, details={"shop-db-1": health("unhealthy")})
    wait_for(lambda: voter.executions("early")[0]["started_at"], "the start")
