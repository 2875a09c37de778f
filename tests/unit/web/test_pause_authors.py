"""The author of a pause who has used the local token, and reported no Unix user."""

from __future__ import annotations

import pytest

from meshcron.domain.model import Status
from tests.unit.web.reading import page, words


@pytest.mark.parametrize(
    ("stored", "shown"),
    [
        ("paused by somebody on nas", "paused by a local user on nas"),
        ("paused until 2030-01-31 14:00 UTC by somebody", "paused until 2030-01-31 14:00 UTC by a local user"),
        ("meshcron.host=pi is paused by somebody on nas", "pi is paused by a local user on nas"),
        ("paused by somebody-else", "paused by somebody-else"),
    ],
)
def test_a_skipped_run_names_a_local_user_while_the_api_keeps_the_stored_reason(admin, cluster, stored, shown):
    cluster.add_job("a")
    run = cluster.add_execution("a", Status.SKIPPED, reason=stored, output_tail="")
    for path in ("/ui/jobs/a", "/ui/history?all=1", f"/ui/runs/{run.run_id}"):
        assert shown.lower() in words(page(admin, path)).lower(), path
    assert [execution["reason"] for execution in admin.get("/v1/jobs/a/executions").json] == [stored]
