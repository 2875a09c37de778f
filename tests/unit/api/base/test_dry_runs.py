"""A request for a dry run stores nothing, even if the route expects it in another place or spelling."""

from __future__ import annotations

import json
import re

import pytest

from meshcron.api.routes import ROUTES
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster

WRITES = [
    (method, re.sub(r"{\w+}", "a", path))
    for path, handler in ROUTES
    for method in handler.OPERATIONS
    if method != "GET" and not handler.TAKES_PINGS
]

BODIES: dict[str, dict[str, object]] = {
    "apply": {"jobs": [{"name": "a", "schedule": "@daily", "command": "true"}]},
    "import": {"crontab": "0 3 * * * root true\n"},
}


@pytest.mark.parametrize(
    ("target", "more", "status", "stored"),
    [
        ("apply", {"dry-run": True}, 400, 0),
        ("apply", {"dryRun": "true"}, 400, 0),
        ("apply", {"preview": "true"}, 400, 0),
        ("apply", {"simulate": True}, 400, 0),
        ("import", {"preview": "true"}, 400, 0),
        ("import?preview=1", {}, 400, 0),
        ("apply", {"preview": True, "dry_run": True}, 200, 0),
        ("apply", {"preview": "false", "confirm": True}, 200, 1),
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


def test_every_write_refuses_a_dry_run_that_it_would_ignore(admin):
    def refuses(method, path, body=None):
        response = admin(method, path, body)
        return response.status == 400 and response.error["field"] == "dry_run"

    assert [path for method, path in WRITES if not refuses(method, f"{path}?dry_run=true")] == [
        "/v1/import",
        "/v1/secrets",
    ]
    in_body = {path for method, path in WRITES if not refuses(method, path, {"dry_run": True})}
    assert in_body == {"/v1/apply", "/v1/changes/a/revert", "/v1/restore", "/v1/members/a/tags"}


@pytest.mark.parametrize(("value", "status", "stored"), [("true", 400, 0), ("false", 200, 1)])
def test_a_restore_refuses_a_dry_run_in_its_form(admin, cluster, value, status, stored):
    form = {"file": json.dumps(BODIES["apply"]["jobs"]), "dry_run": value}
    parts = [f'--b\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{text}\r\n' for name, text in form.items()]
    response = admin("POST", "/v1/restore", raw="".join([*parts, "--b--\r\n"]).encode())
    assert (response.status, len(cluster.views)) == (status, stored)
