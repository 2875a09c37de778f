"""Checks, formats and resolves hosts and ports."""

from __future__ import annotations

import asyncio
import re
import socket

from meshcron.text.values import PORT_MAX

NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,252}")


def is_address(host: str) -> bool:
    """Whether `host` is an IPv4 or IPv6 address, which needs no lookup."""
    return any(_parses(host, family) for family in (socket.AF_INET, socket.AF_INET6))


def is_name(host: str) -> bool:
    """Whether `host` is a valid host name, which needs a lookup."""
    return NAME.fullmatch(host) is not None and not host.rstrip(".").rpartition(".")[2].isdecimal()


def are_ports(*ports: int) -> bool:
    """Whether all arguments are valid port numbers. 0 stands for an unknown port and is not valid."""
    return all(0 < port <= PORT_MAX for port in ports)


def endpoint(host: str, port: int) -> str:
    """Format a host and port as a ZeroMQ endpoint."""
    return f"tcp://[{host}]:{port}" if ":" in host else f"tcp://{host}:{port}"


async def resolve(host: str) -> str:
    """Resolve a host to one address, preferring IPv4. Raises OSError or UnicodeError if it has none."""
    return host if is_address(host) else (await resolve_all(host))[0]


async def resolve_all(host: str) -> list[str]:
    """Resolve a host to all its addresses, IPv4 first. Raises OSError or UnicodeError if it has none.

    libzmq could resolve names itself, but would block its only I/O thread while doing so.
    """
    found = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    found.sort(key=lambda address_info: address_info[0] != socket.AF_INET)
    return list(dict.fromkeys(str(address_info[4][0]) for address_info in found))


def _parses(host: str, family: int) -> bool:
    try:
        socket.inet_pton(family, host)
    except OSError, ValueError:
        return False
    return True
