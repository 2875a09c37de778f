"""systemd integration: the start notification (sd_notify(3)) and journal log priorities (sd-daemon(3))."""

from __future__ import annotations

import os
import socket

EXIT_CONFIGURATION = 78
"""EX_CONFIG of sysexits.h. The unit does not restart an agent that exits with it."""

HOW_TO_START = '"systemctl start meshcron" (without the service: "meshcron up")'
"""The commands that start an agent, for use in messages. An agent started by "meshcron up" exits with its terminal."""

PRIORITIES = {"critical": 2, "error": 3, "warning": 4, "info": 6, "debug": 7}
"""The syslog priority of each log level."""

NOTIFY_SECONDS = 1.0
"""Timeout for sending a notification when systemd's queue is full."""


def waits_for_start() -> bool:
    """Whether this process runs in a unit with `Type=notify`."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


def how_to_add(key: str, value: str) -> str:
    """The commands that add a value to a list in the configuration of this agent, for use in its messages."""
    if not waits_for_start():
        return f"meshcron up --{key.replace('_', '-')} {value}"
    return f'"meshcron config set {key} {value}" (append its current values), then "systemctl restart meshcron"'


def notify_started() -> None:
    """Send READY=1 to systemd if the unit has `Type=notify`. Raises OSError."""
    if not waits_for_start():
        return
    address = os.environ["NOTIFY_SOCKET"]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.settimeout(NOTIFY_SECONDS)
        sender.sendto(b"READY=1", "\0" + address[1:] if address.startswith("@") else address)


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
