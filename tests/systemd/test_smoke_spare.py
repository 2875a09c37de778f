"""A smoke test of the spare Python. It runs nightly."""

import pytest

from tests.systemd import layers, spare_jobs
from tests.systemd.clusters import INSTALL

pytestmark = [pytest.mark.systemd, pytest.mark.nightly]


def test_jobs_survive_a_replaced_python_and_the_install_script_ends_the_warning(machines):
    machine = machines.add(*machines.package_layers, layers.distribution_python())
    spare_jobs.use_distribution_python(machine)
    spare_jobs.allow_other_user(machine)
    # overlayfs cannot swap the directories of a lower layer, as scripts/install does on a disk.
    machine.run("mv /opt/meshcron /opt/copied && mv /opt/copied /opt/meshcron")
    machine.run("echo 'compile = false' >>/etc/pip.conf")  # saves time
    machine.run(f"/opt/meshcron/bin/pip install apprise && {INSTALL}")
    spare_jobs.add_jobs(machine)
    assert machine.run(f"readlink /proc/$({spare_jobs.PID})/exe") == "/usr/bin/python3.15\n"

    machine.run(f"{spare_jobs.REPLACE} && {spare_jobs.REMOVE}")
    spare_jobs.wait_for_spare(machine)
    spare_jobs.reboot_without_network(machine)
    spare_jobs.wait_for_spare(machine)
    spare_jobs.check_jobs(machine)

    assert "sudo scripts/install" in spare_jobs.remedy(machine)
    spare_jobs.check_install_script(machine)
