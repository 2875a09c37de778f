"""Detects a new boot of the machine, so that `@reboot` jobs run once per boot, however often the agent starts."""

from __future__ import annotations

from pathlib import Path

import msgspec
import structlog
from msgspec import Struct

from meshcron.files import replace_whole
from meshcron.runtime.processes.host.table import process_stat

BOOT_FILE = "boot.json"
"""The file in the data directory that records the agent's first start in the current boot."""

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
"""The kernel generates this id at each boot."""

log = structlog.get_logger("meshcron")


class FirstStart(Struct, frozen=True):
    """The content of BOOT_FILE: which of the agent's numbered starts was the first since the machine booted."""

    boot: str
    node_id: str
    start: int


def kernel_boot_id() -> str:
    """Return the kernel's identifier of the current boot, or "" if it provides none."""
    try:
        return BOOT_ID.read_text(encoding="ascii").strip()
    except OSError:
        return ""


def this_boot() -> str:
    """Return an identifier of the current boot, or "" if the kernel provides none.

    A container shares its host's boot ID, so the start time of process 1 is included.
    """
    boot_id = kernel_boot_id()
    if not boot_id:
        return ""
    first = process_stat(1)
    return f"{boot_id} {first.start if first else 0}"


def first_start(data_dir: Path, node_id: str, start: int, boot: str) -> int:
    """Return which of the agent's numbered starts was the first since the machine booted.

    `start` is the number of the current start, and `boot` identifies the current boot. The result is saved durably. If
    it cannot be saved, each start counts as the first.
    """
    file = data_dir / BOOT_FILE
    try:
        kept = msgspec.json.decode(file.read_bytes(), type=FirstStart)
    except OSError, msgspec.MsgspecError, UnicodeDecodeError:
        kept = None
    if kept and boot and (kept.boot, kept.node_id) == (boot, node_id) and kept.start <= start:
        return kept.start
    try:
        replace_whole(file, msgspec.json.encode(FirstStart(boot, node_id, start)) + b"\n")
    except OSError as error:
        log.warning("@reboot jobs may run again when this agent restarts", why=f"{file}: {error.strerror}")
    return start
