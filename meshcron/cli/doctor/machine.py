"""The checks of this machine that need no agent: its configuration, its service, its key file and its disk."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator
from pathlib import Path

from meshcron import config_loader, systemd
from meshcron.cli.base.failures import Failure, from_error, one_line
from meshcron.cli.base.local import AgentRecord
from meshcron.cli.base.screen import listed
from meshcron.cli.doctor.findings import Finding
from meshcron.cli.machine import service
from meshcron.config import Config
from meshcron.daemon.etcd_wiring import find_cluster_key
from meshcron.errors import MeshcronError, StartRefused
from meshcron.files import EXPOSED, LOCAL_FILE, exposure_remedy
from meshcron.net.keys import VARIABLE, ClusterKey, find_key
from meshcron.runtime.absent_addresses import absent_addresses
from meshcron.runtime.certificates import why_unusable
from meshcron.runtime.doctor.survey import disk_warning, port_conflicts
from meshcron.runtime.volume import missing_volume, nofail_mounts

DISK_REMEDY = 'delete files on that disk, or lower output_total_max; "du -xh --max-depth=2 /" shows what uses the space'

BOOT_PARTITIONS = frozenset({"/boot", "/boot/efi", "/boot/firmware", "/efi"})
"""They often have `nofail`, but hold no data of jobs."""


def read_configuration(data_dir: Path | None, *, is_service: bool) -> tuple[Config | None, Finding]:
    """The configuration that the next start would get; None if it is wrong."""
    flags = {"data_dir": str(data_dir)} if data_dir else {}
    try:
        files = () if is_service else config_loader.config_files(flags, os.environ)
        settings = service.settings() if is_service else config_loader.load(flags, os.environ, files)
    except (MeshcronError, Failure) as error:
        why = str(error if isinstance(error, Failure) else from_error(error))
        if isinstance(error.__cause__, PermissionError):
            return None, Finding("configuration", "not_checked", why, "run this command as root")
        remedy = "correct the configuration, then restart the agent"
        return None, Finding("configuration", "problem", f"the agent cannot start: {why}", remedy)
    if settings.tls_cert and (flaw := why_unusable(settings.tls_cert, settings.tls_key)):
        return settings, Finding("configuration", "problem", f"the next start will fail: {flaw.cause}", flaw.remedy)
    return settings, Finding("configuration", "ok", "the configuration is valid")


def check_stopped_agent(settings: Config | None, data_dir: Path, *, is_service: bool) -> Iterator[Finding]:
    """Why no agent runs. `is_service`: the data directory belongs to the service."""
    if is_service and service.running():
        what = "waits for its disk" if missing_volume(data_dir) else "is starting, and does not respond yet"
        yield Finding("agent", "problem", f"the agent {what}", systemd.see_log())
        return
    manual = f"meshcron up --data-dir {shlex.quote(str(data_dir))}"
    start = systemd.command("restart") if is_service or systemd.in_image() else manual
    for warning in absent_addresses(settings).values() if settings else ():
        yield Finding("configuration", "warning", f"the agent will be {warning.message}", warning.remedy)
    conflicts = list(port_conflicts(settings)) if settings else []
    for conflict in conflicts:
        remedy = f"free the port or change {conflict.key} in the configuration, then: {start}"
        yield Finding("agent", "problem", f"the agent is not running, and cannot start: {conflict.why}", remedy)
    if conflicts:
        return
    if not is_service:
        yield Finding("agent", "problem", f"the agent is not running (data directory {data_dir})", start)
    elif service.failed():
        message = f"the agent is not running: the service failed. Last log line: {service.last_log_line() or 'none'}"
        yield Finding("agent", "problem", one_line(message), f"fix the cause ({systemd.see_log()}), then: {start}")
    else:
        yield Finding("agent", "problem", "the agent is not running: the service is stopped", systemd.command("start"))


def read_key(settings: Config | None, record: AgentRecord) -> tuple[ClusterKey | None, Finding | None]:
    """This machine's cluster key, and what is wrong with it."""
    named = Path(record.key_from) if record.runs and record.key_from not in {"", VARIABLE} else None
    try:
        found = find_key(named or (settings.key_file if settings else None), record.directory, os.environ)
        if settings and settings.ledger and not record.runs:
            found = find_cluster_key(settings, os.environ)
        has_started = (record.directory / LOCAL_FILE).exists()
    except (StartRefused, OSError) as error:
        if isinstance(error, OSError) or isinstance(error.__context__, PermissionError):
            return None, Finding("key", "not_checked", "the key file is not readable", "run this command as root")
        return None, Finding("key", "problem", error.cause, error.remedy)
    if found is None and (has_started or (settings and settings.join)):
        remedy = 'copy "meshcron key show --secret" from another machine into /etc/meshcron/cluster.key (mode 0600)'
        return None, Finding("key", "problem", "the cluster key is missing", remedy)
    if found is None:
        return None, Finding("key", "not_checked", "there is no cluster key yet; the first start creates one")
    if record.runs and record.fingerprint not in {"", found.key.fingerprint}:
        message = f"{found.source} has the key {found.key.fingerprint}, but the agent runs with {record.fingerprint}"
        return None, Finding(
            "key", "problem", message, "restart the agent if the file is correct; otherwise fix the file"
        )
    return found.key, None


def check_permissions(data_dir: Path) -> Iterator[Finding]:
    """Warn if the disk of the data directory does not keep the keys private."""
    if remedy := exposure_remedy(data_dir):
        yield Finding("key", "warning", EXPOSED, remedy)


def check_disk(data_dir: Path) -> Finding:
    """Report a problem if the disk of the data directory is not mounted, read-only or almost full."""
    if warning := missing_volume(data_dir) or disk_warning(data_dir):
        return Finding("disk", "problem", warning.message, warning.remedy or DISK_REMEDY)
    return Finding("disk", "ok", f"the disk of {data_dir} has free space")


def check_shutdown_order() -> Iterator[Finding]:
    """Offer a drop-in for the disks that a shutdown may unmount under a job. It is no warning: no job may use them."""
    points = [point for point in nofail_mounts() if point not in BOOT_PARTITIONS] if service.has_systemd() else []
    try:
        units = {point: unit for point in points if (unit := service.early_unmount(point))}
    except Failure as failure:
        yield Finding("disk", "not_checked", one_line(f"cannot check the disks with nofail: {failure}"))
        return
    if units:
        message = f"a shutdown may unmount {listed(units)} (nofail) before jobs have ended"
        lines = f'"[Unit]" and "After={" ".join(units.values())}"'
        yield Finding("disk", "ok", message, f'to prevent that, add the lines {lines} with "systemctl edit meshcron"')
