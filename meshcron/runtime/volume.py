"""Detects that the volume of a data directory is not mounted.

The directory then looks new, and an agent would create an empty cluster below the mount point. So a service records the
mount point outside the volume. Until there is a record, /etc/fstab is used.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

from meshcron.config import DEFAULT_FILE
from meshcron.errors import Diagnostic
from meshcron.files import MEMORY_FILE_SYSTEMS, NODE_FILE, replace_whole
from meshcron.runtime.processes.host.network_mounts import mount_types, unescaped

FSTAB = Path("/etc/fstab")

RECORD_NAME = "volumes.json"
"""For each data directory on a volume of its own: its `mount_point`, and the `node_id` of its agent."""


def record_file() -> Path:
    """The file in which the services of this user record their volumes."""
    user = Path(os.path.expanduser("~/.config/meshcron"))  # noqa: PTH111 - never raises
    return (DEFAULT_FILE.parent if os.geteuid() == 0 else user) / RECORD_NAME


def record_volume(data_dir: Path, node_id: str) -> None:
    """Record where a data directory is mounted, unless the record is on the same volume. Raises OSError."""
    file, before, mounts = record_file(), _records(), mount_types()
    point, key = _mount_point(data_dir, mounts), str(data_dir.absolute())
    records = {name: record for name, record in before.items() if name != key}
    if point not in {"/", _mount_point(file, mounts)}:
        records[key] = {"mount_point": point, "node_id": node_id}
    if records != before:
        if not file.parent.is_dir():
            file.parent.mkdir(parents=True)
            file.parent.chmod(0o755)  # other users read the configuration in it
        replace_whole(file, json.dumps(records, indent=2).encode() + b"\n")


def missing_volume(data_dir: Path) -> Diagnostic:
    """Name the mount point that a data directory waits for, and the remedy, if there is one."""
    try:
        (data_dir / NODE_FILE).stat()  # this also triggers an automount
        has_identity = True
    except OSError as error:
        has_identity = isinstance(error, PermissionError)
    known = _records().get(str(data_dir.absolute()))
    if known and not _is_mounted(known["mount_point"]) and not _holds(data_dir, known["node_id"]):
        return _describe(data_dir, known["mount_point"], f"delete {record_file()}")
    listed = (
        [] if has_identity else [mount_point for mount_point in _fstab() if _real(data_dir).is_relative_to(mount_point)]
    )
    missing = next((mount_point for mount_point in listed if not _is_mounted(mount_point)), "")
    return _describe(data_dir, missing, f"remove it from {FSTAB}") if missing else Diagnostic()


def nofail_mounts() -> list[str]:
    """The mount points in fstab with the option `nofail`. systemd does not order their unmount after services."""
    return [point for point, options in _fstab().items() if "nofail" in options]


def is_on_volume(path: str) -> bool:
    """Whether a path is on a mount other than the root, and not in memory. Only such files outlast a container."""
    with suppress(OSError):
        mounts = mount_types()
        point = _mount_point(Path(path), mounts)
        return point != "/" and mounts[point] not in MEMORY_FILE_SYSTEMS
    return False


def _describe(data_dir: Path, point: str, give_up: str) -> Diagnostic:
    return Diagnostic(
        f"the data directory {data_dir} is on the volume {point}, which is not mounted",
        f"mount it, and the service continues by itself. If it is permanently gone, "
        f"{give_up} to start without its data",
    )


def _records() -> dict[str, dict[str, str]]:
    """A missing or damaged file counts as empty."""
    with suppress(OSError, ValueError, AttributeError, KeyError, TypeError):
        found = json.loads(record_file().read_bytes()).items()
        return {name: {key: str(record[key]) for key in ("mount_point", "node_id")} for name, record in found}
    return {}


def _holds(data_dir: Path, node_id: str) -> bool:
    """Whether the agent's data is there, because it was moved. An agent of another identity was started by mistake."""
    with suppress(OSError, ValueError, KeyError, TypeError):
        return bool(json.loads((data_dir / NODE_FILE).read_bytes())["identity"]["node_id"] == node_id)
    return False


def _fstab() -> dict[str, list[str]]:
    """The options of each mount point in fstab(5), except the root."""
    with suppress(OSError):
        lines = (line.split() for line in os.fsdecode(FSTAB.read_bytes()).split("\n"))
        listed = {
            unescaped(fields[1]): "".join(fields[3:4])
            for fields in lines
            if len(fields) > 1 and not fields[0].startswith("#")
        }
        return {str(_real(at)): text.split(",") for at, text in listed.items() if at.startswith("/") and at != "/"}
    return {}


def _is_mounted(point: str) -> bool:
    """An automount that has failed leaves only its placeholder. Without /proc, every volume counts as mounted."""
    with suppress(OSError):
        return mount_types().get(point, "autofs") != "autofs"
    return True


def _mount_point(path: Path, mounts: dict[str, str]) -> str:
    real = _real(path)
    return next((str(directory) for directory in (real, *real.parents) if str(directory) in mounts), "/")


def _real(path: Path | str) -> Path:
    return Path(os.path.realpath(path))  # unlike `resolve`, it accepts a loop of links
