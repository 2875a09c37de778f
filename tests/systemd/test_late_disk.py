"""The volume of the data directory is mounted after the service has started."""

import shlex
import time

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd import layers
from tests.systemd.clusters import INSTALL

pytestmark = [pytest.mark.systemd, pytest.mark.named]

LATE_SECONDS = 30
MOUNT = "mkdir -p /var/disk /mnt/data && mount --bind /var/disk /mnt/data"
WAITING = "the data directory /mnt/data/meshcron is on the volume /mnt/data, which is not mounted"
CONFIGURE = "mkdir -p /etc/meshcron && echo 'data_dir = \"/mnt/data/meshcron\"' >/etc/meshcron/meshcron.toml"
ADD_JOB = "meshcron add tick '* * * * * *' --one -- 'echo >>/var/tmp/ticks'"
STATE = "systemctl show -p ActiveState -p NRestarts -p StatusText meshcron"


def check_agent_waits(machine, run):
    """Check that `status` and `doctor` report the unmounted volume, and that its mount point is empty. `run` runs a
    command as the service's user."""
    assert WAITING in run("meshcron status 2>&1; test $? = 4")
    assert WAITING in run("meshcron doctor; test $? = 1")
    assert machine.run("rm -f /var/tmp/ticks; ls -A /mnt/data") == ""


def mount_late(machine, booted):
    """Mount the volume LATE_SECONDS after the boot, and wait until the job runs again without any meshcron command."""
    time.sleep(max(0, booted + LATE_SECONDS - time.monotonic()))
    assert machine.run("ls -A /mnt/data") == ""
    machine.run(MOUNT)
    wait_for(lambda: not machine.attempt("test -s /var/tmp/ticks").returncode, "the job runs again", 60)


def test_a_service_waits_for_its_data_volume_at_boot(machines):
    """The volume with the data directory is mounted late at boot. At first, the service has no record of it."""
    machine = machines.add_with_package()
    machine.run(f"{MOUNT} && echo '/var/disk /mnt/data none bind,noauto' >>/etc/fstab && {CONFIGURE} && {INSTALL}")
    machine.run(ADD_JOB)
    cluster = machine.json("meshcron status --json")["mesh"]["cluster"]
    machine.run("rm /etc/meshcron/volumes.json")

    # The agent learns of the volume first from fstab, and then from its own `volumes.json`. Deleting that file lets it
    # start without the volume.
    for _ in range(2):
        machine.boot()
        booted = time.monotonic()
        assert WAITING in machine.run(STATE)
        wait_for(lambda: WAITING in machine.journal(), "the warning")
        check_agent_waits(machine, machine.run)
        mount_late(machine, booted)
        assert machine.json("meshcron status --json")["mesh"]["cluster"] == cluster
        assert sorted(machine.run(STATE).split()) == ["ActiveState=active", "NRestarts=0", "StatusText="]
        machine.run("sed -i /mnt.data/d /etc/fstab")

    machine.run("systemctl stop meshcron && rm -r /mnt/data/meshcron && meshcron install")
    assert machine.json("meshcron ls --json") == []

    machine.run("systemctl stop meshcron && umount /mnt/data")
    assert "delete /etc/meshcron/volumes.json" in machine.run("meshcron service restart 2>&1")
    machine.run("systemctl stop meshcron")
    assert machine.run("systemctl show -p Result meshcron") == "Result=success\n"
    machine.run("systemctl start meshcron && rm /etc/meshcron/volumes.json")
    wait_for(lambda: not machine.attempt("meshcron status").returncode, "a start without the volume", 60)


def test_service_without_systemd_waits_for_its_data_volume(machines):
    """`service start` returns while the agent waits, because the next line of a boot script may mount the volume."""
    machine, hide_systemd = machines.add_with_package(), "rm -r /run/systemd/system"
    machine.run(f"{hide_systemd} && {MOUNT} && {CONFIGURE} && {INSTALL} && {ADD_JOB}")
    machine.boot()
    booted = time.monotonic()
    assert WAITING in machine.run(f"{hide_systemd} && meshcron service start 2>&1", timeout=45)
    wait_for(lambda: WAITING in machine.run("cat /var/log/meshcron.log"), "the warning")
    check_agent_waits(machine, machine.run)
    mount_late(machine, booted)


def test_user_service_waits_for_its_data_volume(machines):
    """The agent waits for the volume even if its user cannot write to /etc/meshcron."""
    bus = ("dbus-user-session",)
    user_bus = layers.cached("user-bus", (bus, layers.debian().name), lambda root: layers.install(root, bus))
    machine = machines.add(user_bus, *machines.package_layers)

    def as_alice(command):
        return machine.run(f"su -l alice -c {shlex.quote(f'PATH=/opt/meshcron/bin:$PATH; {command}')}")

    machine.run(f"useradd -m -s /bin/bash alice && {MOUNT} && chown alice /mnt/data && {CONFIGURE}")
    machine.run("loginctl enable-linger alice")
    as_alice(f"""set -e
        mkdir -p .config/systemd/user && cd .config/systemd/user
        meshcron up --print-unit | sed 's/multi-user/default/; /^RequiresMountsFor/d' >meshcron.service
        systemctl --user enable --now meshcron
        {ADD_JOB}
    """)
    machine.boot()
    booted = time.monotonic()
    wait_for(lambda: WAITING in as_alice(STATE.replace("show", "--user show")), "the user service", 60)
    check_agent_waits(machine, as_alice)
    mount_late(machine, booted)
