"""Connecting to a host with several addresses. tests/netns/test_http_connections.py has the faulty networks."""

from __future__ import annotations

import socket

import psutil
import pytest

from meshcron.connecting import connect


@pytest.fixture
def addresses():
    """Addresses on loopback, by how they treat a new connection. A listener with a full queue drops its packets."""
    with (
        socket.create_server(("127.0.0.1", 0)) as accepting,
        socket.create_server(("127.0.0.1", 0), backlog=0) as full,
        socket.create_connection(full.getsockname()),
        socket.socket() as closed,
    ):
        closed.bind(("127.0.0.1", 0))
        yield {"accepts": accepting.getsockname(), "drops": full.getsockname(), "refuses": closed.getsockname()}


def resolve_to(monkeypatch, addresses, behaviors):
    """An address that is `unsupported` has a protocol for which the kernel creates no socket."""
    results = [
        (socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_UDP * (name == "unsupported"), "", addresses.get(name))
        for name in behaviors.split()
    ]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: results)


@pytest.mark.parametrize("behaviors", ["accepts drops", "drops accepts", "unsupported refuses drops accepts refuses"])
def test_the_address_that_accepts_is_used_and_the_other_attempts_end(monkeypatch, addresses, behaviors):
    resolve_to(monkeypatch, addresses, behaviors)
    descriptors = psutil.Process().num_fds()
    with connect(("shop.test", 80), 20) as connection:
        assert (connection.getpeername(), connection.gettimeout()) == (addresses["accepts"], 20)
    assert psutil.Process().num_fds() <= descriptors


@pytest.mark.parametrize(
    ("behaviors", "seconds", "error"),
    [("refuses unsupported", None, ConnectionRefusedError), ("refuses drops", 0.01, TimeoutError)],
)
def test_the_error_is_that_of_the_first_address_or_a_timeout(monkeypatch, addresses, behaviors, seconds, error):
    resolve_to(monkeypatch, addresses, behaviors)
    with pytest.raises(error):
        connect(("shop.test", 80), seconds)
