"""systemd integration: the start notification (sd_notify(3)), journal log priorities (sd-daemon(3)), and the commands
that messages recommend with and without systemd."""

from __future__ import annotations

import os
import shlex
import socket
import sys
from pathlib import Path

EXIT_CONFIGURATION = 78
"""EX_CONFIG of sysexits.h. The unit does not restart an agent that exits with it."""

BOOTED = Path("/run/systemd/system")
"""Exists if systemd runs this machine (sd_booted(3))."""

BOOT_FILE = Path("/etc/meshcron/service")
"""Exists if the service is installed without systemd, and names its program."""

BOOT_LOG = Path("/var/log/meshcron.log")
"""The log of that service."""

IMAGE_FILE = Path(sys.prefix, "container-image")
"""Exists in the image of conf/Dockerfile."""

PRIORITIES = {"critical": 2, "error": 3, "warning": 4, "info": 6, "debug": 7}
"""The syslog priority of each log level."""

NOTIFY_SECONDS = 1.0
"""Timeout for sending a notification when systemd's queue is full."""


def is_replaced() -> bool:
    """Whether the service is installed without systemd (cli/machine/boot)."""
    return os.path.exists(BOOT_FILE) and not os.path.isdir(BOOTED)  # noqa: PTH110, PTH112 - never raise


def in_image() -> bool:
    """Whether this is the container image. It has no service: the engine on the host starts and stops the agent."""
    return os.path.exists(IMAGE_FILE)  # noqa: PTH110 - never raises


def command(verb: str) -> str:
    """The command to "start", "stop" or "restart" the service, for use in messages."""
    if in_image():
        return f"docker {verb} meshcron"
    return f"meshcron service {verb}" if is_replaced() else f"systemctl {verb} meshcron"


def see_log() -> str:
    """Where the service logs, for use in messages."""
    if in_image():
        return '"docker logs meshcron" shows the log'
    return f"{BOOT_LOG} has the log" if is_replaced() else '"journalctl -u meshcron" shows the log'


HOW_TO_START = f'"{command("start")}" ' + ("on the host" if in_image() else '(without the service: "meshcron up")')
"""The commands that start an agent, for use in messages. An agent started by "meshcron up" exits with its terminal."""


def waits_for_start() -> bool:
    """Whether this process runs in a unit with `Type=notify`."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


def restarts_agent() -> bool:
    """Whether systemd or the supervisor has started this agent, and so starts another if it exits with an error."""
    if waits_for_start():
        return True
    try:
        return os.path.samestat(os.fstat(2), BOOT_LOG.stat())
    except OSError:
        return False


def is_service() -> bool:
    """Whether this agent was started as a service. A unit without `Type=notify` shows that only by its journal."""
    return waits_for_start() or is_replaced() or is_journal(2)


def how_to_add(key: str, value: str) -> str:
    """The commands that add a value to a list in the configuration of this agent, for use in its messages."""
    if not (waits_for_start() or is_replaced() or in_image()):
        return f"meshcron up --{key.replace('_', '-')} {value}"
    restart = "" if key == "run_as" else f', then "{command("restart")}"'  # `config set` reloads that key
    return f'"meshcron config set {key} {value}" (append its current values){restart}'


def how_to_adopt(marker: Path) -> str:
    """The commands that start the agent on a copied or moved data directory, for use in messages."""
    touch = "docker compose run --rm --entrypoint touch meshcron" if in_image() else "touch"
    manual = "" if in_image() else " (without the service: `meshcron up --adopt-data-dir`)"
    return f"run `{touch} {shlex.quote(str(marker.absolute()))}`, then `{command('restart')}`{manual}"


def notify_started() -> None:
    """Send READY=1 to systemd if the unit has `Type=notify`. Raises OSError."""
    _notify("READY=1")


def notify_status(text: str) -> None:
    """Set the line "Status" of `systemctl status`, if the unit has `Type=notify`; "" removes it. Raises OSError."""
    _notify(f"STATUS={' '.join(text.split())}")


def _notify(state: str) -> None:
    if not waits_for_start():
        return
    address = os.environ["NOTIFY_SOCKET"]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.settimeout(NOTIFY_SECONDS)
        sender.sendto(state.encode(errors="replace"), "\0" + address[1:] if address.startswith("@") else address)


def is_journal(fd: int) -> bool:
    """Whether a file descriptor is connected to the journal.

    Checking only that JOURNAL_STREAM is set is not enough, because it may be inherited (systemd.exec(5)).
    """
    try:
        stream = os.fstat(fd)
    except OSError:
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{stream.st_dev}:{stream.st_ino}"


def with_priority(level: str, text: str) -> str:
    """Prefix each line with the priority of a log level. The journal removes the prefix."""
    return "\n".join(f"<{PRIORITIES[level]}>{line}" for line in text.split("\n"))
