"""A real upgrade from Debian 12 to 13, which removes Python 3.11 and some of its libraries.

The last release then runs on its spare Python, until it is upgraded to this checkout.
"""

import pytest

from tests.systemd import debian_13, layers, spare_jobs
from tests.systemd.container_jobs import add, result

pytestmark = [pytest.mark.systemd, pytest.mark.named]

PIPX = "PIPX_HOME=/opt/pipx PIPX_BIN_DIR=/usr/local/bin pipx"


@pytest.fixture
def machine(machines):
    machine = machines.add(layers.last_release(), *debian_13.disk_layers())
    spare_jobs.allow_other_user(machine)
    return machine


def upgrade_and_reboot(machine):
    """A job runs throughout the upgrade. All kinds of jobs work after the reboot."""
    spare_jobs.add_jobs(machine)
    add(machine, "long", "--secret WORD", "until [ -e /root/upgraded ]; do sleep 1; done; echo $WORD")
    machine.run("meshcron run long")
    assert spare_jobs.WARNING not in machine.run("meshcron status 2>&1")

    machine.run(debian_13.UPGRADE, timeout=1800)
    assert machine.run("cat /etc/debian_version").startswith("13.")
    machine.run("test ! -e /usr/bin/python3.11 && test ! -e /usr/lib/python3.11/os.py && touch /root/upgraded")
    spare_jobs.wait_for_spare(machine)
    assert result(machine, "long")[0] == "success"

    spare_jobs.reboot_without_network(machine)
    spare_jobs.wait_for_spare(machine)
    spare_jobs.check_jobs(machine)
    machine.run("runuser -u nobody -- meshcron --version")
    assert " /usr/lib/" in machine.run(f"grep libssl /proc/$({spare_jobs.PID})/maps")


def test_an_installation_from_a_checkout_survives_the_upgrade_to_debian_13(machine):
    machine.run("/released/scripts/install && /opt/meshcron/bin/python -m pip install apprise", timeout=900)
    upgrade_and_reboot(machine)
    assert "sudo scripts/install" in spare_jobs.remedy(machine)
    spare_jobs.check_install_script(machine)
    spare_jobs.check_jobs(machine)
    assert machine.run("meshcron install >&2 && ls /opt/meshcron/lib") == "python3.15\n"


def test_an_installation_with_pipx_survives_the_upgrade_to_debian_13(machine):
    """The test then follows docs/upgrading.md."""
    machine.run(f"{PIPX} install /released && {PIPX} inject meshcron apprise && meshcron install", timeout=900)
    upgrade_and_reboot(machine)
    spare_jobs.restore_network(machine)
    machine.run(f"{PIPX} uninstall meshcron && {PIPX} install --python python3.15 /src", timeout=900)
    machine.run(f"{PIPX} inject meshcron apprise && meshcron install", timeout=900)
    assert spare_jobs.WARNING not in machine.run("meshcron status 2>&1")
    spare_jobs.check_jobs(machine)
