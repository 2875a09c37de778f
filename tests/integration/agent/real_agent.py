"""Runs `meshcron up` in a separate process, so that a test can kill it, restart it, or check a refused start."""

from __future__ import annotations

import hashlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from tests import internal_errors
from tests.ports import HERE, free_ports
from tests.unit.api.api_client import Client

ROOT = Path(__file__).parents[3]

READY_SECONDS = 20.0
"""How long to wait for an agent. It normally responds within 1 s, but the test machine may be busy."""

START_SECONDS = 60.0
"""How long to wait for a start or a command. It needs a second of CPU time, but parallel tests may start 30 at once."""

LOOPBACK = (
    *("--name", "one", "--http", "127.0.0.1:0", "--bind", "127.0.0.1", "--no-mdns"),
    *("--gate-port", "0", "--mesh-port", "0", "--pub-port", "0"),
)
"""Flags that keep all traffic on loopback and avoid port conflicts between tests."""

PAGE = 5000
"""The number of records to request in one response."""


def reserved_ports() -> list[str]:
    """Flags for ports that no parallel test gets. Other agents and commands keep trying them after an agent stops."""
    http, gate, mesh, pub = map(str, free_ports([HERE], 4))
    return ["--http", f"{HERE}:{http}", "--gate-port", gate, "--mesh-port", mesh, "--pub-port", pub]


def wait_for[Found](condition: Callable[[], Found | None], what: str = "", seconds: float = READY_SECONDS) -> Found:
    """Poll a condition and return its first true value. Fails after `seconds`."""
    began = time.monotonic()
    while not (found := condition()):
        waited = time.monotonic() - began
        assert waited < seconds, f"timed out after {seconds:g} s: {what or condition}"
        time.sleep(0.02 if waited < 1 else 0.1)  # polling the API costs more CPU than the agents' own work
    return found


def until_there(file: Path) -> str:
    """A shell loop that waits for a file. It gives up after a minute, in case the test has failed."""
    return f"n=0; while ! test -e {file} && test $n -lt 3000; do n=$((n + 1)); sleep 0.02; done"


def environment(**more: str) -> dict[str, str]:
    """The test's environment without MESHCRON_ variables, which are meant for another agent."""
    clean = {key: value for key, value in os.environ.items() if not key.startswith("MESHCRON_")}
    return clean | {"PYTHONPATH": str(ROOT)} | more


def meshcron(*args: str | Path, stdin: str | None = None, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run a meshcron command and wait for it."""
    return subprocess.run(
        [sys.executable, "-m", "meshcron", *map(str, args)],
        env=environment(**variables),
        input=stdin,
        capture_output=True,
        text=True,
        check=False,
        timeout=START_SECONDS,
    )


def refusal(directory: Path, *flags: str | Path, **variables: str) -> str:
    """Assert that a start on this data directory fails with exit code 1 and exactly one line. Returns the line."""
    done = meshcron("up", "--data-dir", directory, *LOOPBACK, *flags, **variables)
    assert (done.returncode, done.stdout) == (1, ""), done
    assert done.stderr.startswith("meshcron: "), done.stderr
    assert done.stderr.count("\n") == 1, done.stderr
    assert done.stderr.endswith("\n")
    assert "internal error" not in done.stderr
    return done.stderr.removeprefix("meshcron: ").removesuffix("\n")


def contents(directory: Path) -> dict[str, str]:
    """The digest of every file below a directory, except `lock`, which names the last process that opened it."""
    return {
        str(file.relative_to(directory)): hashlib.sha256(file.read_bytes()).hexdigest()
        for file in sorted(directory.rglob("*"))
        if file.is_file() and file.name != "lock"
    }


class RealAgent:
    """An agent on one data directory. `flags` are added to LOOPBACK, and `before` is a prefix for its command line."""

    def __init__(self, directory: Path, *flags: str, log: Path | None = None, before: Sequence[str] = ()) -> None:
        self.directory = directory
        self.flags = flags
        self._before = before
        self._log = internal_errors.watch(log or directory.with_suffix(".log"))
        self.process: subprocess.Popen[bytes] | None = None
        self.module = "meshcron"
        """The module that the next start runs."""

    @property
    def running(self) -> bool:
        """Whether the agent's process is running."""
        return self.process is not None and self.process.poll() is None

    @property
    def log(self) -> str:
        """The agent's output, over all its starts."""
        return self._log.read_text()

    @property
    def url(self) -> str:
        """The base URL of the agent's API, without a trailing slash."""
        return str(json.loads((self.directory / "agent.json").read_text())["url"])

    @property
    def token(self) -> str:
        """The local token, which has the role admin."""
        return (self.directory / "local.token").read_text().strip()

    @property
    def client(self) -> Client:
        """A client that sends any request with the local token."""
        port = urlsplit(self.url).port
        assert port is not None
        return Client(port, self.token)

    @property
    def record(self) -> dict[str, Any]:
        """The contents of agent.json."""
        found: dict[str, Any] = json.loads((self.directory / "agent.json").read_text())
        return found

    @property
    def rss_bytes(self) -> int:
        """The resident memory of the agent's process."""
        assert self.process is not None
        pages = int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    @property
    def cpu_seconds(self) -> float:
        """User and system time since the agent's start."""
        assert self.process is not None
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def start(self, *flags: str, **variables: str) -> None:
        """Start the agent and wait until it is listening."""
        record = self.directory / "agent.json"
        record.unlink(missing_ok=True)
        args = ["up", "--data-dir", str(self.directory), *LOOPBACK, *reserved_ports(), *self.flags, *flags]
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(
                [*self._before, sys.executable, "-m", self.module, *args],
                env=environment(**variables),
                stdout=log,
                stderr=log,
            )
        try:
            wait_for(lambda: not self.running or record.exists(), "the agent's start", START_SECONDS)
        except BaseException:
            self.kill()  # a fixture that fails here has no teardown
            raise
        assert self.running, self.log

    def kill(self) -> None:
        """Kill the agent with -9, like a power cut."""
        assert self.process is not None
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()

    def stop(self) -> int:
        """Stop the agent with SIGTERM, and return its exit code."""
        assert self.process is not None
        self.process.terminate()
        return self.process.wait(READY_SECONDS)

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Send a request, assert that it succeeds, and return its JSON."""
        response = self.client(method, path, body)
        assert response.status in {200, 201}, response
        return response.json

    def add(self, name: str, command: str = "true", schedule: str = "@manually", **more: object) -> Any:
        """Store a job. The job is durable when this returns."""
        return self.call("POST", "/v1/jobs", {"name": name, "schedule": schedule, "command": command, **more})

    def jobs(self) -> list[str]:
        """The names of all jobs."""
        return [job["name"] for job in self.call("GET", "/v1/jobs")]

    def executions(self, name: str) -> list[dict[str, Any]]:
        """All recorded executions of a job, oldest first."""
        found: list[dict[str, Any]] = []
        while len(found) % PAGE == 0:
            where = f"/v1/executions/{name}?_start={len(found)}&_end={len(found) + PAGE}"
            more: list[dict[str, Any]] = self.call("GET", where)
            if not more:
                break
            found += more
        return found
