"""A request for a dry run stores nothing, even if the route expects it in another place or spelling."""

from __future__ import annotations

import pytest

from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster

BODIES: dict[str, dict[str, object]] = {
    "apply": {"jobs": [{"name": "a", "schedule": "@daily", "command": "true"}]},
    "import": {"crontab": "0 3 * * * root true\n"},
}


@pytest.mark.parametrize(
    ("target", "more", "status", "stored"),
    [
        ("apply", {"dry-run": True}, 400, 0),
        ("apply", {"dryRun": "true"}, 400, 0),
        ("apply?dry_run", {}, 400, 0),
        ("import", {"dry_run": True}, 400, 0),
        ("import?dry-run=true", {}, 400, 0),
        ("apply?dry_run=true", {"dry_run": True}, 200, 0),
        ("import?dry_run=true", {"dry_run": True}, 200, 0),
        ("apply?dry_run=false", {"dry_run": False, "comment": "ignored"}, 200, 1),
        ("import?dry_run=false", {"dry_run": False, "comment": "ignored"}, 200, 1),
    ],
)
def test_only_a_dry_run_that_would_be_ignored_is_refused(
    admin: Client, cluster: FakeCluster, target: str, more: dict[str, object], status: int, stored: int
) -> None:
    response = admin("POST", f"/v1/{target}", BODIES[target.partition("?")[0]] | more)
    assert (response.status, len(cluster.views)) == (status, stored)
