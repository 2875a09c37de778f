"""Runs real agents as subprocesses, on free ports of the loopback interface."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlsplit

from failed import Failed

from meshcron.net.keys import SECRET_BYTES, ClusterKey

START_SECONDS = 60.0
STOP_SECONDS = 30.0
CALL_SECONDS = 30.0
POLL_SECONDS = 0.02
OPEN = ("armed", "running")
FORM_SECONDS = 60.0
"""The timeout for forming a cluster. Three agents become voters about 12 s after their start, because an agent must be
reachable for 10 s before it may vote."""

LOOPBACK = ("--bind", "127.0.0.1", "--gate-port", "0", "--mesh-port", "0", "--pub-port", "0")
ROOT = Path(__file__).resolve().parents[2]


def environment(bytecode: Path, source: Path = ROOT) -> dict[str, str]:
    """Our environment without MESHCRON_ variables, and with a bytecode cache, as an installed agent has."""
    kept = {key: value for key, value in os.environ.items() if not key.startswith("MESHCRON_")}
    kept.pop("PYTHONDONTWRITEBYTECODE", None)
    return kept | {"PYTHONPATH": str(source), "PYTHONPYCACHEPREFIX": str(bytecode)}


class Agent:
    """A `meshcron up` process with its own data directory."""

    def __init__(self, name: str, directory: Path, bytecode: Path, *flags: str, source: Path = ROOT) -> None:
        self.name = name
        self.directory = directory
        self._bytecode = bytecode
        self._source = source
        self._flags = flags
        self._process: subprocess.Popen[str] | None = None
        self.prefix: list[str] = []
        """A program that prepares the agent's process, and then execs the agent."""
        self.url = ""
        self.token = ""
        self._opener = urllib.request.build_opener()

    def start(self) -> None:
        """Start the agent and wait until it is ready. Raises Failed with its log if it exits instead."""
        self.spawn()
        self.wait()

    @property
    def _log(self) -> Path:
        return self.directory.with_suffix(".log")

    @property
    def _address(self) -> Path:
        return self.directory / "agent.json"

    def _command_line(self) -> list[str]:
        """The command line that starts the agent."""
        up = [*self.prefix, sys.executable, "-m", "meshcron", "up"]
        return [*up, "--name", self.name, "--data-dir", str(self.directory), "--http", "127.0.0.1:0", *self._flags]

    def spawn(self) -> None:
        """Start the agent's process without waiting until it is ready."""
        self._address.unlink(missing_ok=True)  # a killed agent leaves this file behind
        with self._log.open("a") as stderr:
            self._process = subprocess.Popen(
                self._command_line(),
                env=environment(self._bytecode, self._source),
                cwd=self.directory.parent,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=stderr,
                text=True,
                start_new_session=True,  # as a service
            )

    def wait(self) -> None:
        """Wait until the agent reports that it is ready. Raises Failed with its log if it exits instead."""
        assert self._process is not None
        assert self._process.stdout is not None
        if not self._process.stdout.readline():
            raise Failed(f"{self.name} did not start:\n{self._log.read_text()}")
        # The file appears atomically right after that line. Poll often, because starts are measured.
        wait_until(f"the address of {self.name}", self._address.exists, START_SECONDS, poll_seconds=0.001)
        self.url = json.loads(self._address.read_text())["url"]
        self.token = (self.directory / "local.token").read_text().strip()

    def stop(self) -> None:
        """Send TERM, then KILL if needed. Job processes keep running, but the benchmark's jobs are short."""
        if self._process is None:
            return
        self.resume()
        self._process.terminate()
        try:
            self._process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
        self._reap()

    def kill(self) -> None:
        """Send KILL, so that the agent cannot notify the others."""
        os.kill(self.pid, signal.SIGKILL)
        self._reap()

    def pause(self) -> None:
        """Freeze the agent with SIGSTOP. Its connections stay open."""
        os.kill(self.pid, signal.SIGSTOP)

    def resume(self) -> None:
        os.kill(self.pid, signal.SIGCONT)

    def _reap(self) -> None:
        assert self._process is not None
        assert self._process.stdout is not None
        self._process.wait()
        self._process.stdout.close()
        self._process = None

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    @property
    def port(self) -> int:
        return urlsplit(self.url).port or 0

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Send a request with the local token, and return the JSON response. Raises Failed on any error."""
        return json.loads(self.read(path, method, body))

    def read(self, path: str, method: str = "GET", body: object = None, **headers: str) -> bytes:
        """Like `call`, but returns the raw body. `X_Page_State=...` is the header `X-Page-State`."""
        request = urllib.request.Request(
            self.url + path,
            method=method,
            data=None if body is None else json.dumps(body).encode(),
            headers={"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
            | {name.replace("_", "-"): value for name, value in headers.items()},
        )
        try:
            with self._opener.open(request, timeout=CALL_SECONDS) as response:
                return response.read()
        except HTTPError as refused:
            raise Failed(f"{method} {path}: {refused.code} {refused.read().decode(errors='replace')}") from refused
        except OSError as error:
            raise Failed(f"{method} {path}: {error}") from error

    def leader_and_term(self) -> tuple[object, int]:
        mesh = self.call("GET", "/v1/")["mesh"]
        return mesh["leader"], mesh["term"]

    def settled(self) -> bool:
        """Whether every execution has its final record, also on disk. The disk is one commit behind the core."""
        if self.call("GET", "/v1/")["mesh"]["open_executions"]:
            return False
        return not any(self.call("GET", f"/v1/history?status={status}&_start=0&_end=1") for status in OPEN)

    def history(self, query: str) -> Iterator[dict[str, Any]]:
        """The execution records that match `query`, newest tick first. They are fetched page by page."""
        start, page = 0, 1000
        while some := self.call("GET", f"/v1/history?_start={start}&_end={start + page}&{query}"):
            yield from some
            start += page


class Cluster:
    """The agents of one benchmark column. Once the cluster has formed, the load goes to `leader_agent`."""

    def __init__(self, agents: list[Agent]) -> None:
        self.agents = agents
        self.leader_agent = agents[0]

    def start(self) -> None:
        """Start all agents at once, and wait until each is ready."""
        for agent in self.agents:
            agent.spawn()
        for agent in self.agents:
            agent.wait()

    def stop(self) -> None:
        for agent in self.agents:
            agent.stop()

    def others(self, than: Agent) -> list[Agent]:
        return [agent for agent in self.agents if agent is not than]

    def term(self) -> int:
        """The current term according to `leader_agent`. Each election raises it."""
        return self.leader_agent.leader_and_term()[1]

    def wait_until_formed(self) -> None:
        """Wait until the agents form one cluster, and set `leader_agent`. All must be voters, except in a cluster of
        two, which has one voter."""
        voters = 1 if len(self.agents) == 2 else len(self.agents)
        wait_until("one cluster", lambda: self.is_formed(voters), FORM_SECONDS)

    def is_formed(self, voters: int) -> bool:
        """Whether each agent reports all members alive, at least `voters` voters, and the same leader."""
        leaders = set()
        for agent in self.agents:
            try:
                members = agent.call("GET", "/v1/members")
            except Failed:
                return False
            alive = [one for one in members if one["statusText"] == "alive"]
            if len(alive) != len(self.agents) or sum(one["voter"] for one in alive) < voters:
                return False
            leaders.add(next((one["Name"] for one in alive if one["leader"]), ""))
        if len(leaders) != 1 or leaders == {""}:
            return False
        self.leader_agent = next(agent for agent in self.agents if agent.name in leaders)
        return True


def create(directory: Path, count: int, bytecode: Path, source: Path = ROOT, ledger: str = "") -> Cluster:
    """Create agents below `directory` without starting them. Existing data directories are reused.

    Compiled modules are kept in `bytecode`. Several agents share a key and a tag, and find each other by mDNS on
    loopback. `ledger` is the URL of an etcd.
    """
    directory.mkdir(parents=True, exist_ok=True)
    flags = [*LOOPBACK, "--no-mdns"]
    if count > 1:
        flags = [*LOOPBACK, "--mdns-interface", "127.0.0.1", *shared_flags(directory)]
    if ledger:
        flags += ["--ledger", ledger]
    return Cluster([Agent(name, directory / name, bytecode, *flags, source=source) for name in names(count)])


def names(count: int) -> list[str]:
    return [f"agent{number}" for number in range(1, count + 1)]


def shared_flags(directory: Path) -> list[str]:
    """The flags that the agents of a cluster share: the key file in `directory` (created if missing), and a tag."""
    key_file = directory / "cluster.key"
    if not key_file.exists():
        key_file.touch(mode=0o600)
        key_file.write_text(ClusterKey(os.urandom(SECRET_BYTES)).text + "\n")
    return ["--key-file", str(key_file), "--tag", "bench=yes"]


@contextmanager
def running(directory: Path, count: int, bytecode: Path, source: Path = ROOT) -> Iterator[Cluster]:
    """Like `create`, but starts the agents, waits until they form one cluster, and stops them at the end."""
    cluster = create(directory, count, bytecode, source)
    try:
        cluster.start()
        if count > 1:
            cluster.wait_until_formed()
        yield cluster
    finally:
        cluster.stop()


def wait_until(what: str, condition: Any, seconds: float, poll_seconds: float = POLL_SECONDS) -> None:
    """Poll until `condition` is true. Raises Failed with `what` after `seconds`."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise Failed(f"waited {seconds:g} s in vain: {what}")
        time.sleep(poll_seconds)
