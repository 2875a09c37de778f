"""The package of scripts/deb, built and installed on a Debian machine."""

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd.artifacts import check_scripts

pytestmark = [pytest.mark.systemd, pytest.mark.named]

APT = "DEBIAN_FRONTEND=noninteractive apt-get --yes"
PID = "systemctl show --value -p MainPID meshcron"
ALLOW_SSH = """set -e; mkdir -p .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519
    cp .ssh/id_ed25519.pub .ssh/authorized_keys; systemctl start ssh; ssh-keyscan 10.77.0.1 >.ssh/known_hosts"""
TRACES = "find /usr /etc /var/lib /opt -name '*meshcron*' -prune -not -path '/var/lib/dpkg/*' -print"


def build(machine, version):
    """Build as an ordinary user from a read-only checkout, and return the path of the package."""
    machine.run(f"echo {version} >/src/meshcron/VERSION")
    return machine.run("umask 077; runuser -u nobody -- /src/scripts/deb '/tmp/my packages'", timeout=600).strip()


def status(machine):
    wait_for(lambda: machine.attempt("meshcron status").returncode == 0, "the agent", 60)
    found = machine.json("meshcron status --json")
    return found["agent"]["version"], found["mesh"]["cluster"], found["mesh"]["jobs"]


def test_debian_package_keeps_data_across_upgrade_and_removal_until_purged(machines):
    machine = machines.add()
    first, second = build(machine, "0.1.0.post9"), build(machine, "0.1.0.post10")

    machine.run("touch /etc/systemd/system/meshcron.service")
    refused = machine.attempt(f"{APT} install '{first}'")
    assert refused.returncode != 0
    assert "already installed without this package" in refused.stdout + refused.stderr
    machine.run("rm /etc/systemd/system/meshcron.service")

    machine.run(f"{APT} install '{first}'")
    cluster = status(machine)[1]
    assert machine.run("systemctl is-enabled meshcron") == "enabled\n"
    assert machine.run("runuser -u nobody -- meshcron --version").split()[1] == "0.1.0.post9"
    assert machine.run("dpkg --verify meshcron") == ""
    assert machine.attempt("grep -rlE '/tmp/tmp\\.[[:alnum:]]{10}' /opt/meshcron").stdout == ""
    machine.run("echo '# mine' >>/etc/meshcron/meshcron.toml")
    machine.run("meshcron add long @yearly -- 'touch /root/began; until [ -e /root/end ]; do sleep 1; done'")
    machine.run("meshcron run long")
    wait_for(lambda: machine.attempt("test -e /root/began").returncode == 0, "the job", 60)

    machine.run(ALLOW_SSH)
    assert "pass --deb FILE" in machine.attempt(f"/src/scripts/upgrade-rolling {machine.address}").stderr
    machine.run(f"/src/scripts/upgrade-rolling --deb '{second}' {machine.address}", timeout=600)
    assert status(machine) == ("0.1.0.post10", cluster, 1)
    assert machine.run("tail -1 /etc/meshcron/meshcron.toml") == "# mine\n"
    check_scripts(machine)
    machine.run("touch /root/end")
    wait_for(lambda: [one["status"] for one in machine.json("meshcron history long --json")] == ["success"], "it", 60)

    machine.run(f"{APT} remove meshcron")
    assert machine.run(PID) == "0\n"
    machine.run("test ! -e /opt/meshcron")
    machine.run(f"{APT} install '{second}'")
    assert status(machine) == ("0.1.0.post10", cluster, 1)

    machine.run(f"meshcron uninstall && {APT} install --reinstall '{second}'")
    assert (machine.run(PID), machine.attempt("systemctl is-enabled meshcron").stdout) == ("0\n", "disabled\n")

    machine.run(f"{APT} purge meshcron")
    machine.run("mv /var/lib/meshcron.purged-1 /root/data && mv /etc/meshcron.purged-1 /root/configuration")
    assert machine.run(TRACES) == ""

    machine.run(f"{APT} install '{second}'")
    _, new_cluster, jobs = status(machine)
    assert (new_cluster != cluster, jobs) == (True, 0)
    machine.run(f"{APT} purge meshcron && mv -T /root/data /var/lib/meshcron")
    machine.run(f"mv -T /root/configuration /etc/meshcron && {APT} install '{second}'")
    assert status(machine) == ("0.1.0.post10", cluster, 1)
