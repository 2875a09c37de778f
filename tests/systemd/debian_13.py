"""The disk layers and the commands for an upgrade from Debian 12 to 13 on a machine without network."""

import subprocess

from tests.systemd import layers

SOURCES = "deb http://deb.debian.org/debian trixie main\n"

UPGRADE = """set -e
export DEBIAN_FRONTEND=noninteractive
apt-get --yes --no-download --no-install-recommends -o Dpkg::Options::=--force-confold full-upgrade
apt-get --yes autoremove --purge
"""


def disk_layers():
    """Debian 12's pipx, Debian 13 in the cache of apt, and the wheels with which pipx sets itself up."""
    pipx = layers.with_packages("pipx", ("pipx",))
    wanted = ["pip", "wheel"]

    def download_packages(root):
        for directory in "etc/apt/sources.list.d", "var/lib/apt/lists/partial", "var/cache/apt/archives/partial":
            (root / directory).mkdir(parents=True)
        (root / "etc/apt/sources.list").write_text(SOURCES)
        options = {
            "Dir::Etc::sourcelist": root / "etc/apt/sources.list",
            "Dir::Etc::sourceparts": root / "etc/apt/sources.list.d",
            "Dir::State::lists": root / "var/lib/apt/lists",
            "Dir::State::status": pipx / "var/lib/dpkg/status",
            "Dir::Cache": root / "var/cache/apt",
        }
        apt = ["apt-get", "-qq", *(f"-o{name}={value}" for name, value in options.items())]
        subprocess.run([*apt, "update", "--error-on=any"], check=True)
        subprocess.run([*apt, "full-upgrade", "--download-only", "--no-install-recommends"], check=True)

    def download_wheels(root):
        layers.download_wheels(root / "wheels", layers.DEBIAN_PYTHON, wanted)

    packages = layers.cached("debian-13", (SOURCES, pipx.name), download_packages)
    wheels = layers.cached("pipx-wheels", (wanted, layers.CONSTRAINTS.read_text()), download_wheels)
    return packages, wheels, pipx
