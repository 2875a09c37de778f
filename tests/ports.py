"""TCP ports that parallel tests never share.

The kernel gives a port that was just closed to any process that asks for port 0. A test could then find another agent
where it expects nothing, such as `recover` at the join port of a stopped voter. So each test process reserves a block
of ports that the kernel never assigns.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import cache
from itertools import cycle, islice

HERE = "127.0.0.1"

PORTS = range(11_000, 32_500)
"""Above the fixed ports of the agents in tests/released, and below ip_local_port_range."""

BLOCK_PORTS = 500
"""A process uses a port again only after all others of its block. 43 processes can run at once."""


def free_ports(hosts: Sequence[str], count: int) -> list[int]:
    """Ports that are free on all of these addresses, and that no parallel test gets, even after they are closed."""
    free = (port for port in islice(_own_ports(), BLOCK_PORTS - 1) if _is_free(hosts, port))
    ports = list(islice(free, count))
    assert len(ports) == count, "too few ports are free"
    return ports


def free_port() -> int:
    """One such port on 127.0.0.1."""
    return free_ports([HERE], 1)[0]


@cache
def _own_ports() -> Iterator[int]:
    """The ports of this process, in an endless cycle. The block is reserved while its first port stays bound."""
    for first in PORTS[::BLOCK_PORTS]:
        with suppress(OSError), socket.socket() as reservation:
            reservation.bind((HERE, first))
            reservation.detach()  # open until the process ends
            return cycle(range(first + 1, first + BLOCK_PORTS))
    raise AssertionError("all blocks of ports are reserved")


def _is_free(hosts: Sequence[str], port: int) -> bool:
    with suppress(OSError), ExitStack() as probes:
        for host in hosts:
            probes.enter_context(socket.socket()).bind((host, port))
        return True
    return False
