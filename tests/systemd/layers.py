"""The read-only layers of a machine's disk. Those that take long to build are cached in `.machines`.

MACHINES_CACHE=DIR names another cache. `python -m tests.systemd.layers` fills the cache ahead of the tests.
"""

import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

CHECKOUT = Path(__file__).parents[2]
SCRIPT = Path(__file__).with_name("machines.sh")
CACHE = Path(os.environ.get("MACHINES_CACHE") or CHECKOUT / ".machines")
PINS = "conf/constraints.txt"
CONSTRAINTS = CHECKOUT / PINS
PYTHON = "3.15"
PYTHON_HOME = "usr/local/python"
SITE_PACKAGES = f"opt/meshcron/lib/python{PYTHON}/site-packages"

LAUNCHER = """#!/opt/meshcron/bin/python3
import sys
from meshcron.cli import main
sys.exit(main())
"""


def cached(name, inputs, build):
    """The directory that `build` fills. It is built once for the same inputs, also by parallel test processes."""
    layer = CACHE / f"{name}-{hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not layer.exists():
            partial = layer.with_suffix(".partial")
            shutil.rmtree(partial, ignore_errors=True)
            partial.mkdir()
            build(partial)
            partial.rename(layer)
    return layer


def debian():
    """Debian 12 with systemd."""

    def build(root):
        subprocess.run(["unshare", "--mount", SCRIPT, "debian", root], env=os.environ | {"MACHINES": root}, check=True)

    return cached("debian", re.findall(r"^packages.*", SCRIPT.read_text(), re.MULTILINE), build)


def download(root, packages, installed=None):
    """Fill /debs of a layer with the Debian packages, and with those of their dependencies that a machine lacks.

    `installed` is dpkg's status file of that machine, by default that of `debian`.
    """
    (root / "debs/partial").mkdir(parents=True)
    options = {
        "Dir::State::status": installed or debian() / "var/lib/dpkg/status",
        "Dir::Cache::archives": root / "debs",
        "Dir::Cache::pkgcache": "",
        "Dir::Cache::srcpkgcache": "",
        "Debug::NoLocking": "true",  # two layers may be built at once, and both only read the status file
    }
    apt = ["apt-get", "-qq", "--download-only", "--no-install-recommends"]
    subprocess.run([*apt, *(f"-o{name}={value}" for name, value in options.items()), "install", *packages], check=True)


def install(root, packages):
    """Fill a layer with what installing the Debian packages changes on a machine."""
    script = """
        mount -t overlay overlay -o "lowerdir=$2/download:$3,upperdir=$1,workdir=$2/work" "$2/mnt"
        mount --bind /dev "$2/mnt/dev"
        chroot "$2/mnt" env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive sh -c 'dpkg -i /debs/*.deb'
    """
    scratch = root.with_suffix(".scratch")
    shutil.rmtree(scratch, ignore_errors=True)
    download(scratch / "download", packages)
    (scratch / "work").mkdir()
    (scratch / "mnt").mkdir()
    subprocess.run(["unshare", "--mount", "bash", "-ec", script, "-", root, scratch, debian()], check=True)
    shutil.rmtree(scratch)


def with_packages(name, packages):
    return cached(name, (packages, debian().name), lambda root: install(root, packages))


def tools():
    """The programs that the recipes and the guide use."""
    return with_packages("recipes", ("restic", "rsync", "wireguard-tools", "wireguard-go", "libpam-systemd", "polkitd"))


def requirements(checkout=CHECKOUT):
    return tomllib.loads((checkout / "pyproject.toml").read_text())["project"]["dependencies"]


def download_wheels(directory, version, wanted, constraints=CONSTRAINTS):
    options = ["--quiet", "--dest", directory, "--python-version", version, "--only-binary", ":all:"]
    options += ["--constraint", constraints]
    subprocess.run([sys.executable, "-m", "pip", "download", *options, "setuptools", *wanted], check=True)


def wheels():
    """/wheels, where pip finds the dependencies. The machines have no route to the internet."""
    wanted = [*requirements(), "apprise", "prometheus-client"]  # the last stands for a package that a user has added
    inputs = (PYTHON, wanted, CONSTRAINTS.read_text())
    return cached("wheels", inputs, lambda root: download_wheels(root / "wheels", PYTHON, wanted))


def last_release():
    """/released: the sources of the last release, and the wheels that it pins."""
    from tests.released.releases import LAST_RELEASE  # scripts/release uses this module without meshcron

    def build(root):
        LAST_RELEASE.unpack_sources(root / "released")
        wanted = [*requirements(root / "released"), "apprise"]
        download_wheels(root / "wheels", PYTHON, wanted, root / "released" / PINS)

    return cached("last-release", LAST_RELEASE.commit, build)


