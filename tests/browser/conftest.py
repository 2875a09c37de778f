"""Fixtures that open the web UI in Chromium or Firefox, served by a real agent or by the demo cluster."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import Browser, ConsoleMessage, Dialog, Page, Request, expect, sync_playwright

from tests.browser.demo import DemoCluster, served, signed_in
from tests.browser.firefox import Firefox, launched_firefox
from tests.integration.agent.real_agent import RealAgent, meshcron

WAIT_MS = 20_000
"""The timeout for a page or an element. It is generous, because the test machine may be busy."""

expect.set_options(timeout=WAIT_MS)

HOST = "meshcron.test"
"""A name of 127.0.0.1 in the browser."""

LONG_NAME = "a-name-with-more-letters-than-a-column-has-room-for"


@pytest.fixture(scope="session")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealAgent]:
    """A shared agent with four jobs: one succeeded, one failed and printed HTML, one runs for a long time, and one has
    a long name and schedule."""
    running = RealAgent(tmp_path_factory.mktemp("page") / "one")
    running.directory.mkdir()
    running.start()
    evil = "<script>alert(1)</script><img src=x onerror=alert(2)>"
    running.add("good", "echo done", schedule="0 3 * * *")
    running.add("bad", f"echo copying; echo '{evil}'; exit 3", displayname=evil, owner=evil)
    running.add("long", "for n in $(seq 600); do printf '\\033[32mstep\\033[0m %s\\n' $n; sleep 0.2; done")
    running.add(LONG_NAME, "true", "*/5 9-17 * * mon-fri", timezone="Europe/Berlin")
    running.call("POST", "/v1/notify", {"name": "ops", "to": "ops@example.org", "server": "smtp://127.0.0.1:9"})
    running.call("POST", "/v1/notify", {"name": "owner", "kind": "mail", "digest": ""})
    for name in ("good", "bad", LONG_NAME):
        running.call("POST", f"/v1/jobs/{name}/run?wait=20")
    yield running
    running.stop()


@contextmanager
def launched() -> Iterator[Browser]:
    """The system's Chromium. Its headless shell is preferred, because it has no user interface to draw."""
    program = next(filter(None, map(shutil.which, ("chromium-headless-shell", "chromium", "chromium-browser"))), None)
    assert program, "needs chromium. Try: apt-get install chromium-headless-shell"
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=program,
            args=["--no-sandbox", "--no-proxy-server", f"--host-resolver-rules=MAP {HOST} 127.0.0.1"],
        )
        yield browser
        browser.close()


@pytest.fixture(scope="session")
def chromium() -> Iterator[Browser]:
    with launched() as browser:
        yield browser


@pytest.fixture
def firefox(tmp_path: Path) -> Iterator[Firefox]:
    """Firefox with a blank tab. `firefox.open(link(agent.directory))` signs in."""
    with launched_firefox(tmp_path / "firefox") as browser:
        yield browser


def link(directory: Path) -> str:
    """Returns the login link of `meshcron ui`, modified to skip the offer to remember the device."""
    made = meshcron("ui", "--json", "--data-dir", directory)
    assert made.returncode == 0, made.stderr
    return f"{json.loads(made.stdout)['url']}&next=/ui/"


@contextmanager
def overview(chromium: Browser, agent: RealAgent, *, with_script: bool = True) -> Iterator[Page]:
    """Opens the Overview as `meshcron ui` does. Fails afterwards on any script error, CSP violation, request to another
    host, or dialog, which a job's text could have opened."""
    context = chromium.new_context(java_script_enabled=with_script, timezone_id="UTC")
    opened, errors = context.new_page(), list[str]()
    opened.set_default_timeout(WAIT_MS)

    def note_message(message: ConsoleMessage) -> None:
        refused_form = "status of 400" in message.text and message.location["url"] == opened.url
        # The page's agent was killed before a request, before its response, or during its response.
        codes = ("ERR_CONNECTION_REFUSED", "ERR_CONNECTION_RESET", "ERR_EMPTY_RESPONSE", "ERR_INCOMPLETE_CHUNKED")
        is_down = any(code in message.text for code in codes)
        if message.type == "error" and not refused_form and not is_down:
            errors.append(message.text)

    def note_request(request: Request) -> None:
        if not request.url.startswith(agent.url):
            errors.append(request.url)

    def close_dialog(dialog: Dialog) -> None:
        errors.append(dialog.message)
        dialog.dismiss()

    opened.on("pageerror", lambda error: errors.append(str(error)))
    opened.on("console", note_message)
    opened.on("request", note_request)
    opened.on("dialog", close_dialog)
    opened.goto(link(agent.directory))
    yield opened
    context.close()
    assert errors == []


@pytest.fixture(params=[True, False], ids=["script", "no script"])
def page(request: pytest.FixtureRequest, agent: RealAgent, chromium: Browser) -> Iterator[Page]:
    """The Overview, with and without JavaScript."""
    with overview(chromium, agent, with_script=request.param) as opened:
        yield opened


@pytest.fixture
def with_script(request):
    """Whether `page` runs JavaScript. The page itself shows that only once its scripts are loaded."""
    return request.node.callspec.params["page"]


@pytest.fixture
def cluster() -> DemoCluster:
    with ThreadPoolExecutor(1) as pool:  # it needs an event loop, and Playwright occupies the one of this thread
        return pool.submit(DemoCluster).result()


@pytest.fixture
def phone(chromium: Browser, cluster: DemoCluster) -> Iterator[Page]:
    options = {"viewport": {"width": 390, "height": 800}, "timezone_id": "Asia/Tokyo", "bypass_csp": True}
    with served(cluster) as url, signed_in(chromium, url, **options) as page:
        yield page
