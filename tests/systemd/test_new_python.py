"""An upgrade of the distribution replaces the machine's Python with another minor version."""

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd import engines, http_jobs, layers, spare_jobs
from tests.systemd.clusters import INSTALL, online
from tests.systemd.container_jobs import add, result
from tests.systemd.spare_jobs import PID, REMOVE, REPLACE

pytestmark = [pytest.mark.systemd, pytest.mark.named]

SPARE = "/opt/meshcron/lib/python3.15/spare"
STATE = "systemctl show -p SubState -p NRestarts -p ExecMainStatus meshcron | sort | xargs"
ERRORS = "journalctl --sync; journalctl -b -o cat -p err _SYSTEMD_UNIT=meshcron.service"


@pytest.fixture
def machine(machines):
    return machines.add(layers.distribution_python())


def add_with_package(machines):
    machine = machines.add(*machines.package_layers, layers.distribution_python())
    spare_jobs.use_distribution_python(machine)
    return machine


def check_refusal(machine, cause, remedy):
    """Reboot without a spare Python, and check that the CLI and the journal report the same error, and that systemd
    does not restart the agent."""
    machine.run("rm -rf /opt/meshcron/lib/python*/spare")
    machine.power_off()
    machine.boot()
    done = machine.attempt("meshcron doctor")
    assert (done.returncode, cause in done.stderr, remedy in done.stderr) == (78, True, True), done.stderr
    assert machine.run(STATE) == "ExecMainStatus=78 NRestarts=0 SubState=failed\n"
    assert machine.run(ERRORS) == done.stderr


def test_install_script_repairs_an_installation_after_python_was_replaced(machine):
    """`python3` gets another version, and later the replacement is removed. Each time, running the install script again
    makes meshcron work, with its job and history. After the first repair, Apprise is still installed."""
    machine.run("/src/scripts/install && meshcron add kept @yearly -- true && meshcron run kept --wait", timeout=600)
    machine.run("pgrep -x meshcron && /opt/meshcron/bin/python -m pip install apprise")
    machine.run(REPLACE)
    check_refusal(machine, "is now Python 3.11", "sudo scripts/install")
    machine.run("PATH=/usr/bin:$PATH /src/scripts/install && meshcron run kept --wait", timeout=600)
    machine.run("/opt/meshcron/bin/python -c 'import apprise'")

    machine.run("rm /usr/bin/python3.15")
    check_refusal(machine, "no longer exists", "sudo scripts/install")
    machine.run("/src/scripts/install && meshcron run kept --wait", timeout=600)
    assert [one["status"] for one in machine.json("meshcron history kept --json")] == ["success"] * 3


def test_a_member_of_a_cluster_runs_container_jobs_on_its_spare_python(machines):
    first, second = machines.add_with_package(), engines.add_machine(machines, "docker", layers.distribution_python())
    spare_jobs.use_distribution_python(second)
    engines.start_container(second, "docker", "db")
    first.run(INSTALL)
    second.run(f"{INSTALL} --invite {first.run('meshcron invite').split()[-1]}")
    second.run(REMOVE)
    spare_jobs.wait_for_spare(second)
    wait_for(lambda: online(first) == ["m1", "m2"], "both machines", 60)
    add(second, "dump", "--container db --pipe-to 'cat >/root/dump'", "echo rows")
    add(second, "hung", "--container db --timeout 5s", "sleep 1001")
    first.run("meshcron run dump --wait && meshcron run hung")
    assert (second.run("cat /root/dump"), result(first, "hung")[0]) == ("rows\n", "timeout")


def test_the_sender_works_on_the_spare_python(machines):
    machine = add_with_package(machines)
    machine.run(f"{INSTALL} && {REPLACE} && {REMOVE}")
    spare_jobs.wait_for_spare(machine)
    http_jobs.check_restart(machine, machine, "systemctl restart meshcron")
    [sender] = http_jobs.senders(machine)
    assert SPARE in machine.run(f"cat /proc/{sender}/cmdline")


def test_an_installation_with_uv_has_a_spare_python(machines):
    uv = layers.cached("uv", (), lambda root: layers.download_wheels(root / "wheels", layers.PYTHON, ["uv"]))
    machine = machines.add(uv, layers.distribution_python())
    machine.run("python3 -m zipfile -e /wheels/uv-*.whl uv && install uv/*/scripts/uv /usr/local/bin")
    install = "UV_TOOL_DIR=/opt/uv/tools UV_TOOL_BIN_DIR=/usr/local/bin uv tool install --offline -f /wheels /src"
    machine.run(
        f"{install} --no-index -p /usr/bin/python3 && meshcron install && meshcron add kept @yearly -- true",
        timeout=600,
    )
    machine.run(f"{REPLACE} && {REMOVE}")
    spare_jobs.wait_for_spare(machine)
    machine.run("meshcron run kept --wait")
    assert "--reinstall" in spare_jobs.remedy(machine)
    machine.run(
        f"{install} --no-index --reinstall -p 3.15 && meshcron install && meshcron run kept --wait", timeout=600
    )
    assert spare_jobs.WARNING not in machine.run("meshcron status 2>&1")


def test_the_spare_python_is_complete_or_absent_and_goes_only_with_its_environment(machines):
    machine = add_with_package(machines)
    machine.run("mv /opt/meshcron /srv && mount -t tmpfs -o size=150m,mode=755 tmpfs /opt && cp -a /srv/meshcron /opt")
    assert "there is no spare Python" in machine.run(f"{INSTALL} 2>&1 && meshcron status")

    machine.run("mount -o remount,size=600m /opt")
    machine.run(f"{INSTALL} >/dev/null 2>&1 & until [ -d {SPARE}.new/lib ]; do sleep 0.01; done; kill -9 $!")
    assert machine.run(f"echo {SPARE}*") == f"{SPARE}.new\n"

    machine.run(f"{INSTALL} && meshcron uninstall")
    assert machine.run(f"echo {SPARE}*") == f"{SPARE}\n"
    assert spare_jobs.WARNING in machine.run(f"{REMOVE} && meshcron install 2>&1")
    machine.run("meshcron status && meshcron uninstall --purge --yes && test ! -e /opt/meshcron")


def test_a_security_update_of_python_changes_nothing(machines):
    """The agent checks its Python every five seconds."""
    machine = add_with_package(machines)
    machine.run(INSTALL)
    agent = machine.run(PID)
    machine.run("cd /usr/bin && cp python3.15 updated && mv updated python3.15 && sleep 12")
    assert machine.run(PID) == agent
    assert machine.run(f"systemctl restart meshcron && readlink /proc/$({PID})/exe") == "/usr/bin/python3.15\n"
