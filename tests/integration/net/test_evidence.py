"""Crash detection: refused connections show within milliseconds that a peer's process has died. No other fault counts
as a crash."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest

from meshcron.net import crash_evidence as module
from meshcron.net.crash_evidence import BETWEEN_SECONDS, Evidence, Probe
from tests.integration.net.net_stage import HOST, Station, stations, until

ROOT = Path(__file__).parents[3]


class Child:
    """The peer "b", in a separate process."""

    def __init__(self, other: Station) -> None:
        self._identity = Station("b")
        self._other = other
        self._process: subprocess.Popen[str]
        self.ports = [0, 0]

    def start(self) -> None:
        """Start the process, on its previous ports if it had any, and give the other station its address."""
        public, secret = (text.decode() for text in self._identity.pair)
        args = ["b", public, secret, self.ports, msgspec.to_builtins(self._other.peer)]
        self._process = subprocess.Popen(
            [sys.executable, "-m", "tests.integration.net.net_child", json.dumps(args)],
            cwd=ROOT,
            env=os.environ | {"PYTHONPATH": str(ROOT)},
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self._process.stdout is not None
        self.ports = json.loads(self._process.stdout.readline())
        peer = msgspec.structs.replace(
            self._other.peer, node_id="b", public_key=public, mesh_port=self.ports[0], pub_port=self.ports[1]
        )
        self._other.transport.set_peers([peer])

    def signal(self, number: int) -> None:
        self._process.send_signal(number)

    def end(self) -> None:
        """Kill the process, even if it is frozen."""
        self.signal(signal.SIGKILL)
        self._process.communicate()


@asynccontextmanager
async def with_child() -> AsyncIterator[tuple[Station, Child]]:
    """A station in this process, connected to a peer in a child process that sends continuously."""
    async with stations("a") as (a,):
        child = Child(a)
        child.start()
        try:
            await until(lambda: a.transport.connected("b") and a.heard)
            yield a, child
        finally:
            child.end()


async def test_a_killed_peer_is_reported_as_gone() -> None:
    """A peer that is killed with SIGKILL while it sends is reported once for each kill. It reconnects after a restart
    on the same ports."""
    took = []
    async with with_child() as (a, child):
        for round_number in range(1, 6):
            began = time.monotonic()
            child.signal(signal.SIGKILL)
            await until(lambda number=round_number: len(a.gone) == number)  # type: ignore[misc]
            took.append(time.monotonic() - began)
            child.end()
            a.heard.clear()
            child.start()
            await until(lambda: a.transport.connected("b") and a.heard)
        print(f"gone after kill -9: median {statistics.median(took):.3f} s, worst {max(took):.3f} s")
        assert a.gone == ["b"] * 5


async def test_a_frozen_peer_is_not_reported_as_gone() -> None:
    """When a peer is frozen with SIGSTOP, ZeroMQ's heartbeat closes the connection to it. Its port still accepts
    connections, so it does not count as crashed. After SIGCONT, it reconnects by itself."""
    async with with_child() as (a, child):
        child.signal(signal.SIGSTOP)
        stopped = await until(lambda: not a.transport.connected("b"))
        probes = a.transport._links["b"].evidence
        await until(lambda: probes._tries == 0)
        child.signal(signal.SIGCONT)
        a.heard.clear()
        back = await until(lambda: a.transport.connected("b") and a.heard)
        print(f"stopped: noticed after {stopped:.2f} s; continued: heard again after {back:.3f} s")
        assert a.gone == []


@pytest.fixture
def port() -> Iterator[int]:
    """A port without a listener, which is bound so that no other process can take it."""
    with socket.socket() as held:
        held.bind((HOST, 0))
        yield held.getsockname()[1]


class FakeProbe:
    """A fake Probe. Each probe calls a function of the test, which decides whether the connection is refused."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, is_refused: Callable[[int], bool]) -> None:
        self.probes = 0
        self._is_refused = is_refused
        self._refused: Callable[[bool], None]
        monkeypatch.setattr(module, "Probe", self._made)

    def _made(self, _address: str, _port: int, refused: Callable[[bool], None]) -> FakeProbe:
        self._refused = refused
        return self

    def start(self) -> None:
        self.probes += 1
        self._refused(self._is_refused(self.probes))

    def close(self) -> None:
        """Do nothing, because a fake probe has no socket."""


