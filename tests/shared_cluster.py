"""A cluster that several tests share. It is rebuilt after any failure, so that one failure does not cause more."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack

import pytest


class SharedCluster[Cluster](ExitStack):
    """Builds its cluster on first use, and closes it when the `with` block ends."""

    def __init__(self, session: pytest.Session, build: Callable[[], AbstractContextManager[Cluster]]) -> None:
        super().__init__()
        self._session = session
        self._build = build
        self._cluster: Cluster | None = None
        self._failures = 0

    def get(self) -> Cluster:
        if self._cluster is None or self._failures != self._session.testsfailed:
            self._cluster = None
            self.close()
            self._cluster, self._failures = self.enter_context(self._build()), self._session.testsfailed
        return self._cluster
