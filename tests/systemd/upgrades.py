"""The jobs and checks of an upgrade from the last release."""

from tests.integration.agent.real_agent import wait_for
from tests.systemd import spare_jobs
from tests.systemd.container_jobs import add, result


def runs_the_release(machine):
    version = machine.json("meshcron status --json")["agent"]["version"]
    return version == machine.run("cat /released/meshcron/VERSION").strip()


def start_jobs(machine):
    """Start a long run, and a frequent job. Both need helper programs of the agent. Returns the cluster's ID."""
    wait_for(lambda: spare_jobs.status(machine), "the old agent", 60)
    assert runs_the_release(machine)
    machine.run("printf swordfish | meshcron secret set WORD")
    add(machine, "long", "--secret WORD", "touch /run/began; until [ -e /run/end ]; do sleep 0.2; done; echo $WORD")
    machine.run(f"meshcron add often '@every 1s' --secret WORD --http {machine.machines.webhook.url} --body hello")
    machine.run("meshcron run long; until [ -e /run/began ]; do sleep 0.1; done")
    return machine.json("meshcron status --json")["mesh"]["cluster"]


def check_jobs(machine, cluster):
    """The new agent has the data, has adopted the long run, and no run has failed."""
    wait_for(lambda: spare_jobs.status(machine), "the new agent", 60)
    assert not runs_the_release(machine)
    assert machine.json("meshcron status --json")["mesh"]["cluster"] == cluster
    machine.run("touch /run/end")
    assert (result(machine, "long")[0], machine.run("meshcron output long")) == ("success", "***\n")
    spare_jobs.check_frequent_job(machine)
