"""A child job with two parents, in the fake cluster."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.commands import JobView
from tests.unit.api.api_fake import FakeCluster

WARNING = '"upload" waits for all of its parents, so it does not run while "photos" is disabled'


def add_family(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def job_view(name: str) -> JobView | None:
        view = cluster.views.get(name)
        children = tuple(child for child, one in cluster.views.items() if name in one.job.parent_jobs)
        return replace(view, dependents=children) if view else None

    monkeypatch.setattr(cluster, "job_view", job_view)
    cluster.add_job("db")
    cluster.add_job("photos")
    upload = cluster.add_job("upload", schedule="@manually", parent_jobs=("db", "photos"))
    cluster.views["upload"] = replace(upload, next_wall_us=None)
