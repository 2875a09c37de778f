"""Runs each agent in its own network namespace, as in tests/netns, so that links can be cut or lose packets.

This needs root. No packet leaves the namespaces, and they are removed at the end.
"""

from __future__ import annotations

import http.client
import socket
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from agents import Agent, Cluster, names, shared_flags
from bench import Bench
from failed import Failed

from tests.netns.machines import Inside
from tests.netns.network import Network, between, enter

ADDRESS = "10.77.0.{number}"
TRIP_SECONDS = 30.0
"""An upper bound for a round trip, even with packet loss."""


class NamespaceHandler(urllib.request.HTTPHandler):
    """Sends requests to the loopback interface of a namespace."""

    def __init__(self, namespace: str) -> None:
        super().__init__()
        self._namespace = namespace

    def http_open(self, req: urllib.request.Request) -> http.client.HTTPResponse:
        port = int(req.host.rpartition(":")[2])
        # `Inside` has its own timeout.
        return self.do_open(lambda host, timeout=0.0, **_: Inside(self._namespace, port), req)


class NamespaceAgent(Agent):
    """`meshcron up` on one machine of a network, with the default ports."""

    def __init__(self, namespace: str, name: str, directory: Path, bytecode: Path, *flags: str) -> None:
        super().__init__(name, directory, bytecode, *flags)
        self.namespace = namespace
        self._opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), NamespaceHandler(namespace))

    def _command_line(self) -> list[str]:
        """The command line. The agent dies with this process, because it would be unreachable afterwards."""
        return ["ip", "netns", "exec", self.namespace, "setpriv", "--pdeathsig", "KILL", *super()._command_line()]


class Lan(Cluster):
    """A cluster in which each agent has its own machine."""

    def __init__(self, network: Network, agents: list[NamespaceAgent]) -> None:
        super().__init__(list(agents))
        self.network = network
        self._namespaces = [agent.namespace for agent in agents]

    def cut(self, agent: Agent) -> tuple[float, float]:
        """Cut the agent off in both directions. Returns when the cut began, and how many seconds it took."""
        ways = between([agent.name], [other.name for other in self.others(agent)])
        began = time.perf_counter()
        self.network.cut(ways)
        return began, time.perf_counter() - began

    def trips(self, gap_seconds: float, over: Callable[[], bool]) -> list[float]:
        """Time round trips of one byte over bare TCP between the first two machines, in seconds, until `over()`. This
        thread serves both ends, so only the packets wait for a processor."""
        here, there = self._namespaces[:2]
        near, far = connected(here, there, ADDRESS.format(number=2))
        took = []
        with near, far:
            while not over():
                began = time.perf_counter()
                for one, other in ((near, far), (far, near)):
                    one.send(b"x")
                    other.recv(1)
                took.append(time.perf_counter() - began)
                time.sleep(gap_seconds)
        return took


def inside[Made](namespace: str, make: Callable[[], Made]) -> Made:
    """Call `make` in a thread that enters the namespace. A socket stays in the namespace where it was created."""
    made: list[Made] = []

    def enter_and_make() -> None:
        enter(namespace)
        made.append(make())

    thread = threading.Thread(target=enter_and_make)
    thread.start()
    thread.join()
    if not made:
        raise Failed(f"no socket in {namespace}")
    return made[0]


def connected(here: str, there: str, address: str) -> tuple[socket.socket, socket.socket]:
    """Both ends of a connection from one namespace to this address in another one."""
    with inside(there, lambda: socket.create_server((address, 0))) as server:
        near = inside(here, lambda: socket.create_connection(server.getsockname(), TRIP_SECONDS))
        far, _ = server.accept()
    for end in (near, far):
        end.settimeout(TRIP_SECONDS)
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return near, far


@contextmanager
def running(bench: Bench, name: str) -> Iterator[Lan]:
    """Run the column's agents on the network `name` as one cluster in which all vote. Removes both at the end."""
    network = Network(name)
    try:
        network.start()
        lan = Lan(network, namespace_agents(network, bench, bench.directory / name))
        try:
            lan.start()
            lan.wait_until_formed()
            yield lan
        finally:
            lan.stop()
    except AssertionError as failure:  # `Network` reports its failures by assertions
        raise Failed(str(failure)) from failure
    finally:
        network.close()


def namespace_agents(network: Network, bench: Bench, directory: Path) -> list[NamespaceAgent]:
    """Create a machine and an agent for each of the column's agents. They find each other by mDNS."""
    directory.mkdir(parents=True)
    flags, agents = shared_flags(directory), []
    for number, name in enumerate(names(bench.goals.agents), start=1):
        network.add(name, ADDRESS.format(number=number))
        agents.append(NamespaceAgent(network.namespace(name), name, directory / name, bench.bytecode, *flags))
    return agents
