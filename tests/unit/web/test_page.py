"""Behaviour that all pages share: static files, security headers, errors, authentication and live refresh."""

from __future__ import annotations

import re

from meshcron.domain.model import Status
from meshcron.service.forwarder import VIA_HEADER
from meshcron.web.routes import ROUTES
from meshcron.web.static_files import static_files
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Browser, Visit

BYTES_MAX = 100_000
"""The limit for the total size of the static files."""


def test_static_files_are_public_cacheable_and_small(browser: Browser) -> None:
    """Styles, scripts and icons need no sign-in. A URL with an outdated version is served too, but is not cached."""
    page = browser.get("/ui/login").body.decode()
    for url in re.findall(r'(?:href|src)="(/ui/static/[^"]+)"', page):
        response = browser.get(url)
        assert response.status == 200
        assert "immutable" in response.headers["Cache-Control"]
        older = browser.get(url.replace(static_files().version, "0123"))
        assert (older.body, older.headers["Cache-Control"]) == (response.body, "no-store")
    assert sum(map(len, static_files().contents.values())) < BYTES_MAX
    assert browser.get("/ui/static/x/page.py").status == 404


def test_the_root_path_redirects_browsers_and_returns_404_to_api_clients(browser: Browser) -> None:
    response = browser.get("/")
    assert (response.status, response.headers["Location"]) == (302, "/ui/")
    response = Client(browser._client.port)("GET", "/")
    assert (response.status, response.error["code"]) == (404, "no_such_path")


def test_pages_have_security_headers(admin: Browser) -> None:
    """The headers forbid content from other origins, framing and caching."""
    headers = admin.get("/ui/no-such-page").headers
    assert headers["Content-Type"] == "text/html; charset=UTF-8"
    assert headers["Content-Security-Policy"].startswith("default-src 'self'; ")
    assert (headers["X-Frame-Options"], headers["Cache-Control"]) == ("DENY", "no-store")


def test_an_unknown_url_gets_an_html_error_page_without_injected_markup(admin: Browser) -> None:
    response = admin.get("/ui/%3Cscript%3E")
    page = response.body.decode()
    assert response.status == 404
    assert "<h1>Not found</h1>" in page
    assert "Check the address" in page
    assert "<script>" not in page


def test_a_page_links_to_the_same_page_on_other_online_agents(admin: Browser, cluster: FakeCluster) -> None:
    """The links let the user continue elsewhere if the agent dies while the page is open."""
    assert (
        '<a href="http://10.0.0.2:8080/ui/jobs?q=%22a%22">agent2</a>' in admin.get("/ui/jobs?q=%22a%22").body.decode()
    )
    cluster.failed = {"agent2"}
    assert "http://10.0.0.2" not in admin.get("/ui/jobs").body.decode()


def test_the_failover_links_of_a_proxied_page_include_the_leader_but_not_the_proxying_agent(visit: Visit) -> None:
    """Each page links to other agents, in case the current one fails. Here the user's agent forwards the page request
    to the leader. The links must then include the leader, and not the user's agent."""
    browser = visit(passing_secret="ours").sign_in("viewer")
    headers_sent = {"Cookie": browser.cookie, "Accept": "text/html", VIA_HEADER: "ours node-2"}
    page = browser._client("GET", "/ui/jobs", headers=headers_sent).body.decode()
    assert '<a href="http://10.0.0.1:8080/ui/jobs">agent1</a>' in page
    assert "http://10.0.0.2" not in page
    assert "Served by agent2 · Leader: agent1" in page


def test_a_form_without_the_csrf_token_of_the_session_is_rejected(admin: Browser) -> None:
    """Each form has a hidden token that protects against cross-site request forgery. A request with an empty or wrong
    token gets 403."""
    for key in ("", "0" * 64, "ü"):
        response = admin.post("/ui/logout", form_key=key)
        assert response.status == 403
        assert "Set-Cookie" not in response.headers


def test_every_protected_page_redirects_a_user_who_is_not_signed_in(visit: Visit) -> None:
    browser = visit()
    for path, handler in ROUTES:
        if path.startswith("/ui/") and "GET" in handler.NEEDS and handler.NEEDS["GET"] != "open":
            response = browser.get(re.sub("{.*?}", "x", path))
            assert (response.status, response.body) == (302, b""), path


def test_unchanged_page_is_not_sent_again(admin: Browser, cluster: FakeCluster) -> None:
    """An open page polls every two seconds. The agent responds with 204 until the cluster's state changes."""
    cluster.add_job("a")
    state = re.search(r'data-state="([^"]+)"', admin.get("/ui/").body.decode())
    assert state
    headers_sent = {"Cookie": admin.cookie, "Accept": "text/html", "X-Page-State": state[1]}
    response = admin._client("GET", "/ui/", headers=headers_sent)
    assert (response.status, response.body) == (204, b"")
    cluster.add_execution("a")
    assert admin._client("GET", "/ui/", headers=headers_sent).status == 200


def test_a_change_during_rendering_is_not_missed_by_the_next_refresh(admin: Browser, cluster: FakeCluster) -> None:
    """Each page records the log index at which its rendering began. If the cluster changes meanwhile, the next poll
    finds a newer index and updates the page."""
    cluster.add_job("a")
    before = cluster.index

    def advance_index() -> None:
        cluster.index += 1

    cluster.on_open = advance_index
    page = admin.get("/ui/").body.decode()
    assert cluster.index > before
    assert f'data-state="{before} agent1"' in page


def test_pages_that_refresh_in_the_same_second_share_cached_content(visit: Visit, cluster: FakeCluster) -> None:
    """An admin's page refreshes, and its content is cached. A job is added, and a viewer's page refreshes in the same
    second. The viewer gets the cached content, which lacks the new job."""
    cluster.add_job("backup")
    cluster.add_execution("backup", Status.FAILED)
    admin = visit().sign_in("admin")
    viewer = Browser(admin._client.port).sign_in("viewer")
    before = cluster.index

    def refresh(browser: Browser) -> str:
        headers_sent = {"Cookie": browser.cookie, "Accept": "text/html", "X-Page-State": "old"}
        return browser._client("GET", "/ui/", headers=headers_sent).body.decode()

    pages = [refresh(admin)]
    cluster.add_job("new")
    pages += [refresh(viewer), viewer.get("/ui/").body.decode()]
    # The viewer does not get the admin's buttons.
    assert ["Run again" in page for page in pages] == [True, False, False]
    # The cached content keeps its old log index. A full reload shows the new job.
    assert [re.findall(r'data-state="(\d+) ', page) for page in pages] == [
        [str(before)],
        [str(before)],
        [str(before + 1)],
    ]
    assert [">2 jobs</a>" in page for page in pages] == [False, False, True]


def test_a_web_page_that_is_proxied_through_another_agent_does_not_use_server_sent_events(visit: Visit) -> None:
    """An agent that does not store the log forwards page requests to the leader. Such a page polls every two seconds
    instead."""
    browser = visit(passing_secret="ours").sign_in("viewer")
    headers_sent = {"Cookie": browser.cookie, "Accept": "text/html"}
    assert b" data-events>" in browser._client("GET", "/ui/", headers=headers_sent).body
    assert (
        b" data-events>" not in browser._client("GET", "/ui/", headers=headers_sent | {VIA_HEADER: "ours node-2"}).body
    )
