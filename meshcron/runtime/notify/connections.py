"""Opens HTTP connections for webhooks, directly or through a proxy, and blocks forbidden addresses.

For a direct connection the name is resolved once, and the connection goes to one of the checked addresses. So DNS
rebinding has no effect. A proxy resolves the name again, by its own rules.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import Collection, Sequence
from contextlib import closing, suppress
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from urllib.parse import SplitResult

from tornado.httputil import HTTPInputError, parse_response_start_line
from tornado.iostream import IOStream, StreamClosedError, UnsatisfiableReadError

from meshcron import http_urls
from meshcron.connecting import Address, attempts
from meshcron.http_urls import UnusableProxy, login_header, place, port_of
from meshcron.runtime.notify import Undelivered, tls
from meshcron.tls import client_context

LOOKUP_SECONDS = 3.0
"""The timeout for resolving a name that the proxy connects to. A network with a proxy often has no public DNS."""

POLL_SECONDS = 0.02
"""How often the attempts to connect are checked. Unlike a thread that waits for them, a task can be cancelled."""

HEADER_BYTES_MAX = 64 * 1024

FAILURES = (OSError, HTTPInputError, UnsatisfiableReadError, UnicodeError)
"""The exceptions that a request raises if the network or the server fails."""


class _Forbidden(OSError):
    """The address is one that webhooks are not allowed to connect to."""

    def __init__(self, address: str) -> None:
        super().__init__(f"{address} is a loopback or link-local address; allow it with notify_local")


class CheckedResolver:
    """A resolver that drops loopback, link-local, unspecified and multicast addresses."""

    def __init__(self, listed: Collection[str]) -> None:
        """Set up the resolver. Addresses in the `listed` networks are allowed even if they would otherwise be
        dropped."""
        self._listed = [ip_network(network) for network in listed]

    async def resolve(self, host: str, port: int) -> list[Address]:
        """Resolve a host to its allowed addresses. Raises OSError if there are none."""
        found = await _addresses(host, port)
        allowed = [address for address in found if self._may_reach(str(address[4][0]))]
        if not allowed:
            raise _Forbidden(str(found[0][4][0]))
        return allowed

    async def check_all(self, host: str) -> None:
        """Raise OSError if any known address of a host is forbidden, because a proxy may choose any of them."""
        with suppress(socket.gaierror, TimeoutError):
            async with asyncio.timeout(LOOKUP_SECONDS):
                found = await _addresses(host, None)
            for *_, address in found:
                if not self._may_reach(str(address[0])):
                    raise _Forbidden(str(address[0]))

    def _may_reach(self, text: str) -> bool:
        address: IPv4Address | IPv6Address = ip_address(text.partition("%")[0])
        if isinstance(address, IPv6Address) and address.ipv4_mapped:
            address = address.ipv4_mapped
        near = address.is_loopback or address.is_link_local or address.is_unspecified or address.is_multicast
        return not near or any(address in network for network in self._listed)


def proxy_for(url: SplitResult) -> SplitResult | None:
    """Return the proxy that the agent's environment variables configure for a URL, if any. Raises Undelivered."""
    try:
        return http_urls.proxy_for(url, os.environ)
    except UnusableProxy as error:
        raise Undelivered(f"the agent's {error}") from None


async def _addresses(host: str, port: int | None) -> Sequence[Address]:
    return await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)


async def _stream_to(addresses: Sequence[Address]) -> IOStream:
    with closing(attempts(addresses, 0)) as results:
        while not (connection := next(results)):  # noqa: ASYNC110 - see POLL_SECONDS
            await asyncio.sleep(POLL_SECONDS)
    return IOStream(connection)


async def connect(url: SplitResult, proxy: SplitResult | None, resolver: CheckedResolver, ca: str) -> IOStream:
    """Open a connection to a URL's server, with TLS for https. Raises Undelivered, or one of FAILURES."""
    host, port = url.hostname or "", port_of(url)
    context = await asyncio.to_thread(client_context, ca=ca) if url.scheme == "https" else None
    if proxy is None:
        stream = await _stream_to(await resolver.resolve(host, port))
    else:
        await resolver.check_all(host)
        try:
            stream = await _stream_to(await _addresses(proxy.hostname or "", port_of(proxy)))
        except FAILURES as error:
            raise Undelivered(explained(error, proxy, "the proxy ")) from None
    if context is None:
        return stream
    with stream.socket.dup() as handle:  # during the handshake, Tornado offers no other way to abort
        try:
            if proxy is not None:
                await _open_tunnel(stream, f"[{host}]:{port}" if ":" in host else f"{host}:{port}", proxy)
            return await stream.start_tls(server_side=False, ssl_options=context, server_hostname=host)
        except BaseException:
            with suppress(OSError):
                handle.shutdown(socket.SHUT_RDWR)
            if stream.socket is not None:
                stream.close()
            raise


async def _open_tunnel(stream: IOStream, target: str, proxy: SplitResult) -> None:
    headers = {"Host": target, **login_header(proxy, "Proxy-Authorization")}
    lines = [f"CONNECT {target} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items()), "", ""]
    await stream.write("\r\n".join(lines).encode())
    head = await stream.read_until_regex(rb"\r?\n\r?\n", max_bytes=HEADER_BYTES_MAX)
    status = parse_response_start_line(head.decode("latin-1").splitlines()[0]).code
    if status // 100 != 2:
        raise proxy_refusal(proxy, status, target)


def proxy_refusal(proxy: SplitResult, status: int, target: str) -> Undelivered:
    """Build the error for a request that the proxy rejected.

    The error counts as temporary, because the notification itself is not at fault.
    """
    remedy = "check the proxy's login and rules, or set no_proxy"
    return Undelivered(f"the proxy {place(proxy)} returned {status} for {target}; {remedy}")


def explained(error: BaseException, url: SplitResult, prefix: str = "") -> str:
    """Describe why the connection to a server failed. `prefix` is put before the server's name."""
    server = prefix + place(url)
    if isinstance(error, StreamClosedError) and error.real_error:
        error = error.real_error
    match error:
        case _Forbidden():
            return f"{server}: {error}"
        case socket.gaierror():
            return f"cannot resolve {url.hostname}: {error.strerror}"
        case ConnectionRefusedError():
            return f"{server} refuses connections"
        case ssl.SSLError():
            return tls.explained(error, server)
        case OSError() if error.strerror:
            return f"{server} cannot be reached: {error.strerror}"
        case _:
            return f"{server} closed the connection unexpectedly"
