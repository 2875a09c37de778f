"""A web server on loopback that records each request, the process that sent it, and whether it got a whole response."""

from __future__ import annotations

import os
import select
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

import psutil

from tests.integration.agent.real_agent import RealAgent, wait_for


@dataclass
class Request:
    execution: str
    """The name of the execution's directory."""
    run: str
    attempt: str
    """The ID of the run and the number of the attempt, as `attempt_of` returns them."""
    client: psutil.Process | None
    """None if the process had died before the server found it."""
    command_line: str
    is_open: bool = True
    is_completed: bool = False
    """Whether the client was still connected when the server sent the end of the response."""


def attempt_of(execution: dict) -> str:
    """The run and the attempt of a record of the API."""
    return f"{execution['run_id']}/{execution['attempt']}"


def finish_jobs(agent: RealAgent, site: RecordingSite) -> dict[str, dict]:
    """Disable all jobs, complete all responses, and wait until every run has ended. Returns each attempt's record."""
    names = agent.jobs()
    for name in names:
        agent.call("PATCH", f"/v1/jobs/{name}", {"disabled": True})
    site.release.set()
    wait_for(lambda: not any(agent.call("GET", f"/v1/jobs/{name}/runs") for name in names), "the end of all runs", 60)
    return {attempt_of(execution): execution for name in names for execution in agent.executions(name)}


def whole_output(attempt: str) -> str:
    """The output of an attempt that has received a whole response with the status 200."""
    return f"HTTP 200 OK\nbegin {attempt} end\n"


def client_at(port: int, server_port: int) -> tuple[psutil.Process | None, str]:
    """The Python process that is connected from this port, and its command line."""
    for fields in map(str.split, Path("/proc/net/tcp").read_text().splitlines()):
        if fields[1].endswith(f":{port:04X}") and fields[2].endswith(f":{server_port:04X}"):
            for pid in psutil.pids():
                with suppress(OSError, psutil.Error):
                    command_line = Path(f"/proc/{pid}/cmdline").read_text(errors="replace")
                    if "python" in command_line.partition("\0")[0] and f"socket:[{fields[9]}]" in _open_files(pid):
                        return psutil.Process(pid), command_line
    return None, ""


def _open_files(pid: int) -> Iterator[str]:
    for entry in list(os.scandir(f"/proc/{pid}/fd")):
        with suppress(OSError):
            yield str(Path(entry).readlink())


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        query = dict(parse_qsl(urlsplit(self.path).query))
        client = client_at(self.client_address[1], self.server.server_port)
        request = Request(query["execution"], query["run"], f"{query['run']}/{query['attempt']}", *client)
        self.server.requests.append(request)
        beginning, end = f"begin {request.attempt}".encode(), b" end\n"
        with suppress(OSError):
            self.send_response(int(query["status"]))
            self.send_header("Content-Length", str(len(beginning + end)))
            self.end_headers()
            self.wfile.write(beginning)
            self.server.release.wait(float(query["seconds"]))
            closed = select.poll()
            closed.register(self.connection, select.POLLIN)
            if not closed.poll(0):
                request.is_completed = True
                self.wfile.write(end)
        request.is_open = False

    def log_message(self, *_):
        pass


class RecordingSite(ThreadingHTTPServer):
    request_queue_size = 1024

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.requests: list[Request] = []
        self.release = threading.Event()
        """Ends all pauses."""

    def url(self, status: int = 200, seconds: float = 0) -> str:
        """The URL for a job. The server responds with this status, and pauses in the middle of the body."""
        variables = "execution=${MESHCRON_EXECUTION}&run=${MESHCRON_RUN}&attempt=${MESHCRON_ATTEMPT}"
        return f"http://127.0.0.1:{self.server_port}/?{urlencode({'status': status, 'seconds': seconds})}&{variables}"


@contextmanager
def recording() -> Iterator[RecordingSite]:
    with RecordingSite() as site:
        threading.Thread(target=site.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield site
        finally:
            site.release.set()
            site.shutdown()
