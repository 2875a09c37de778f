"""The page behind a reverse proxy that signs people in."""

from __future__ import annotations

import re

from meshcron.api.access.settings import ProxySettings
from tests.unit.api.api_client import Respond
from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Visit

PROXY = ProxySettings(("127.0.0.1/32",), "Remote-User", "Remote-Groups", {"ops": "operator"})
ANNA = {"Remote-User": "anna", "Remote-Groups": "ops", "X-Forwarded-Proto": "https", "Accept": "text/html"}


def test_signed_in_by_the_proxy(visit: Visit, cluster: FakeCluster) -> None:
    """Anna sees the page without a token, and its buttons work, though the proxy ends TLS."""
    cluster.add_job("a")
    client = visit(proxy=PROXY)._client
    html = client("GET", "/ui/jobs/a", headers=ANNA).body.decode()
    assert "Run now" in html
    assert "Edit" not in html
    key = re.search(r'name="form_key" value="(\w+)"', html)
    assert key
    form = {"Content-Type": "application/x-www-form-urlencoded"}

    def run(origin: str, **headers: str) -> Respond:
        sent = ANNA | form | ({"Origin": origin} if origin else {}) | headers
        return client("POST", "/ui/jobs/a", headers=sent, raw=f"form_key={key[1]}&do=run".encode())

    own = f"https://127.0.0.1:{client.port}"
    assert run(own).status == 303
    assert cluster.commands[0][0].actor == "anna@127.0.0.1"
    # The proxy signs in whatever her browser sends, also for a page of somebody else's.
    assert run("https://evil.example").status == 403
    assert run("").status == 403
    assert run(own, **{"Remote-User": "ben"}).status == 403
    assert len(cluster.commands) == 1


def test_without_the_proxy(visit: Visit) -> None:
    """The same headers from another address lead to the login."""
    client = visit(proxy=ProxySettings(("10.0.0.5/32",), "Remote-User", "Remote-Groups", {"ops": "operator"}))._client
    answer = client("GET", "/ui/", headers=ANNA)
    assert (answer.status, answer.headers["Location"]) == (302, "/ui/login?next=%2Fui%2F")
