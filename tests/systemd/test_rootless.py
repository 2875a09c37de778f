"""A user's agent runs and stops jobs in that user's rootless Podman containers."""

import json
import shlex

import pytest

from tests.systemd import engines, layers
from tests.systemd.container_jobs import add, result, sleeping

pytestmark = [pytest.mark.systemd, pytest.mark.named]


class Login:
    """Runs commands on a machine as alice."""

    def __init__(self, machine):
        self.machine = machine

    def run(self, command, stdin=""):
        return self.machine.run(f"su -l alice -c {shlex.quote(f'PATH=/opt/meshcron/bin:$PATH; {command}')}", stdin)

    def json(self, command):
        return json.loads(self.run(command))


def test_a_user_service_dumps_from_a_rootless_container_and_stops_a_dump_at_its_timeout(machines):
    """The commands run with a subordinate UID, which is not alice's."""
    rootless = layers.with_packages("rootless", ("dbus-user-session", "uidmap"))
    machine = engines.add_machine(machines, "podman", rootless)
    # A user namespace can mount /proc only if a mount without covered files exists. The machine's own has some.
    machine.run("mkdir /root/proc && mount -t proc proc /root/proc")
    machine.run("useradd -m -s /bin/bash alice && loginctl enable-linger alice")
    machine.run(f"podman save --quiet --output /tmp/image.tar {engines.BUSYBOX}")
    alice = Login(machine)
    alice.run("""set -e
        mkdir -p .config/containers .config/systemd/user
        printf '[storage]\\ndriver = "vfs"\\n' >.config/containers/storage.conf
        podman load --quiet --input /tmp/image.tar
        meshcron up --print-unit | sed 's/multi-user/default/' >.config/systemd/user/meshcron.service
        systemctl --user enable --now meshcron
    """)
    engines.start_container(alice, "podman", "db")
    dump = "--container db --user app --concurrency forbid --pipe-to 'gzip >db.new && mv db.new db.gz'"

    assert "will fail" not in alice.run(f"meshcron add dump @manually {dump} --timeout 1h -- id -un 2>&1")
    alice.run("meshcron run dump --wait")
    assert alice.run("zcat db.gz") == "app\n"

    add(
        alice, "hung", f"{dump} --timeout 8s", "trap '' TERM; echo half; (sleep 1001 &); setsid sleep 1002 & sleep 1003"
    )
    alice.run("meshcron run hung")
    assert result(alice, "hung") == ("timeout", "it exceeded its timeout of 8 s")
    assert (sleeping(machine), alice.run("zcat db.gz")) == ([], "app\n")
