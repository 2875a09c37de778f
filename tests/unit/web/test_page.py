"""The frame of all pages."""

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
"""All that a browser loads of the page."""


def test_files_of_the_page(browser: Browser) -> None:
    """A browser gets style, script and icon without signing in, keeps them, and they are small."""
    page = browser.get("/ui/login").body.decode()
    for url in re.findall(r'(?:href|src)="(/ui/static/[^"]+)"', page):
        answer = browser.get(url)
        assert answer.status == 200
        assert "immutable" in answer.headers["Cache-Control"]
        older = browser.get(url.replace(static_files().version, "0123"))
        assert (older.body, older.headers["Cache-Control"]) == (answer.body, "no-store")
    assert sum(map(len, static_files().contents.values())) < BYTES_MAX
    assert browser.get("/ui/static/x/page.py").status == 404


def test_root_is_for_browsers(browser: Browser) -> None:
    """Somebody types the agent's address into a browser. Programs get the answer that they always got."""
    answer = browser.get("/")
    assert (answer.status, answer.headers["Location"]) == (302, "/ui/")
    answer = Client(browser._client.port)("GET", "/")
    assert (answer.status, answer.error["code"]) == (404, "no_such_path")


def test_headers(admin: Browser) -> None:
    """A page loads nothing from elsewhere, runs nothing that stands in it, and is shown in no frame."""
    headers = admin.get("/ui/no-such-page").headers
    assert headers["Content-Type"] == "text/html; charset=UTF-8"
    assert headers["Content-Security-Policy"].startswith("default-src 'self'; ")
    assert (headers["X-Frame-Options"], headers["Cache-Control"]) == ("DENY", "no-store")


def test_error_is_a_page(admin: Browser) -> None:
    """A mistyped URL: the error stands in the frame, and what was typed is text."""
    answer = admin.get("/ui/%3Cscript%3E")
    page = answer.body.decode()
    assert answer.status == 404
    assert "<h1>Not found</h1>" in page
    assert "Check the address" in page
    assert "<script>" not in page


def test_same_page_of_another_agent(admin: Browser, cluster: FakeCluster) -> None:
    """The agent dies under an open page: the page knows where others show the same."""
    assert (
        '<a href="http://10.0.0.2:8080/ui/jobs?q=%22a%22">agent2</a>' in admin.get("/ui/jobs?q=%22a%22").body.decode()
    )
    cluster.failed = {"agent2"}
    assert "http://10.0.0.2" not in admin.get("/ui/jobs").body.decode()


def test_leader_instead_of_an_agent_without_the_log(visit: Visit) -> None:
    """The leader made the page, and is another agent for whoever looks at it."""
    browser = visit(passing_secret="ours").sign_in("viewer")
    asks = {"Cookie": browser.cookie, "Accept": "text/html", VIA_HEADER: "ours node-2"}
    page = browser._client("GET", "/ui/jobs", headers=asks).body.decode()
    assert '<a href="http://10.0.0.1:8080/ui/jobs">agent1</a>' in page
    assert "http://10.0.0.2" not in page


def test_form_of_another_site(admin: Browser) -> None:
    """A form without the hidden field, or with that of another session, does nothing."""
    for key in ("", "0" * 64, "ü"):
        answer = admin.post("/ui/logout", form_key=key)
        assert answer.status == 403
        assert "Set-Cookie" not in answer.headers


def test_every_page_asks_who_is_there(visit: Visit) -> None:
    """No page but the login shows anything to a stranger."""
    browser = visit()
    for path, handler in ROUTES:
        if path.startswith("/ui/") and "GET" in handler.NEEDS and handler.NEEDS["GET"] != "open":
            answer = browser.get(re.sub("{.*?}", "x", path))
            assert (answer.status, answer.body) == (302, b""), path


def test_unchanged_page_is_not_sent_again(admin: Browser, cluster: FakeCluster) -> None:
    """An open page asks every two seconds. It is made anew only where something has happened."""
    cluster.add_job("a")
    state = re.search(r'data-state="([^"]+)"', admin.get("/ui/").body.decode())
    assert state
    asks = {"Cookie": admin.cookie, "Accept": "text/html", "X-Page-State": state[1]}
    answer = admin._client("GET", "/ui/", headers=asks)
    assert (answer.status, answer.body) == (204, b"")
    cluster.add_execution("a")
    assert admin._client("GET", "/ui/", headers=asks).status == 200


def test_what_happens_while_a_page_is_made_is_not_missed(admin: Browser, cluster: FakeCluster) -> None:
    """The page is of the state before it looked, so that the next question finds another one."""
    cluster.add_job("a")
    before = cluster.index

    def happen() -> None:
        cluster.index += 1

    cluster.on_open = happen
    page = admin.get("/ui/").body.decode()
    assert cluster.index > before
    assert f'data-state="{before} agent1"' in page


def test_open_pages_share_what_is_the_same(visit: Visit, cluster: FakeCluster) -> None:
    """Two pages renew themselves in the same second. Both say of which state they are, and a viewer sees no button."""
    cluster.add_job("backup")
    found = cluster.add_execution("backup", Status.FAILED)
    cluster.note_end("backup", "failed", found.finished_wall_us)
    admin = visit().sign_in("admin")
    viewer = Browser(admin._client.port).sign_in("viewer")
    before = cluster.index

    def renewed(browser: Browser) -> str:
        asks = {"Cookie": browser.cookie, "Accept": "text/html", "X-Page-State": "old"}
        return browser._client("GET", "/ui/", headers=asks).body.decode()

    pages = [renewed(admin)]
    cluster.add_job("new")
    pages += [renewed(viewer), viewer.get("/ui/").body.decode()]
    assert ["Run again" in page for page in pages] == [True, False, False]
    assert [re.findall(r'data-state="(\d+) ', page) for page in pages] == [
        [str(before)],
        [str(before)],
        [str(before + 1)],
    ]
    assert [">2 jobs</a>" in page for page in pages] == [False, False, True]


def test_who_has_events(visit: Visit) -> None:
    """A page that the leader makes for an agent without the log has to ask every two seconds."""
    browser = visit(passing_secret="ours").sign_in("viewer")
    asks = {"Cookie": browser.cookie, "Accept": "text/html"}
    assert b" data-events>" in browser._client("GET", "/ui/", headers=asks).body
    assert b" data-events>" not in browser._client("GET", "/ui/", headers=asks | {VIA_HEADER: "ours node-2"}).body
