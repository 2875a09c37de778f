"""Where cron keeps its files, and how to replace one."""

from __future__ import annotations

import errno
import os
import sys
from pathlib import Path
lazy import pwd

from meshcron.files import replacing

CRONTAB_FILE = "/etc/crontab"
CRON_D = "/etc/cron.d"
SPOOLS = ("/var/spool/cron/crontabs", "/var/spool/cron/tabs", "/var/spool/cron")
"""The directories with the crontabs of users on Debian, SUSE and Fedora. Each file has the name of its user."""


def is_user(name: str) -> bool:
    """Whether this machine has an account with that name."""
    try:
        return sys.platform != "win32" and bool(pwd.getpwnam(name))
    except KeyError, ValueError:  # ValueError: a null character
        return False


def is_system_file(file: str) -> bool:
    """Whether a path is a place of system crontabs."""
    return file == CRONTAB_FILE or file.rpartition("/")[0] == CRON_D


def spool() -> Path:
    """This machine's directory with the crontabs of users. It may be missing."""
    return Path(next((directory for directory in SPOOLS if os.path.isdir(directory)), SPOOLS[0]))  # noqa: PTH112


def system_files() -> list[Path]:
    """The system crontabs, including those that cron ignores."""
    return [file for file in (Path(CRONTAB_FILE), *sorted(Path(CRON_D).glob("*"))) if file.is_file()]


def user_files() -> list[Path]:
    """The crontabs of all users. Only root can list them."""
    return [file for file in sorted(spool().glob("*")) if file.is_file() and is_user(file.name)]


def replace_crontab(file: Path, old: bytes, new: bytes) -> None:
    """Atomically replace a file that still has the content `old`. It keeps its owner, mode and SELinux label.

    Raises OSError, and the file is then unchanged.
    """
    path = file.resolve()
    temporary = path.with_name(f".{path.name}.meshcron")  # cron reads no file with a dot
    about = path.stat()

    def check_unchanged() -> None:
        if path.read_bytes() != old:
            raise OSError(errno.EAGAIN, "it was modified in the meantime")

    with replacing(path, temporary, durable=False, before=check_unchanged) as stream:
        stream.write(new)
        os.fchown(stream.fileno(), about.st_uid, about.st_gid)  # not by name, which the directory's owner can replace
        os.fchmod(stream.fileno(), about.st_mode & 0o777)
        _copy_attributes(path, stream.fileno())


def _copy_attributes(source: Path, target: int) -> None:
    """Copy the extended attributes, which hold the SELinux label and ACLs. Raises OSError.

    shutil.copystat would also copy the modification time, by which cron notices a change.
    """
    try:
        names = os.listxattr(source)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return
    for name in set(names) - {"security.ima", "security.evm"}:  # checksums of the old content
        value = os.getxattr(source, name)
        if name not in os.listxattr(target) or os.getxattr(target, name) != value:
            os.setxattr(target, name, value)
