"""Unprivileged LXC containers with Debian 12 and systemd, on the network of the other test machines."""

import os
import shutil
import subprocess
from pathlib import Path

from tests.systemd import layers
from tests.systemd.machines import Machine

SCRIPT = Path(__file__).with_name("lxc.sh")
PACKAGES = ("lxc", "lxcfs", "uidmap")


def programs():
    """Debian's LXC. It is only unpacked, because its installation would start services on the host."""

    def build(root):
        layers.download(root, PACKAGES)
        for name in "bin", "sbin", "lib":
            (root / "usr" / name).mkdir(parents=True)
            (root / name).symlink_to(f"usr/{name}")
        for package in root.glob("debs/*.deb"):
            files = subprocess.check_output(["dpkg-deb", "--fsys-tarfile", package])
            subprocess.run(["tar", "-x", "--keep-directory-symlink", "-C", root], input=files, check=True)
        shutil.rmtree(root / "debs")

    return layers.cached("lxc", (PACKAGES, layers.debian().name), build)


class Container(Machine):
    """A machine that LXC runs. It can boot, run commands, reboot and power off."""

    def _script(self, action, *arguments, stdin="", timeout=180):
        environment = os.environ | {"MACHINES": str(self.machines.directory)}
        command = [SCRIPT, action, self.name, *arguments]
        return subprocess.run(
            command, env=environment, input=stdin, capture_output=True, text=True, timeout=timeout, check=False
        )

    def attempt(self, command, stdin="", timeout=180):
        return self._script("run", "bash", "-c", command, stdin=stdin, timeout=timeout)

    def boot(self):
        usr = f"{programs()}/usr:{layers.debian()}/usr"
        done = self._script("boot", ":".join(map(str, self.layers)), usr, timeout=600)
        assert done.returncode == 0, done.stderr
        return self

    def power_off(self):
        done = self._script("off")
        assert done.returncode == 0, done.stderr


def add(machines, *extra_layers):
    """Boot a fresh container. It has the checkout in /src. Power it off before `machines` is removed."""
    machines.all.append(Container(machines, len(machines.all) + 1, [*extra_layers, *machines.bare_layers]))
    return machines.all[-1].boot()
