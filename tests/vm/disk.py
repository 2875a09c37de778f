"""What the virtual machine boots: Debian's kernel, an initramfs, and a disk made of the layers of `tests/systemd`."""

import re
import shutil
import subprocess
from pathlib import Path

from tests.systemd import layers

SCRIPT = Path(__file__).with_name("disk.sh")

PACKAGES = {
    "qemu-system-x86_64": "qemu-system-x86",
    "mmdebstrap": "mmdebstrap",
    "busybox": "busybox-static",
    "cpio": "cpio",
    "depmod": "kmod",
    "mke2fs": "e2fsprogs",
    "ssh": "openssh-client",
    "ip": "iproute2",
}
"""The programs that the tests need, and their Debian packages."""


def missing_packages():
    return [package for program, package in PACKAGES.items() if not shutil.which(program)]


def kernel():
    """A directory with `vmlinuz` and `initrd`."""

    def build(directory):
        dependencies = subprocess.check_output(["apt-cache", "depends", "linux-image-amd64"], text=True)
        package = re.search(r"Depends: (linux-image-\S+)", dependencies)
        assert package, "apt does not know linux-image-amd64: run apt-get update"
        subprocess.run([SCRIPT, "kernel", directory, package[1]], check=True)

    return layers.cached("kernel", re.search(r"(?ms)^kernel\(\).*?^}", SCRIPT.read_text())[0], build)


def build(directory, *extra_layers):
    """Fill a directory with `disk.img` and its SSH key. The disk has the checkout in /src and in /opt/meshcron."""
    product = [layers.sources(directory / "sources"), layers.package(directory / "package")]
    stack = [*extra_layers, *product, layers.dependencies(), *layers.fresh_machine()]
    subprocess.run(["unshare", "--mount", SCRIPT, "disk", directory, ":".join(map(str, stack))], check=True)
    for layer in product:
        shutil.rmtree(layer)
