"""A machine like a NAS: a chroot of BusyBox and glibc 2.28, without systemd, Python or time zones."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.integration.agent import old_kernel
from tests.systemd import layers
from tests.systemd.machines import Machine

PLATFORMS = {"amd64": "linux-64", "arm64": "linux-aarch64"}
GLIBC = ("ld-*", "libc[.-]*", "libm[.-]*", "libdl*", "libpthread*", "librt*", "libutil*", "libnss_files*")

INIT = """
    hostname nas
    mount -t proc proc "$1/proc"
    mount -t tmpfs tmpfs "$1/run"
    mount -t tmpfs tmpfs "$1/dev/shm"
    for name in null zero urandom; do touch "$1/dev/$name" && mount --bind "/dev/$name" "$1/dev/$name"; done
    if [ -n "$2" ]; then
        mount -t binfmt_misc binfmt_misc "$1/proc/sys/fs/binfmt_misc"
        printf %s "$2" >"$1/proc/sys/fs/binfmt_misc/register"
    fi
    exec chroot "$1" /bin/sh -c 'echo up; while :; do sleep 1000; done'
"""

AARCH64 = r":arm64:M:16:\x02\x00\xb7\x00:\xfe\xff\xff\xff:/usr/bin/qemu-aarch64-static:F"
"""The binfmt_misc rule that runs arm64 programs with qemu-user. It is registered in the machine's own user namespace,
which needs Linux 6.7."""


def glibc(architecture):
    """The directory with the libraries of conda-forge's glibc 2.28."""

    def build(root):
        platform = PLATFORMS[architecture]
        command = ["micromamba", "create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge"]
        command += ["--platform", platform, "--prefix", root / "conda", f"sysroot_{platform}=2.28"]
        subprocess.run(command, env=os.environ | {"CONDA_OVERRIDE_GLIBC": "2.28"}, check=True)
        for pattern in GLIBC:
            for file in root.glob(f"conda/*/sysroot/lib64/{pattern}"):
                if ".so." in file.name:
                    shutil.copy(file, root)
        shutil.rmtree(root / "conda")

    return layers.cached(f"glibc-{architecture}", GLIBC, build)


class BusyBox(Machine):
    """A BusyBox machine with the bridge's address. Unless emulated, it has only the system calls of Linux 3.10."""

    def __init__(self, machines, architecture, *kernel_options):
        self.kernel_options = kernel_options
        self.name, self.machines, self.disk = "nas", machines, machines.directory / "nas"
        self.emulated = architecture == "arm64"
        for directory in ("bin", "dev/shm", "etc", "proc", "root", "run", "tmp", "var/lib"):
            (self.disk / directory).mkdir(parents=True)
        shutil.copytree(glibc(architecture), self.disk / "lib64")
        (self.disk / "lib").symlink_to("lib64")
        (self.disk / "var/run").symlink_to("../run")
        (self.disk / "tmp").chmod(0o1777)
        shutil.copy(shutil.which("busybox"), self.disk / "bin")  # of busybox-static
        subprocess.run(["chroot", self.disk, "/bin/busybox", "--install", "-s", "/bin"], check=True)
        (self.disk / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\nann:x:1000:1000::/tmp:/bin/sh\n")
        (self.disk / "etc/group").write_text("root:x:0:\nann:x:1000:\n")
        (self.disk / "etc/nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
        subprocess.run(["ip", "-n", machines.namespace, "link", "set", "lo", "up"], check=True)

    def __enter__(self):
        return self.boot()

    def __exit__(self, *_):
        self.power_off()
        print(f"---- log of nas\n{self.journal()[-8000:]}")

    def boot(self):
        user = ["--user", "--map-root-user"] * self.emulated
        command = ["nsenter", f"--net=/run/netns/{self.machines.namespace}", "unshare", *user, "--mount", "--pid"]
        command += ["--uts", "--kill-child", "sh", "-ec", INIT, "-", self.disk, AARCH64 * self.emulated]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE)
        with self.process.stdout:
            assert self.process.stdout.readline() == b"up\n"
        self.init = int(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text())
        return self

    def power_off(self):
        if self.process.poll() is None:
            os.kill(self.init, 9)
            self.process.wait()

    def attempt(self, command, stdin="", timeout=180):
        kernel = [] if self.emulated else [sys.executable, "-I", old_kernel.__file__, *self.kernel_options]
        enter = [shutil.which("nsenter"), "-t", str(self.init), "--net", "--mount", "--pid", "--uts", "--root", "--wd"]
        shell = ["/bin/env", "-i", "HOME=/root", "PATH=/usr/local/bin:/bin", "sh", "-c", f"cd; {command}"]
        args = [*kernel, *enter, *["--user"] * self.emulated, *shell]
        return subprocess.run(args, input=stdin, capture_output=True, text=True, timeout=timeout, check=False)

    def journal(self):
        log = self.disk / "var/log/meshcron.log"
        return log.read_text() if log.exists() else ""
