"""Builds the checker. Only the tests that use it need Go."""

from __future__ import annotations

import pytest

from tests.histories.linearizability import Checker


@pytest.fixture(scope="session")
def checker(tmp_path_factory: pytest.TempPathFactory) -> Checker:
    return Checker(tmp_path_factory.mktemp("checker"))
