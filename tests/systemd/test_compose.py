"""Container jobs in Docker Compose projects: two that both have a service `db`, and one that is renamed."""

import json

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd import clusters, engines
from tests.systemd.test_conditions import results

pytestmark = [pytest.mark.systemd, pytest.mark.named]


def deploy(machine, project, options="", name=None, **settings):
    service = {
        "image": engines.BUSYBOX,
        "command": ["sleep", "86400"],
        "environment": {"DATA": project},
        "network_mode": "host",
        "cap_drop": ["MKNOD"],
        "stop_signal": "SIGKILL",
    }
    content = {"services": {"db": service | settings}} | ({"name": name} if name else {})
    machine.run(f"mkdir -p {project}; cat >{project}/compose.yaml", stdin=json.dumps(content))
    machine.run(f"cd {project} && docker compose up --detach {options}")


def test_container_job_never_runs_in_a_same_named_service_of_another_compose_project(machines):
    machine = engines.add_machine(machines, "docker", engines.compose_layer())
    machine.run(clusters.INSTALL)

    def dump():
        return machine.run("meshcron run dump --wait").strip()

    deploy(machine, "shop")
    added = machine.attempt("meshcron add dump @yearly --container db --timeout 1h -- 'echo $DATA'")
    assert "in container shop/db" in added.stdout
    assert "runs of" not in added.stderr
    deploy(machine, "blog")
    assert dump() == "shop"
    assert "is ambiguous" in machine.attempt("meshcron add other @yearly --container db -- true").stderr

    deploy(machine, "shop", "--force-recreate")
    assert dump() == "shop"
    deploy(machine, "shop", "--force-recreate", container_name="postgres")
    assert dump() == "shop"
    machine.run("cd shop && docker compose run --detach --env DATA=one-off db sleep 86400")
    assert dump() == "shop"
    assert "container" not in machine.attempt("meshcron doctor").stdout

    machine.run("docker stop postgres")
    assert len(machine.run("docker ps --quiet").split()) == 2
    machine.run("meshcron run dump")
    reason = f"container shop/db (not running on {machine.name})"
    waiting = f"waiting for {reason[:-1]}; if its project was renamed, use blog/db)"
    wait_for(lambda: (machine.name, "waiting", waiting) in results(machine, "dump"), "the wait", 30)
    assert reason in machine.attempt("meshcron doctor").stdout
    assert sorted(status for _, status, _ in results(machine, "dump")) == ["success"] * 4 + ["waiting"]


def test_the_advice_follows_the_new_name_of_a_compose_project(machines):
    machine = engines.add_machine(machines, "docker", engines.compose_layer())
    machine.run(clusters.INSTALL)
    directory = "/opt/immich-app"

    deploy(machine, directory, name="immich", container_name="postgres")
    machine.run(f"meshcron add dump @yearly --on {machine.name} --timeout 1h --container immich/db -- 'echo $DATA'")
    assert machine.run("meshcron run dump --wait").strip() == directory

    machine.run(f"cd {directory} && docker compose down")
    deploy(machine, directory, name="photos", container_name="postgres")
    machine.run("meshcron run dump")
    why = f"not running on {machine.name}; if its project was renamed, use photos/db"
    waiting = (machine.name, "waiting", f"waiting for container immich/db ({why})")
    wait_for(lambda: waiting in results(machine, "dump"), "the wait", 30)
    doctor = machine.attempt("meshcron doctor").stdout
    assert "photos/db is running as postgres" in doctor
    assert "--container photos/db" not in doctor
    machine.run("meshcron set dump --container photos/db")
    wait_for(lambda: [status for _, status, _ in results(machine, "dump")] == ["success"] * 2, "the waiting run", 90)
