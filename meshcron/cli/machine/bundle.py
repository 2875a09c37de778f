"""Installs the bundle of scripts/bundle. Each copy has its own directory, and one link names the current copy."""

from __future__ import annotations

import fcntl
import hashlib
import os
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from meshcron.cli.base.failures import JOB_FAILED, USAGE, Failure
from meshcron.cli.machine import layout
from meshcron.files import rename_durably, sync_file_system
from meshcron.version import version

HOME = Path("/usr/local/meshcron")
HOME_LINK = layout.CONFIGURATION / "bundle"
"""Points to the directory that was chosen instead of HOME, for the next upgrade."""

CHOOSE = 'Choose another place with "install --prefix DIR"'
CURRENT = "current"
LAUNCHER = "meshcron"
PYTHON = "python/bin/python3"
SCRIPTS = "share/meshcron/scripts"
SUMS = "SHA256SUMS"
"""Lists every file of a bundle, in the format of sha256sum(1)."""


def running() -> Path | None:
    """The directory of the bundle that this process runs from; None = another kind of installation."""
    directory = Path(sys.prefix).parent
    return directory if Path(sys.executable) == directory / PYTHON and (directory / LAUNCHER).is_file() else None


def find_home(source: Path, prefix: Path | None = None) -> Path:
    """The directory for the copies: in `prefix`, or where they are now. `source` is the bundle that runs."""
    if prefix:
        home = prefix / HOME.name
    elif source in _copies(source.parent) and (source.parent / CURRENT).is_symlink():
        home = source.parent  # an update of a NAS may have erased HOME_LINK
    else:
        home = HOME_LINK.readlink() if HOME_LINK.is_symlink() else HOME
    return HOME if home.resolve() == HOME.resolve() and not prefix else home


def install(source: Path, home: Path) -> list[str]:
    """Make a copy of a bundle the current one, and return the command that starts it. A failure changes nothing."""
    if layout.from_package():
        raise Failure("meshcron is already installed from a package. Upgrade that package, or remove it first", USAGE)
    with layout.changing_files(CHOOSE):
        if home == HOME:
            layout.make_directory(home)
            _refuse_foreign_owner(home)
        elif not home.parent.is_dir():
            raise Failure(
                f"meshcron is installed in {home}, which is missing. Mount its volume, or use --prefix", USAGE
            )
        layout.make_directory(home)
        with (home / "lock").open("w") as lock:
            os.fchmod(lock.fileno(), 0o600)
            fcntl.flock(lock, fcntl.LOCK_EX)
            if source != (home / CURRENT).resolve():
                _remove_unused(home)
                _add(source, home)
    with layout.changing_files():
        layout.remove(HOME_LINK)
        if home != HOME:
            layout.make_directory(HOME_LINK.parent)
            HOME_LINK.symlink_to(home)
    return [str(home / CURRENT / LAUNCHER)]


def _refuse_foreign_owner(home: Path) -> None:
    """A directory that the user has chosen gets only a warning, because a NAS may have no other."""
    if owner := layout.foreign_owner([str(home.resolve())]):
        message = f"the service would run {home.resolve()} as root, but {owner} owns it or a directory above it"
        raise Failure(f'{message}. Correct that with "chown root", or use --prefix', USAGE)


def remove(home: Path) -> None:
    """Delete all copies. `home` may be a link to another disk, or a mount point."""
    for path in (*_copies(home), home / CURRENT, home / "lock"):
        layout.remove(path)
    with suppress(OSError):
        home.rmdir()


def _copies(home: Path) -> list[Path]:
    return list(home.resolve().glob("bundle-[0-9]*"))


def _remove_unused(home: Path) -> None:
    """Delete earlier and incomplete copies, unless an agent or a job still runs their Python."""
    used = {(home / CURRENT).resolve() / PYTHON}
    for program in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            used.add((program / "exe").readlink())
    for copy in _copies(home):
        if copy / PYTHON not in used:
            layout.remove(copy)


def _add(source: Path, home: Path) -> None:
    copy = Path(tempfile.mkdtemp(prefix=f"bundle-{version()}-", dir=home))
    link = copy / CURRENT
    try:
        _copy(source, copy)
        _check(copy)
        copy.chmod(0o755)
        link.symlink_to(copy.name)
        sync_file_system(home)
    except BaseException:
        layout.remove(copy)
        raise
    rename_durably(link, home / CURRENT)


def _copy(source: Path, copy: Path) -> None:
    sums = _read(source / SUMS).decode()
    for digest, _, name in (line.partition("  ") for line in sums.splitlines()):
        content, file = _read(source / name), copy / name
        if hashlib.sha256(content).hexdigest() != digest:
            raise _damaged(source / name, "has changed")
        layout.make_directory(file.parent)
        try:
            file.write_bytes(content)
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(copy.parent)) from None
        file.chmod(0o755 if name in {LAUNCHER, PYTHON} or file.parent == copy / SCRIPTS else 0o644)
    layout.write(copy / SUMS, sums)


def _read(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except OSError as error:
        raise _damaged(file, f"cannot be read ({error.strerror})") from None


def _damaged(file: Path, why: str) -> Failure:
    return Failure(f"the bundle is damaged: {file} {why}. Unpack the archive again", JOB_FAILED)


def _check(copy: Path) -> None:
    """Load the agent's libraries, which fails with a glibc that is too old."""
    command = [str(copy / PYTHON), "-I", "-c", "import meshcron.daemon.main"]
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False)
    except PermissionError:
        message = f"programs in {copy.parent} cannot be executed"
        raise Failure(f"{message}. {CHOOSE}, on a disk without noexec", JOB_FAILED) from None
    if done.returncode:
        why = done.stderr.strip().rpartition("\n")[2] or f"exit code {done.returncode}"
        message = f"this bundle does not run on this machine: {why}"
        raise Failure(f"{message}. It needs glibc 2.26 or newer", JOB_FAILED)