async def test_a_peer_is_reported_as_crashed_only_after_its_port_refuses_two_connections_in_a_row(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After losing the connection to a peer, an agent probes the peer's port. Here only every second probe is refused,
    so the peer counts as alive. Probing stops after a limited number of tries."""
    gone: list[int] = []
    script = FakeProbe(monkeypatch, lambda number: number % 2 == 1)
    crash_evidence = Evidence(HOST, 1, lambda: gone.append(script.probes))
    crash_evidence.connection(False)
    await until(lambda: crash_evidence._tries == 0 and crash_evidence._timer is None)
    assert gone == []
    assert script.probes >= module.TRIES


async def test_a_peer_is_not_reported_as_crashed_while_its_messages_still_arrive(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A peer's port refuses every connection attempt, but messages from the peer keep arriving. The peer is reported as
    crashed only after its messages stop."""
    gone: list[int] = []

    def is_refused(number: int) -> bool:
        crash_evidence.silent = number > 6
        return True

    script = FakeProbe(monkeypatch, is_refused)
    crash_evidence = Evidence(HOST, 1, lambda: gone.append(script.probes))
    crash_evidence.connection(False)
    await until(lambda: gone)
    assert gone == [7]


async def test_a_reconnection_stops_the_crash_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    """If the peer reconnects before the second refused probe, no crash is reported and probing stops."""
    gone: list[int] = []

    def is_refused(_number: int) -> bool:
        asyncio.get_running_loop().call_soon(crash_evidence.connection, True)
        return True

    script = FakeProbe(monkeypatch, is_refused)
    crash_evidence = Evidence(HOST, 1, lambda: gone.append(script.probes))
    crash_evidence.connection(False)
    await until(lambda: script.probes and crash_evidence._timer is None)
    assert (gone, script.probes, crash_evidence._probe) == ([], 1, None)


async def test_a_crash_of_a_peer_is_reported_once_and_a_second_crash_only_after_a_delay(port: int) -> None:
    """A peer is reported as crashed, reconnects, and loses its connection again at once. The second round of probes
    starts at least `TRY_SECONDS` after the first, which limits the rate of reports."""
    gone: list[float] = []
    loop = asyncio.get_running_loop()
    crash_evidence = Evidence(HOST, port, lambda: gone.append(loop.time()))
    first_loss = loop.time()  # A busy machine can delay the first report, so the delay does not count from it.
    crash_evidence.connection(False)
    crash_evidence.connection(False)
    await until(lambda: len(gone) == 1)
    crash_evidence.connection(True)
    crash_evidence.connection(False)
    await until(lambda: len(gone) == 2)
    assert gone[1] - first_loss >= module.TRY_SECONDS + BETWEEN_SECONDS
    crash_evidence.close()


@pytest.mark.parametrize("host", ["localhost", "no.such.host.invalid", "", "::1", "256.1.1.1", "h\0st"])
async def test_a_host_name_or_invalid_address_is_no_evidence_that_a_peer_has_crashed(host: str, port: int) -> None:
    """A peer counts as crashed if its port refuses a test connection. That check needs a valid IP address, so it
    reports no crash for a host name or an invalid address."""
    results: list[bool] = []
    probe = Probe(host, port, results.append)
    probe.start()
    await until(lambda: results)
    # For `::1` either result is allowed, because the machine may lack IPv6.
    assert results == [False] or host == "::1"


async def test_a_connection_attempt_that_times_out_is_no_evidence_that_a_peer_has_crashed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Only a refused connection shows that a peer has crashed. Here the port neither accepts nor refuses, like a host
    behind a network partition."""
    monkeypatch.setattr(module, "CONNECT_SECONDS", 0.05)
    with socket.socket() as listener:
        listener.bind((HOST, 0))
        # A full accept queue makes further connection attempts time out.
        listener.listen(0)
        callers = []
        for _ in range(4):
            caller = socket.socket()
            caller.setblocking(False)
            caller.connect_ex(listener.getsockname())
            callers.append(caller)
        results: list[bool] = []
        probe = Probe(HOST, listener.getsockname()[1], results.append)
        probe.start()
        assert results == []
        await until(lambda: results)
        assert results == [False]
        for caller in callers:
            caller.close()
