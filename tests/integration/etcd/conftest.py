"""Fixtures for the tests of the etcd client. One etcd serves all tests of a file; each test has its own prefix."""

from __future__ import annotations

import secrets
from collections.abc import Iterator

import pytest

from tests.etcd import PREFIX, Etcd
from tests.integration.etcd.prefix import Prefix


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Etcd]:
    with Etcd(tmp_path_factory.mktemp("etcd")) as running:
        yield running


@pytest.fixture
def prefix(etcd: Etcd) -> Iterator[Prefix]:
    with Prefix(etcd, f"{PREFIX}/{secrets.token_hex(4)}") as empty:
        yield empty
