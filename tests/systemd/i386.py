"""Machines with a Debian for i386 that has Python 3.15. Like 32-bit ARM, it has a `time_t` of 32 bits, and few wheels.

Their kernel is the host's. `python -m tests.systemd.i386` fills the cache of layers ahead of the tests.
"""

import re
import shlex
import shutil
import subprocess

from tests.systemd import layers
from tests.systemd.machines import Machine

SUITE = "forky"
PACKAGES = "systemd,systemd-sysv,dbus,python3,python3.15-venv,ca-certificates,sudo,iproute2,procps,curl,tzdata,mount"

IN_OVERLAY = """
    mount -t overlay overlay -o "lowerdir=$1,upperdir=$2,workdir=$3/work,volatile" "$3/mnt"
    mount --bind /dev "$3/mnt/dev"
    mount -t proc proc "$3/mnt/proc"
    mount -t tmpfs tmpfs "$3/mnt/tmp"
    for file in /etc/{hosts,resolv.conf,ssl/certs/ca-certificates.crt}; do mount --bind -o ro $file "$3/mnt$file"; done
    export HOME=/tmp TMPDIR=/tmp LC_ALL=C.UTF-8 PATH=/usr/sbin:/usr/bin PIP_CERT=/etc/ssl/certs/ca-certificates.crt
    exec setarch i686 chroot "$3/mnt" bash -ec "$4"
"""

QUICK_BUILD = "CFLAGS=-O0 SKIP_CYTHON=1 LIBSODIUM_MAKE_ARGS='TESTS= check_PROGRAMS='"
"""Leaves out the optimizer, the optional extension of zeroconf, and the tests of libsodium."""


def debian():
    """Debian with systemd, and without a compiler."""

    def build(root):
        options = ["--quiet", "--mode=root", "--arch=i386", "--variant=apt", "--skip=check/qemu"]
        options.append("--aptopt=Acquire::Check-Valid-Until false")  # a mirror of testing expires after a week
        subprocess.run(["unshare", "-m", "mmdebstrap", *options, f"--include={PACKAGES}", SUITE, root], check=True)
        for name in "var/lib/dbus/machine-id", "etc/hostname":
            (root / name).unlink(missing_ok=True)
        for name in "etc/machine-id", "etc/resolv.conf":
            (root / name).write_text("")
        (root / "etc/hosts").write_text("127.0.0.1 localhost\n")

    return layers.cached("i386", (SUITE, PACKAGES), build)


def fill(root, lower_layers, script):
    """Fill a layer with what the script changes. Unlike a machine, the script has the host's network."""
    scratch = root.with_suffix(".scratch")
    shutil.rmtree(scratch, ignore_errors=True)
    (scratch / "work").mkdir(parents=True)
    (scratch / "mnt").mkdir()
    arguments = [":".join(map(str, lower_layers)), root, scratch, script]
    subprocess.run(["unshare", "--mount", "bash", "-ec", IN_OVERLAY, "-", *arguments], check=True)
    shutil.rmtree(scratch)


def compiler():
    """The packages that the manual names for a 32-bit machine."""
    [packages] = re.findall(
        r"apt-get install (build-essential[^`]*)", (layers.CHECKOUT / "docs/reference/supported-systems.md").read_text()
    )
    script = f"""
        apt-get -qq update --error-on=any
        DEBIAN_FRONTEND=noninteractive apt-get -qq install --no-install-recommends {packages} python3.15-dev
        apt-get clean
    """
    return layers.cached("i386-compiler", (script, debian().name), lambda root: fill(root, [debian()], script))


def with_wheels(name, wanted, constraints):
    """/wheels, where pip finds these packages. pip has compiled those that the index has only as source."""
    script = f"""
        python3.15 -m venv /tmp/venv
        printf %s {shlex.quote(constraints.read_text())} >/tmp/constraints
        {QUICK_BUILD} /tmp/venv/bin/pip wheel --wheel-dir /wheels --constraint /tmp/constraints {shlex.join(wanted)}
        printf '[global]\\nno-index = true\\nfind-links = /wheels\\n' >/etc/pip.conf
    """
    lower_layers = [compiler(), debian()]
    return layers.cached(name, (script, compiler().name), lambda root: fill(root, lower_layers, script))


def wheels():
    return with_wheels("i386-wheels", ["setuptools", *layers.requirements()], layers.CONSTRAINTS)


def pytest_wheels():
    wanted = ["pytest", "hypothesis", "cronsim"]
    return with_wheels("i386-pytest", wanted, layers.CONSTRAINTS.with_name("constraints-test.txt"))


def add(machines, *extra_layers):
    """Boot a fresh 32-bit machine. It has the checkout in /src."""
    sources = machines.bare_layers[0]
    machines.all.append(Machine(machines, len(machines.all) + 1, [*extra_layers, sources, wheels(), debian()]))
    return machines.all[-1].boot()


if __name__ == "__main__":
    wheels()
    pytest_wheels()
