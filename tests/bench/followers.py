"""Measures the agent's CPU use for 1,000 clients that follow `/v1/events` while there are no events."""

from __future__ import annotations

import resource
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from agents import Agent
from bench import Bench
from failed import Failed
from machine import cpu_ns
from table import Figure

CLIENTS = 1000
"""The most clients that an agent accepts."""

KEEP_ALIVE_SECONDS = 15.0
"""How often every client receives a keep-alive comment. A measurement lasts a multiple of this time."""

WATCH_SECONDS = 3 * KEEP_ALIVE_SECONDS

SETTLE_SECONDS = 3.0
RESPONSE_SECONDS = 30.0
SHARE_MAX = 0.05
COMMENT = b": nothing new"


def follow(agent: Agent) -> socket.socket:
    """Connect a client, and wait until its stream begins."""
    client = socket.create_connection(("127.0.0.1", agent.port), RESPONSE_SECONDS)
    client.sendall(
        f"GET /v1/events HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer {agent.token}\r\n\r\n".encode()
    )
    begin = client.recv(4096)
    if not begin.startswith(b"HTTP/1.1 200 "):
        raise Failed(f"/v1/events: {begin.decode(errors='replace')}")
    return client


@contextmanager
def following(agent: Agent) -> Iterator[None]:
    """Keep CLIENTS streams open. Raises Failed unless each has received a keep-alive and is still open at the end."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    with ExitStack() as streams:
        clients = [streams.enter_context(follow(agent)) for _ in range(CLIENTS)]
        yield
        alive = sum(map(is_alive, clients))
    if alive < CLIENTS:
        raise Failed(f"only {alive} of {CLIENTS} streams received a keep-alive and stayed open")


def is_alive(client: socket.socket) -> bool:
    """Whether a stream has received a keep-alive, and the agent has not closed it."""
    client.setblocking(False)
    received = b""
    try:
        while chunk := client.recv(4096):
            received += chunk
    except OSError as error:
        return isinstance(error, BlockingIOError) and COMMENT in received
    return False


def share(agent: Agent) -> float:
    """The share of one processor that all threads of the agent use together."""
    time.sleep(SETTLE_SECONDS)
    began, used = time.perf_counter(), cpu_ns(agent.pid)
    time.sleep(WATCH_SECONDS)
    return (cpu_ns(agent.pid) - used) / 1e9 / (time.perf_counter() - began)


def measure(bench: Bench) -> Iterator[Figure]:
    """Measure the same agent first without clients, and then with them."""
    with bench.running("followers") as cluster:
        agent = cluster.leader_agent
        alone = share(agent)
        with following(agent):
            followed = share(agent)
    yield Figure(
        f"{CLIENTS:,} clients on /v1/events, nothing happens",
        f"{followed:.1%} of a processor",
        f"<= {SHARE_MAX:.0%}",
        f"no clients {alone:.1%}",
        followed <= SHARE_MAX,
    )
