"""Keeps the `ledger` setting that a data directory last used, to tell a mistyped prefix from an emptied etcd."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from meshcron.errors import InvalidRequest
from meshcron.runtime.credentials import write_private
from meshcron.text import etcd_url
from meshcron.text.etcd_url import EtcdUrl

ETCD_FILE = "etcd-url"


def noted(data_dir: Path) -> EtcdUrl | None:
    """Read the saved setting. Returns None if the file is missing or corrupt. Raises OSError."""
    try:
        return etcd_url.ledger(ETCD_FILE, (data_dir / ETCD_FILE).read_text(encoding="utf-8").strip())
    except FileNotFoundError, InvalidRequest, UnicodeDecodeError:
        return None


def note(data_dir: Path, url: EtcdUrl) -> None:
    """Save the setting."""
    with suppress(OSError):  # a full disk is reported elsewhere
        write_private(data_dir / ETCD_FILE, f"{url}\n")
