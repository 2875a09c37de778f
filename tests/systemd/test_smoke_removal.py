"""Crontab lines in an upgrade, a removal and a new installation. The package has only our scripts and unit."""

import pytest

from meshcron.domain.crontab_link import RETURNED
from tests.integration.agent.real_agent import wait_for
from tests.systemd.test_smoke_purge import INSTALL, build_package

pytestmark = pytest.mark.systemd

PACKAGE_FILES = """set -e
install -Dt meshcron/DEBIAN /src/conf/debian/{postinst,prerm,postrm}
install -Dm 644 -t meshcron/lib/systemd/system /src/conf/meshcron.service
ln -s /opt/meshcron/bin/meshcron /usr/bin
"""
TAKE_OVER = "meshcron import crontab /etc/cron.d/mine --take-over --yes"


def job(machine):
    [only] = machine.json("meshcron ls --json")
    return only


def runners(machine):
    """Whether cron has the line, and whether its job is enabled."""
    wait_for(lambda: machine.attempt("meshcron status").returncode == 0, "the agent", 60)
    return is_in_cron(machine), not job(machine)["disabled"]


def is_in_cron(machine):
    return not machine.run("cat /etc/cron.d/mine").startswith("#")


def test_a_crontab_line_has_one_scheduler_after_an_upgrade_a_removal_and_a_new_installation(machines):
    machine = machines.add_with_package()
    machine.run(f"{PACKAGE_FILES}echo '0 0 1 1 * root touch /root/ran' >/etc/cron.d/mine")
    build_package(machine, "meshcron")
    machine.run(f"{INSTALL} && {TAKE_OVER} && {INSTALL}")
    assert runners(machine) == (False, True)

    machine.run("dpkg --remove meshcron")
    assert is_in_cron(machine)
    machine.run(INSTALL)
    assert runners(machine) == (True, False)

    # Without the agent, nothing disables the job.
    machine.run(f"{TAKE_OVER} && meshcron uninstall --force && meshcron install")
    assert runners(machine) == (True, True)

    machine.run(f"{TAKE_OVER} && systemctl stop meshcron && dpkg --remove meshcron")
    assert is_in_cron(machine)
    machine.run(INSTALL)
    assert runners(machine) == (True, True)
    machine.run(f"meshcron set {job(machine)['name']} --schedule '@every 1s'")
    assert wait_for(lambda: job(machine).get("paused_by"), "the pause", 30) == RETURNED
    machine.run("test ! -e /root/ran")
