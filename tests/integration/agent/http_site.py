"""Fixtures for jobs with the executor `http`: a web server on loopback, and an agent."""

from __future__ import annotations

import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.integration.agent.real_agent import RealAgent
from tests.integration.runtime.http_paths import path_of


class Site(BaseHTTPRequestHandler):
    """A test web server. `/STATUS?LOCATION` responds with that status and location, `/hang` never responds, `/short`
    sends a truncated body, `/held` waits for the server's `release`, `/private` redirects to a sign-in page, and
    `/echo` returns the request. All other paths return 200. If the server `traces`, its `paths` say how each request
    was sent (http_paths.py)."""

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.server.traces:
            self.server.paths.append(path_of(self.client_address[1]))
        self.server.asked.append((self.command, self.path, self.headers.get("Authorization"), body.decode()))
        path, _, location = self.path[1:].partition("?")
        if path == "hang":
            self.rfile.read(1)  # block until the client disconnects
            return
        if path == "held":
            self.server.release.wait()
        if path == "private":
            path, location = "302", "/login?next=/private"
        self.send_response(int(path) if path.isdigit() else 200)
        self.send_header("Location", location or self.path)
        content = " ".join(self.server.asked[-1]).encode() if path.startswith("echo") else b"done"
        self.send_header("Content-Length", "9" if path == "short" else str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def do_POST(self):
        self.do_GET()

    def log_message(self, *_):
        pass


@contextmanager
def serving(tls=None):
    with ThreadingHTTPServer(("127.0.0.1", 0), Site) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.asked, server.url = [], f"http{'s' if tls else ''}://127.0.0.1:{server.server_port}"
        server.traces, server.paths, server.release = False, [], threading.Event()
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server
        finally:
            server.release.set()
            server.shutdown()


@pytest.fixture
def site():
    with serving() as server:
        yield server


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    real = RealAgent(tmp_path_factory.mktemp("http") / "data", "--tag", "role=web")
    real.start()
    yield real
    real.stop()
