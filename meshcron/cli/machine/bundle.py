"""Installs the bundle of scripts/bundle. Each copy has its own directory, and one link names the current copy."""

from __future__ import annotations

import ctypes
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
from meshcron.files import rename_durably
from meshcron.version import version

HOME = Path("/usr/local/meshcron")
CURRENT = "current"
LAUNCHER = "meshcron"
PYTHON = "python/bin/python3"
SUMS = "SHA256SUMS"
"""Lists every file of a bundle, in the format of sha256sum(1)."""


def running() -> Path | None:
    """The directory of the bundle that this process runs from; None = another kind of installation."""
    directory = Path(sys.prefix).parent
    return directory if Path(sys.executable) == directory / PYTHON and (directory / LAUNCHER).is_file() else None


def install(source: Path) -> list[str]:
    """Make a copy of a bundle the current one, and return the command that starts it. A failure changes nothing."""
    if layout.from_package():
        raise Failure("meshcron is already installed from a package. Upgrade that package, or remove it first", USAGE)
    with layout.changing_files():
        layout.make_directory(HOME)
        if owner := layout.foreign_owner([str(HOME.resolve())]):
            message = f"the service would run {HOME.resolve()} as root, but {owner} owns it or a directory above it"
            raise Failure(f'{message}. Correct that with "chown root"', USAGE)
        with (HOME / "lock").open("w") as lock:
            os.fchmod(lock.fileno(), 0o600)
            fcntl.flock(lock, fcntl.LOCK_EX)
            if source != (HOME / CURRENT).resolve():
                _remove_unused()
                _add(source)
    return [str(HOME / CURRENT / LAUNCHER)]


def remove() -> None:
    """Delete all copies. HOME may be a link to another disk, or a mount point."""
    for path in (*_copies(), HOME / CURRENT, HOME / "lock"):
        layout.remove(path)
    if layout.LINK.is_symlink() and layout.LINK.readlink().is_relative_to(HOME):
        layout.LINK.unlink()
    with suppress(OSError):
        HOME.rmdir()


def _copies() -> list[Path]:
    return list(HOME.resolve().glob("bundle-*"))


def _remove_unused() -> None:
    """Delete earlier and incomplete copies, unless an agent or a job still runs their Python."""
    used = {(HOME / CURRENT).resolve() / PYTHON}
    for program in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            used.add((program / "exe").readlink())
    for copy in _copies():
        if copy / PYTHON not in used:
            layout.remove(copy)


def _add(source: Path) -> None:
    copy = Path(tempfile.mkdtemp(prefix=f"bundle-{version()}-", dir=HOME))
    link = copy / CURRENT
    try:
        _copy(source, copy)
        _check(copy)
        copy.chmod(0o755)
        link.symlink_to(copy.name)
        _sync(copy)
    except BaseException:
        layout.remove(copy)
        raise
    rename_durably(link, HOME / CURRENT)


def _sync(directory: Path) -> None:
    """Flush one file system. An fsync of each file is slow, and sync(2) would wait for a dead network mount."""
    with (directory / SUMS).open("rb") as file:
        if ctypes.CDLL(None, use_errno=True).syncfs(file.fileno()):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(HOME))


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
            raise OSError(error.errno, error.strerror, str(HOME)) from None
        file.chmod(0o755 if name in {LAUNCHER, PYTHON} else 0o644)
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
        message = f"programs in {HOME} cannot be executed"
        raise Failure(f"{message}. Make it a link to a disk that is mounted without noexec", JOB_FAILED) from None
    if done.returncode:
        why = done.stderr.strip().rpartition("\n")[2] or f"exit code {done.returncode}"
        message = f"this bundle does not run on this machine: {why}"
        raise Failure(f"{message}. It needs glibc 2.26 or newer", JOB_FAILED)
