"""A machine like Alpine: BusyBox as init, shell and tools, and OpenRC. Its programs are Debian's, so it has glibc."""

import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.systemd import layers
from tests.systemd.machines import Machine

PACKAGES = ("busybox", "openrc", "python3-venv", "libc-bin", "libstdc++6", "libcap-ng0", "libsmartcols1")
"""The libraries are those of meshcron's dependencies and of PROGRAMS."""

FILES = {
    "etc/passwd": "root:x:0:0::/root:/bin/sh\nann:x:1000:1000::/tmp:/bin/sh\n",
    "etc/group": "root:x:0:\nuucp:x:14:\nann:x:1000:\n",
    "etc/hosts": "127.0.0.1 localhost\n",
    "etc/fstab": "",
    "etc/pip.conf": "[global]\nno-index = true\nfind-links = /wheels\n",
    "etc/rc.conf": 'rc_sys="lxc"\nrc_cgroup_mode="unified"\n',
    "etc/inittab": """\
::sysinit:/bin/ip link set lo up
::sysinit:/sbin/openrc sysinit
::sysinit:/sbin/openrc boot
::wait:/sbin/openrc default
::once:/bin/echo running >/run/booted
::shutdown:/sbin/openrc shutdown
""",
    "etc/init.d/localmount": "#!/sbin/openrc-run\nstart() { :; }\n",
}

PROGRAMS = {"usr/bin": ("flock", "nice"), "harness": ("setpriv",), "optional": ("bash", "setpriv", "prlimit")}
"""Programs of the host. Alpine's BusyBox has the first two, but Debian's does not. Users add the optional ones."""

INSTALL_PACKAGES = "rm /usr/bin/setpriv && cp /optional/* /usr/bin"
"""Stands in for the `apk add` of docs/reference/supported-systems.md."""


def unpack(root, packages):
    """Unpack Debian packages and their dependencies, without running their scripts."""
    with tempfile.TemporaryDirectory() as scratch:
        layers.download(Path(scratch), packages, installed=Path("/dev/null"))
        for package in Path(scratch).glob("debs/*.deb"):
            archive = subprocess.check_output(["dpkg-deb", "--fsys-tarfile", package])
            subprocess.run(["tar", "-x", "--keep-directory-symlink", "-C", root], input=archive, check=True)


def build(root):
    for name in ("bin", "sbin", "lib", "lib64"):
        (root / "usr" / name).mkdir(parents=True)
        (root / name).symlink_to(f"usr/{name}")
    unpack(root, PACKAGES)
    for name in ("etc/init.d", "etc/runlevels"):  # Debian's services need Debian's tools
        shutil.rmtree(root / name)
    directories = ["dev", "etc/init.d", "mnt", "opt", "proc", "root", "run", "sys", "tmp", "usr/local/bin", "var/log"]
    directories += [f"etc/runlevels/{level}" for level in ("sysinit", "boot", "default", "shutdown")]
    for name in [*directories, *PROGRAMS]:
        (root / name).mkdir(parents=True, exist_ok=True)
    (root / "tmp").chmod(0o1777)
    (root / "var/run").symlink_to("../run")
    subprocess.run(["chroot", root, "/bin/busybox", "--install", "-s", "/usr/bin"], check=True)
    (root / "usr/sbin/init").symlink_to("../bin/busybox")
    for name, text in FILES.items():
        (root / name).write_text(text)
    (root / "etc/init.d/localmount").chmod(0o755)
    for directory, programs in PROGRAMS.items():
        for program in programs:
            shutil.copy(shutil.which(program), root / directory)


def layer():
    return layers.cached("openrc", (PACKAGES, FILES, PROGRAMS), build)


class OpenRcMachine(Machine):
    shell = "sh"

    def journal(self):
        return self.attempt("cat /var/log/meshcron.log").stdout


def add(machines):
    """Boot a fresh machine. It has the checkout in /src."""
    disk_layers = [*machines.bare_layers[:-1], layer()]  # the last one is Debian
    machines.all.append(OpenRcMachine(machines, len(machines.all) + 1, disk_layers))
    return machines.all[-1].boot()
