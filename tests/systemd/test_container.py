"""conf/Dockerfile and conf/compose.yaml under Debian's Podman, which runs on the test machines."""

import subprocess
import sys

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd import layers
from tests.systemd.engines import STORAGE

pytestmark = [pytest.mark.systemd, pytest.mark.named]

PACKAGES = ("podman", "crun", "tini", "ca-certificates")
PODMAN_COMPOSE = "podman-compose==1.6.0"  # Debian 12 has 1.0.3, which fails with `network_mode: host`

COMPOSE = (
    "cd /src/conf && PYTHONPATH=/compose python3 -m podman_compose --in-pod=0 --podman-run-args=--cgroups=disabled"
)
MESHCRON = "podman exec meshcron meshcron"

BUILD = "podman build --isolation chroot --layers=false --build-arg BASE=base -f conf/Dockerfile -t meshcron ."

# Packs the machine's own Debian as the base image, with a local repository for what the Dockerfile installs.
PACK_BASE = """set -e
cd /debs
for file in tini_*.deb; do
    dpkg-deb --field $file && echo "Filename: $file" && echo "Size: $(stat -c %s $file)"
    echo "SHA256: $(sha256sum <$file | cut -d' ' -f1)"
done >Packages
echo 'deb [trusted=yes] file:/debs ./' >/etc/apt/sources.list
tar -c -C / bin lib lib64 sbin usr etc/{passwd,group,alternatives,ssl,apt,pip.conf} \\
    var/{log/apt,cache/apt,lib/{apt,dpkg}} debs wheels --no-recursion tmp >/root/base.tar
"""


def podman_layer():
    """/debs with the packages that Podman adds to a machine, and podman-compose in /compose."""

    def build(root):
        layers.download(root, PACKAGES)
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--target", root / "compose", PODMAN_COMPOSE]
        subprocess.run(pip, check=True)

    return layers.cached("podman", (PACKAGES, PODMAN_COMPOSE), build)


def status(machine):
    wait_for(lambda: machine.attempt(f"{MESHCRON} status").returncode == 0, "the agent", 120)
    return machine.json(f"{MESHCRON} status --json")


def test_a_container_joins_a_cluster_runs_jobs_and_keeps_its_identity(machines):
    service, host = machines.add_with_package(), machines.add(podman_layer())
    service.run("/opt/meshcron/bin/meshcron install")
    host.run("mkdir /var/lib/containers && mount -t tmpfs tmpfs /var/lib/containers")  # vfs copies whole images
    host.run(PACK_BASE)
    host.run("dpkg --install /debs/*.deb && cat >/etc/containers/storage.conf", STORAGE, timeout=600)
    host.run("podman import base.tar base", timeout=600)
    host.run(f"cd /src && {BUILD}", timeout=900)

    code = service.run("meshcron invite").split()[-1]
    host.run(f"{COMPOSE} run -T --rm meshcron join {code}")
    host.run(f"{COMPOSE} up -d")
    assert status(host)["mesh"]["cluster"] == service.json("meshcron status --json")["mesh"]["cluster"]
    members = {one["Name"]: one["id"] for one in service.json("meshcron members --json")}
    assert set(members) == {"m1", "m2"}
    service.run("meshcron add first @yearly --tag meshcron.host=m2 -- 'cat /proc/1/comm'")
    assert "tini" in service.run("meshcron run first --wait && meshcron output first")

    host.run("podman exec meshcron /opt/meshcron/bin/python -m meshcron.cli.health")

    host.run(f"{COMPOSE} down && {COMPOSE} up -d")
    status(host)
    assert {one["Name"]: one["id"] for one in host.json(f"{MESHCRON} members --json")} == members
