"""Keeps the tests of notifications independent of this machine's settings."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from meshcron.runtime.notify import mail


@pytest.fixture(autouse=True)
def no_proxy_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


@pytest.fixture(autouse=True)
def unqualified_host(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The machine is `one`, and has no domain."""
    monkeypatch.setattr(socket, "getfqdn", lambda name="": name or "one")
    monkeypatch.setattr(mail, "MAILNAME", tmp_path / "mailname")
