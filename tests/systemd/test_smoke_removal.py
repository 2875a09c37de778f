"""Crontab lines in an upgrade, a removal and a new installation. The package has only our scripts and unit."""

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd.test_smoke_purge import INSTALL, build_package

pytestmark = pytest.mark.systemd

PACKAGE_FILES = """set -e
install -Dt meshcron/DEBIAN /src/conf/debian/{postinst,prerm,postrm}
install -Dm 644 -t meshcron/lib/systemd/system /src/conf/meshcron.service
ln -s /opt/meshcron/bin/meshcron /usr/bin
"""
TAKE_OVER = "meshcron import crontab /etc/cron.d/mine --take-over --yes"


def runners(machine):
    """Whether cron runs the line, and whether meshcron does."""
    wait_for(lambda: machine.attempt("meshcron status").returncode == 0, "the agent", 60)
    [job] = machine.json("meshcron ls --json")
    return is_in_cron(machine), not job["disabled"]


def is_in_cron(machine):
    return not machine.run("cat /etc/cron.d/mine").startswith("#")


def test_a_crontab_line_has_one_scheduler_after_an_upgrade_a_removal_and_a_new_installation(machines):
    machine = machines.add_with_package()
    machine.run(f"{PACKAGE_FILES}echo '0 0 1 1 * root echo backup' >/etc/cron.d/mine")
    build_package(machine, "meshcron")
    machine.run(f"{INSTALL} && {TAKE_OVER} && {INSTALL}")
    assert runners(machine) == (False, True)

    assert "still enabled" not in machine.run("dpkg --remove meshcron 2>&1")
    assert is_in_cron(machine)
    machine.run(INSTALL)
    assert runners(machine) == (True, False)

    machine.run(f"{TAKE_OVER} && systemctl stop meshcron && dpkg --remove meshcron")
    assert is_in_cron(machine)
    machine.run(INSTALL)
    assert runners(machine) == (True, False)

    machine.run(f"{TAKE_OVER} && meshcron uninstall --force && meshcron install")
    assert runners(machine) == (True, False)
