"""Sends an HTTP request to a user's URL, but only to addresses that this agent may reach.

The name is resolved once, and the connection goes to one of the checked addresses. So a later change of the name (DNS
rebinding) has no effect.
"""

from __future__ import annotations

import asyncio
import base64
import socket
import ssl
from collections.abc import Collection, Mapping
from http import HTTPStatus
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Any
from urllib.parse import SplitResult, unquote, urljoin, urlsplit

from msgspec import Struct
from tornado.httpclient import HTTPClientError, HTTPRequest
from tornado.httputil import HTTPHeaders
from tornado.netutil import Resolver
from tornado.simple_httpclient import HTTPTimeoutError, SimpleAsyncHTTPClient

from meshcron.domain.notices import Receiver
from meshcron.errors import InvalidRequest
from meshcron.runtime.notify import Undelivered, is_permanent_http
from meshcron.runtime.notify.redaction import RESPONSE_BYTES, quoted, secrets_of, url_secrets
from meshcron.text.receivers import check_web_url
from meshcron.version import RELEASE

SECONDS_MAX = 10.0
"""The timeout of the whole request, redirects included."""

ANSWER_BYTES_MAX = 1024 * 1024
"""The most bytes read of an answer. Only its status counts."""

REDIRECTS_MAX = 3

REDIRECTS = frozenset({301, 302, 303, 307, 308})


class _Forbidden(OSError):
    """This agent may not connect to the address."""


class _Answer(Struct):
    """The part of the server's answer that has arrived."""

    status: int = 0
    """0 = no status has arrived."""
    reason: str = ""
    headers: HTTPHeaders = HTTPHeaders()
    begin: bytes = b""


