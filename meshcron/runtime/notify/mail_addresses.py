"""Completes sender and recipient addresses. Many mail servers reject an address without a fully qualified domain."""

from __future__ import annotations

import re
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from meshcron.text.receivers import Recipient

MAILNAME = Path("/etc/mailname")
"""The file in which Debian stores a machine's mail domain."""

_QUALIFIED = re.compile(r"([a-z0-9-]+\.)+(?!(local|localdomain|arpa)$)[a-z][a-z0-9-]*", re.IGNORECASE)


def machine_domain() -> str:
    """Return this machine's fully qualified mail domain, or "" if it has none. May block on DNS."""
    with suppress(OSError, ValueError):
        if _QUALIFIED.fullmatch(name := MAILNAME.read_text(encoding="ascii").strip()):
            return name
    name = socket.getfqdn()
    return name if _QUALIFIED.fullmatch(name) else ""


def default_sender(user: str, recipients: Sequence[str], agent: str) -> str:
    """Choose the From address for a receiver that configures none. `user` is the SMTP login. May block on DNS."""
    parts = [one.rpartition("@") for one in recipients]
    qualified = [(name, domain) for name, _, domain in parts if name and _QUALIFIED.fullmatch(domain)]
    for name, domain in qualified:
        if name == user:
            return f"{name}@{domain}"
    return f"meshcron@{machine_domain() or (qualified[0][1] if qualified else agent)}"


def with_domain(recipient: Recipient, *, is_local_server: bool) -> Recipient:
    """Add a domain to a recipient that is a bare user name, such as `root`, as SMTP requires. May block on DNS."""
    if "@" in recipient.address:
        return recipient
    domain = "" if is_local_server else machine_domain()
    return Recipient(recipient.name, f"{recipient.address}@{domain or 'localhost'}")
