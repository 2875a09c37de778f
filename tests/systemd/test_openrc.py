"""conf/meshcron.openrc and the steps for Alpine in supported-systems.md, on a machine with BusyBox and OpenRC."""

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd import http_jobs, openrc

pytestmark = [pytest.mark.systemd, pytest.mark.named]

STEPS = """set -e
cd /src
scripts/install
cp conf/meshcron.openrc /etc/init.d/meshcron
rc-update add meshcron
rc-service meshcron start
"""

BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
HELD = "echo began >>/tmp/held; until [ -e /tmp/release ]; do sleep 1; done; id -un"


@pytest.fixture
def machine(machines):
    machine = openrc.add(machines)
    machine.run(openrc.INSTALL_PACKAGES)
    machine.run(STEPS, timeout=600)
    return machine


def agent_pid(machine):
    """The process ID of the agent, once it is ready."""
    wait_for(lambda: machine.attempt("meshcron status").returncode == 0, "the agent", 90)
    return machine.json("cat /var/lib/meshcron/agent.json")["pid"]


def statuses(machine, job):
    return [run["status"] for run in machine.json(f"meshcron history {job} --json")]


def reboot(machine):
    first_boot = machine.run(BOOT_ID)
    machine.attempt("reboot")
    is_booted = f"test -e /run/booted && {BOOT_ID}"
    wait_for(lambda: machine.attempt(is_booted).stdout not in ("", first_boot), "the reboot", 120)


def test_the_agent_starts_at_boot_and_after_a_crash_and_runs_a_scheduled_job(machine):
    machine.run("meshcron add tick '@every 2s' -- touch /run/tick")
    machine.run("meshcron add boot @reboot -- touch /run/boot")
    reboot(machine)
    wait_for(lambda: machine.attempt("test -e /run/tick -a -e /run/boot").returncode == 0, "both jobs", 90)
    assert "started" in machine.run("rc-service meshcron status")

    crashed = agent_pid(machine)
    machine.run(f"kill -9 {crashed}")
    wait_for(lambda: agent_pid(machine) != crashed, "another agent", 90)
    assert "the agent was killed by signal 9" in machine.journal()
    successes = statuses(machine, "tick").count("success")
    wait_for(lambda: statuses(machine, "tick").count("success") > successes, "another scheduled run", 90)


def test_a_restart_of_the_service_leaves_a_job_and_an_http_request_running(machine):
    """OpenRC is set to kill all processes of a stopped service, which the script must override."""
    machine.run("echo rc_cgroup_cleanup=yes >>/etc/rc.conf")
    machine.run("meshcron config set run_as ann && rc-service meshcron restart")
    old_agent = agent_pid(machine)
    assert machine.run(f"grep ^0:: /proc/{old_agent}/cgroup").endswith("meshcron\n")
    machine.run(f"meshcron add long @manually --user ann -- '{HELD}' && meshcron run long")
    wait_for(lambda: machine.attempt("test -s /tmp/held").returncode == 0, "the job", 60)

    http_jobs.check_restart(machine, machine, "rc-service meshcron restart")  # this also releases the job

    assert agent_pid(machine) != old_agent
    wait_for(lambda: statuses(machine, "long") != ["running"], "the result", 60)
    assert (statuses(machine, "long"), machine.run("cat /tmp/held")) == (["success"], "began\n")
    assert machine.run("meshcron output long") == "ann\n"


def test_install_prints_the_steps_for_openrc_until_the_service_starts_at_boot(machine):
    assert "at boot" not in machine.run("meshcron install")
    machine.run("rc-service meshcron stop && rc-update del meshcron && rm /etc/init.d/meshcron")
    steps = machine.run("meshcron install").partition("with OpenRC, run:\n")[2]
    machine.run(f"set -e\n{steps}")
    assert "meshcron" in machine.run("rc-update show default")


def test_openrc_and_the_commands_of_meshcron_control_the_same_service(machine):
    def status():
        return machine.attempt("rc-service meshcron status").returncode

    machine.run("rc-service meshcron stop")
    assert (status(), machine.attempt("meshcron status").returncode != 0) == (3, True)
    machine.run("rc-service meshcron start && meshcron service stop")
    assert status() == 3
    machine.run("rc-service meshcron stop && meshcron install")
    assert status() == 0
    unknown_to_openrc = agent_pid(machine)
    machine.run("rc-service meshcron restart")
    assert agent_pid(machine) != unknown_to_openrc

    machine.run("meshcron uninstall --purge --yes && rc-service meshcron stop")
    refused = machine.attempt("rc-service meshcron start")
    assert (refused.returncode, "meshcron is not installed" in refused.stderr) == (1, True)
