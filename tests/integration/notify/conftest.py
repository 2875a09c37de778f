"""Keeps the tests of notifications independent of this machine's settings."""

from __future__ import annotations

import os

import pytest


@pytest.fixture(autouse=True)
def no_proxy_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