def conda(prefix, *arguments):
    create = "micromamba create --quiet --yes --no-rc --override-channels --channel conda-forge --always-copy"
    subprocess.run([*create.split(), "--prefix", prefix, *arguments], check=True)


def python():
    """Python as an administrator adds it beside Debian's, with a link in /usr/local/bin. Needs `micromamba`."""

    def build(root):
        home = root / PYTHON_HOME
        conda(home, "--relocate-prefix", f"/{PYTHON_HOME}", "--no-pyc", f"python={PYTHON}")
        shutil.rmtree(home / "share/zoneinfo")
        (home / "share/zoneinfo").symlink_to("/usr/share/zoneinfo")
        (home / "ssl/cert.pem").unlink()
        (home / "ssl/cert.pem").symlink_to("/etc/ssl/certs/ca-certificates.crt")
        compile_all = ["-m", "compileall", "-q", "-j0", "-x", "site-packages", home / f"lib/python{PYTHON}"]
        subprocess.run([home / "bin/python3", *compile_all], check=True)
        (root / "usr/local/bin").mkdir()
        (root / f"usr/local/bin/python{PYTHON}").symlink_to(f"/{PYTHON_HOME}/bin/python{PYTHON}")

    return cached("python", (PYTHON, PYTHON_HOME), build)


def fresh_machine():
    """The layers of a machine without meshcron and its sources."""
    return [wheels(), python(), debian()]


def distribution_python():
    """A copy of `python` in /usr, where it is `python3`, as on a newer distribution. Its libraries have a directory of
    their own, because they would hide Debian's. They come first also for the spare, because Debian's are too old."""
    search_path = ["--force-rpath", "--set-rpath", f"/usr/lib/python{PYTHON}-libs"]

    def build(root):
        home, name = python() / PYTHON_HOME, f"python{PYTHON}"
        shutil.copytree(home / "lib" / name, root / "usr/lib" / name)
        (root / "usr/lib" / f"{name}-libs").mkdir()
        for library in home.glob("lib/lib*.so.*"):
            shutil.copy(library, root / "usr/lib" / f"{name}-libs", follow_symlinks=False)
        (root / "usr/bin").mkdir()
        shutil.copy(home / "bin" / name, root / "usr/bin")
        (root / "usr/bin/python3").symlink_to(name)
        conda(root / "tools", "patchelf")
        binaries = [root / "usr/bin" / name, *root.glob(f"usr/lib/{name}/lib-dynload/*.so")]
        subprocess.run([root / "tools/bin/patchelf", *search_path, *binaries], check=True)
        shutil.rmtree(root / "tools")

    return cached("distribution-python", (python().name, search_path), build)


def dependencies():
    """/opt/meshcron: a virtual environment with the dependencies of meshcron."""

    def build(root):
        script = """
            mount -t tmpfs tmpfs "$1/opt"
            mkdir "$1/opt/meshcron" "$1/opt/wheels"
            mount --bind "$2/opt/meshcron" "$1/opt/meshcron"
            mount --bind "$3/wheels" "$1/opt/wheels"
            mount --bind -o ro "$4/usr/local" "$1/usr/local"
            chroot "$1" env -i "/usr/local/bin/python$5" -m venv /opt/meshcron
            chroot "$1" env -i /opt/meshcron/bin/pip install --quiet --no-cache-dir --find-links /opt/wheels "${@:6}"
        """
        (root / "opt/meshcron").mkdir(parents=True)
        command = ["bash", "-ec", script, "-", debian(), root, wheels(), python(), PYTHON, *requirements()]
        subprocess.run(["unshare", "--mount", *command], check=True)

    return cached("dependencies", (python().name, requirements(), CONSTRAINTS.read_text()), build)


def sources(root):
    """Fill a layer with /src: this checkout with its uncommitted changes, without the tests."""
    listed = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", ":!tests"]
    for name in subprocess.check_output(listed, cwd=CHECKOUT, text=True).split("\0"):
        if name and (CHECKOUT / name).exists():
            (root / "src" / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(CHECKOUT / name, root / "src" / name, follow_symlinks=False)
    return root


def package(root, checkout=CHECKOUT):
    """Fill a layer with what `pip install CHECKOUT` adds to `dependencies`, in a fraction of the time."""
    shutil.copytree(checkout / "meshcron", root / SITE_PACKAGES / "meshcron")
    launcher = root / "opt/meshcron/bin/meshcron"
    launcher.parent.mkdir()
    launcher.write_text(LAUNCHER)
    launcher.chmod(0o755)
    return root


if __name__ == "__main__":
    dependencies()
    last_release()
