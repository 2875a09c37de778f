"""Fixtures that serve the web UI from the fake cluster of the API tests."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterator, Sequence
from http.cookies import SimpleCookie
from urllib.parse import urlencode

import msgspec
import pytest

from meshcron.api.access.settings import ApiSettings, allowed_hosts
from meshcron.api.routes import make_app
from meshcron.api.server import ApiServer, serve
from meshcron.web.routes import ROUTES
from tests.unit.api.api_client import Client, HttpResponse
from tests.unit.api.api_fake import NODE_ID, SECRETS, FakeCluster
from tests.unit.api.conftest import loop

__all__ = ["loop"]

SETTINGS = ApiSettings(
    agent="agent1",
    node_id=NODE_ID,
    allowed_hosts=allowed_hosts(["127.0.0.1"]),
    session_key=b"a key for tests",
    secrets_key=b"k" * 32,
)


def hidden(page: HttpResponse, name: str) -> str:
    """The value of a hidden field."""
    found = re.search(rf'name="{name}" value="([\w ]+)"', page.body.decode())
    assert found, "the page has no form"
    return found[1]


class Browser:
    """A minimal browser: it keeps cookies, sends Origin with forms, and does not follow redirects."""

    def __init__(self, port: int) -> None:
        self.port = port
        self._client = Client(port)
        self._origin = f"http://127.0.0.1:{port}"
        self.cookie = ""

    def get(self, path: str) -> HttpResponse:
        """Requests a page."""
        return self._store_cookies(self._client("GET", path, headers=self._headers()))

    def send(self, path: str, form_on: str = "", **fields: str) -> HttpResponse:
        """Fills in the form of the page at `form_on`, and sends it to `path`."""
        return self.post(path, (), form_key=hidden(self.get(form_on or path), "form_key"), **fields)

    def press(self, link: str, shown: HttpResponse | None = None, **fields: str) -> HttpResponse:
        """Presses a button on the page of a link with a role. `shown` is that page, if it is already open."""
        shown = shown or self.get(link)
        return self.post(link, (), form_key=hidden(shown, "form_key"), claim=hidden(shown, "claim"), **fields)

    def post(self, path: str, more: Sequence[tuple[str, str]] = (), **fields: str) -> HttpResponse:
        """Posts exactly these fields, without adding a form key. `more` may repeat a field name."""
        form = {"Content-Type": "application/x-www-form-urlencoded", "Origin": self._origin}
        raw = urlencode([*more, *fields.items()]).encode()
        return self._store_cookies(self._client("POST", path, headers=self._headers() | form, raw=raw))

    def sign_in(self, role: str) -> Browser:
        """Signs in with the token of this role."""
        response = self.send("/ui/login", token=SECRETS[role])  # type: ignore[index]  # a role
        assert response.status == 303, response.body
        return self

    def _headers(self) -> dict[str, str]:
        return {"Accept": "text/html"} | ({"Cookie": self.cookie} if self.cookie else {})

    def _store_cookies(self, response: HttpResponse) -> HttpResponse:
        jar = SimpleCookie(self.cookie)
        for given in response.headers.get_all("Set-Cookie", ()):
            jar.load(given)
        self.cookie = "; ".join(f"{one.key}={one.value}" for one in jar.values() if one.value)
        return response


@pytest.fixture
def cluster() -> FakeCluster:
    """The fake cluster whose state the pages show."""
    return FakeCluster()


Visit = Callable[..., Browser]
"""Takes changes to the settings, and returns a browser that is connected to a new agent."""


@pytest.fixture
def visit(loop: asyncio.AbstractEventLoop, cluster: FakeCluster) -> Iterator[Visit]:
    """A function that starts an agent with changed settings, and returns a browser for it."""
    servers: list[ApiServer] = []

    async def listen(settings: ApiSettings) -> int:
        app = make_app(
            cluster.service(),
            settings,
            wall_clock_us=lambda: cluster.wall_us,
            monotonic=lambda: cluster.monotonic_seconds,
            more_routes=ROUTES,
            try_receiver=cluster.try_receiver,
        )
        servers.append(serve(app, "127.0.0.1", 0))
        return servers[-1].port

    def start(**changes: object) -> Browser:
        settings = msgspec.structs.replace(SETTINGS, **changes)
        return Browser(asyncio.run_coroutine_threadsafe(listen(settings), loop).result(10))

    async def close() -> None:
        for server in servers:
            server.stop()
            await server.close_all_connections()

    yield start
    asyncio.run_coroutine_threadsafe(close(), loop).result(10)


@pytest.fixture
def browser(visit: Visit) -> Browser:
    """A browser that is not signed in."""
    return visit()


@pytest.fixture
def admin(visit: Visit) -> Browser:
    """A browser that is signed in as an admin."""
    return visit().sign_in("admin")
