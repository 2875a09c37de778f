"""scripts/install upgrades the last release. CI runs it."""

import pytest

from tests.systemd import layers, spare_jobs, upgrades

pytestmark = pytest.mark.systemd

STATE = f"{spare_jobs.PID} && find /opt/meshcron ! -path '*/__pycache__*' -printf '%p %s %l\\n' | sort | cksum"
LINK = "/usr/local/bin/python3.15"
MISPLACED = "/etc/meshcron/conf.d/misplaced.toml"
"""A file with a setting after `[tag]`."""


def test_the_install_script_refuses_an_unusable_python_or_configuration_and_then_keeps_data_and_running_jobs(machines):
    machine = machines.add(layers.last_release())
    machine.run("echo 'compile = false' >>/etc/pip.conf")  # saves time
    machine.run(f"mv {LINK} /root")
    refused = machine.attempt("/src/scripts/install")
    assert (refused.returncode, "but /usr/bin/python3 is Python 3.11" in refused.stderr) == (1, True)
    machine.run("chmod 700 /root && mkdir /root/python && mount --bind /usr/local/python /root/python")
    refused = machine.attempt("PATH=/root/python/bin:$PATH /src/scripts/install")
    assert (refused.returncode, "Other users cannot run /root/python/bin/python3" in refused.stderr) == (1, True)

    machine.run(f"test ! -e /opt/meshcron && mv /root/python3.15 {LINK} && /released/scripts/install", timeout=600)
    cluster = upgrades.start_jobs(machine)
    before = machine.run(STATE)

    machine.run("mkdir -p /etc/meshcron/conf.d")
    machine.run(f"cat >{MISPLACED}", '[tag]\nhttp = "0.0.0.0:8080"\n')
    refused = machine.attempt("/src/scripts/install", timeout=600)
    assert (refused.returncode, MISPLACED in refused.stderr) == (1, True)
    assert machine.run(STATE) == before

    machine.run(f"rm {MISPLACED}")
    machine.run("PATH=/root/python/bin:/usr/sbin:/usr/bin /src/scripts/install", timeout=600)
    upgrades.check_jobs(machine, cluster)
    machine.run("runuser -u nobody -- meshcron --version")
    assert machine.run("meshcron install >&2 && ls /opt/meshcron/lib") == "python3.15\n"