class _CheckedResolver(Resolver):
    """A resolver that drops loopback, link-local, unspecified and multicast addresses."""

    def initialize(self, listed: Collection[str]) -> None:
        """`listed`: networks that are allowed all the same."""
        self._listed = [ip_network(each) for each in listed]

    async def resolve(
        self, host: str, port: int, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[tuple[int, Any]]:
        """The allowed addresses of a host. Raises OSError where there is none."""
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(host, port, family=family, type=socket.SOCK_STREAM)
        allowed = [(int(kind), address) for kind, _, _, _, address in found if self._may_reach(str(address[0]))]
        if not allowed:
            near = str(found[0][4][0])
            raise _Forbidden(f"{near} is a loopback or link-local address; allow it with notify_local")
        return allowed

    def _may_reach(self, text: str) -> bool:
        address: IPv4Address | IPv6Address = ip_address(text.partition("%")[0])
        if isinstance(address, IPv6Address) and address.ipv4_mapped:
            address = address.ipv4_mapped
        near = address.is_loopback or address.is_link_local or address.is_unspecified or address.is_multicast
        return not near or any(address in network for network in self._listed)


class HttpClient:
    """Sends requests. `listed`: loopback and link-local networks that it may reach."""

    def __init__(self, listed: Collection[str]) -> None:
        self._listed = listed

    async def post(self, receiver: Receiver, url: str, headers: Mapping[str, str], body: bytes) -> None:
        """Send a body to a URL of the receiver, and return when the server has accepted it. Raises Undelivered."""
        try:
            async with asyncio.timeout(SECONDS_MAX):
                await self._post(receiver, url, headers, body)
        except TimeoutError:
            raise Undelivered(f"{_place(url)} did not answer within {SECONDS_MAX:g} s") from None

    async def _post(self, receiver: Receiver, url: str, headers: Mapping[str, str], body: bytes) -> None:
        method, secrets = "POST", secrets_of(receiver)
        for _ in range(REDIRECTS_MAX + 1):
            secrets += [*url_secrets(url), *_credentials(urlsplit(url)).get("Authorization", "").split()[1:]]
            answer = await self._ask(method, url, headers, body)
            if answer.status not in REDIRECTS or "Location" not in answer.headers:
                break
            if answer.status == HTTPStatus.SEE_OTHER:
                method = "GET"
            url = _redirected(url, answer.headers["Location"])
        else:
            raise Undelivered(f"{_place(url)} redirects more than {REDIRECTS_MAX} times")
        if not HTTPStatus.OK <= answer.status < HTTPStatus.MULTIPLE_CHOICES:
            said = quoted(f"{answer.reason}: {answer.begin.decode('utf-8', 'replace')}", secrets)
            raise Undelivered(
                f"{_place(url)} answered {answer.status} {said.rstrip(': ')}",
                is_refused=is_permanent_http(answer.status),
            )

    async def _ask(self, method: str, url: str, headers: Mapping[str, str], body: bytes) -> _Answer:
        """Send one request without following redirects. Errors after the answer's headers are ignored."""
        parts, answer = urlsplit(url), _Answer()

        def more_headers(line: str) -> None:
            if line.startswith("HTTP/"):  # once more after `100 Continue`
                _, status, *reason = line.strip().split(maxsplit=2)
                answer.status, answer.reason, answer.headers = int(status), " ".join(reason), HTTPHeaders()
            elif line.strip():
                answer.headers.parse_line(line)

        def more_body(chunk: bytes) -> None:
            answer.begin = (answer.begin + chunk)[:RESPONSE_BYTES]

        request = HTTPRequest(
            parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl(),
            method=method,
            headers={**headers, **_credentials(parts)},
            body=body if method == "POST" else None,
            follow_redirects=False,
            connect_timeout=SECONDS_MAX,
            request_timeout=SECONDS_MAX,
            user_agent=f"meshcron/{RELEASE}",
            decompress_response=False,
            header_callback=more_headers,
            streaming_callback=more_body,
        )
        resolver = _CheckedResolver(listed=self._listed)
        client = SimpleAsyncHTTPClient(force_instance=True, resolver=resolver, max_body_size=ANSWER_BYTES_MAX)
        try:
            await client.fetch(request, raise_error=True)
        except (OSError, HTTPClientError, UnicodeError) as error:
            if not answer.status:
                raise Undelivered(_why(error, url)) from None
        finally:
            client.close()
        return answer


def _redirected(url: str, location: str) -> str:
    """The target of a redirect. Raises Undelivered if it is not a web URL, or leads from https to http."""
    target = urljoin(url, location)
    try:
        check_web_url(target)
    except InvalidRequest:
        raise Undelivered(f"{_place(url)} redirects to something that is not a web server") from None
    if urlsplit(url).scheme == "https" and urlsplit(target).scheme != "https":
        raise Undelivered(f"{_place(url)} redirects to http, where everybody could read the message")
    return target


def _credentials(parts: SplitResult) -> dict[str, str]:
    if parts.username is None:
        return {}
    pair = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
    return {"Authorization": f"Basic {base64.b64encode(pair.encode()).decode()}"}


def _place(url: str) -> str:
    """Host and port of a URL: its path may be a secret."""
    return urlsplit(url).netloc.rpartition("@")[2]


def _why(error: Exception, url: str) -> str:
    place = _place(url)
    match error:
        case _Forbidden():
            return f"{place}: {error}"
        case socket.gaierror():
            return f"the name {urlsplit(url).hostname} cannot be looked up: {error.strerror}"
        case ConnectionRefusedError():
            return f"{place} refuses connections"
        case HTTPTimeoutError() | TimeoutError():
            return f"{place} did not answer within {SECONDS_MAX:g} s"
        case ssl.SSLCertVerificationError():
            return f"the certificate of {place} is not valid: {error.verify_message}"
        case ssl.SSLError():
            return f"{place} does not speak TLS: {error.reason}"
        case OSError() if error.strerror:
            return f"{place} cannot be reached: {error.strerror}"
        case _:
            return f"{place} broke off the connection"
