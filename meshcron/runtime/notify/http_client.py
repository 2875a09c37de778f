"""Sends a request to a user's URL, follows redirects, and decides whether the server has accepted it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import closing
from http import HTTPStatus
from urllib.parse import SplitResult, urljoin, urlsplit

from tornado.http1connection import HTTP1Connection, HTTP1ConnectionParameters
from tornado.httputil import HTTPHeaders, HTTPMessageDelegate, RequestStartLine, ResponseStartLine
from tornado.iostream import IOStream

from meshcron.domain.notices import Receiver
from meshcron.errors import InvalidRequest
from meshcron.http_urls import basic_credentials, is_same_server, kept_on_https, login_header, place
from meshcron.runtime.notify import Undelivered, connections, http_failure, retry_after_us
from meshcron.runtime.notify.redaction import RESPONSE_BYTES, quoted, secrets_of, url_secrets
from meshcron.text.receivers import check_web_url
from meshcron.version import RELEASE

SECONDS_MAX = 10.0
"""The timeout of the whole request, including redirects."""

RESPONSE_BYTES_MAX = 1024 * 1024
"""Maximum number of bytes read from a response."""

REDIRECTS_MAX = 3

REDIRECTS = frozenset({301, 302, 303, 307, 308})


class _Response(HTTPMessageDelegate):
    """Collects an HTTP response as it arrives."""

    def __init__(self) -> None:
        self.status = 0
        """The HTTP status, or 0 until the headers have arrived."""
        self.reason = ""
        self.headers = HTTPHeaders()
        self.body = b""

    def headers_received(self, start_line: RequestStartLine | ResponseStartLine, headers: HTTPHeaders) -> None:
        assert isinstance(start_line, ResponseStartLine)
        self.status, self.reason, self.headers = start_line.code, start_line.reason or "", headers

    def data_received(self, chunk: bytes) -> None:
        self.body = (self.body + chunk)[:RESPONSE_BYTES]


class HttpClient:
    """The HTTP client for notifications. `listed` are the loopback and link-local networks that it may connect to."""

    def __init__(self, listed: Collection[str], wall_clock_us: Callable[[], int]) -> None:
        self._resolver = connections.CheckedResolver(listed=listed)
        self._wall_clock_us = wall_clock_us

    async def send(self, receiver: Receiver, url: str, headers: Mapping[str, str], body: bytes | None) -> bytes:
        """POST a body to a URL of the receiver, or GET the URL if `body` is None.

        Returns the start of the response. Raises Undelivered.
        """
        parts = urlsplit(url)
        try:
            async with asyncio.timeout(SECONDS_MAX):
                return await self._follow(receiver, parts, headers, body)
        except TimeoutError:
            proxy = connections.proxy_for(parts)
            route = f" through the proxy {place(proxy)}" if proxy else ""
            raise Undelivered(f"the request to {place(parts)}{route} timed out after {SECONDS_MAX:g} s") from None

    async def _follow(
        self, receiver: Receiver, url: SplitResult, headers: Mapping[str, str], body: bytes | None
    ) -> bytes:
        secrets, first = secrets_of(receiver), url
        for _ in range(REDIRECTS_MAX + 1):
            secrets += [*url_secrets(url.geturl()), basic_credentials(url)]
            login = login_header(url)
            own = login_header(first) | login | dict(receiver.headers) if is_same_server(first, url) else login
            response = await self._request(url, {**headers, **own}, body, receiver.ca)
            if response.status not in REDIRECTS or "Location" not in response.headers:
                break
            url = _redirected(url, response)
        else:
            raise Undelivered(f"{place(url)} redirects more than {REDIRECTS_MAX} times")
        if not HTTPStatus.OK <= response.status < HTTPStatus.MULTIPLE_CHOICES:
            quote = quoted(f"{response.reason}: {response.body.decode('utf-8', 'replace')}", secrets)
            error = f"{place(url)} returned {response.status} {quote}".rstrip(": ")
            delay_us = retry_after_us(response.headers.get("Retry-After", ""), self._wall_clock_us())
            raise http_failure(error, response.status, delay_us, is_ping=receiver.kind == "ping")
        return response.body

    async def _request(self, url: SplitResult, headers: Mapping[str, str], body: bytes | None, ca: str) -> _Response:
        """Send one request without following redirects. Errors after the response's headers are ignored."""
        proxy, response = connections.proxy_for(url), _Response()
        target = (url.path or "/") + (f"?{url.query}" if url.query else "")
        all_headers = HTTPHeaders({"Host": place(url), "User-Agent": f"meshcron/{RELEASE}", "Connection": "close"})
        all_headers.update(headers if body is None else {**headers, "Content-Length": str(len(body))})
        if proxy and url.scheme == "http":
            target = f"http://{place(url)}{target}"
            all_headers.update(login_header(proxy, "Proxy-Authorization"))
        try:
            with closing(await connections.connect(url, proxy, self._resolver, ca)) as stream:
                await _exchange(stream, target, all_headers, body, response)
        except connections.FAILURES as error:
            if not response.status:
                raise Undelivered(connections.explained(error, url)) from None
        if not response.status:
            raise Undelivered(f"{place(url)} closed the connection unexpectedly")
        if proxy and response.status == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:
            raise connections.proxy_refusal(proxy, response.status, place(url))
        return response


async def _exchange(
    stream: IOStream, target: str, headers: HTTPHeaders, body: bytes | None, response: _Response
) -> None:
    limits = HTTP1ConnectionParameters(no_keep_alive=True, max_body_size=RESPONSE_BYTES_MAX)
    connection = HTTP1Connection(stream, is_client=True, params=limits)
    connection.write_headers(RequestStartLine("GET" if body is None else "POST", target, "HTTP/1.1"), headers, body)
    connection.finish()
    await connection.read_response(response)


def _redirected(url: SplitResult, response: _Response) -> SplitResult:
    """Return the URL to which a redirect sends the request next. Raises Undelivered if it must not be followed.

    307 and 308 are followed, because they ask for the same body again. 301 and 302 are followed only if the path stays
    the same. A request never leaves https.
    """
    try:
        text = urljoin(url.geturl(), response.headers["Location"])
        check_web_url(text)
    except InvalidRequest, ValueError:
        raise Undelivered(f"{place(url)} redirects to something that is not a web server") from None
    target = kept_on_https(url, urlsplit(text), is_repeated=True)
    if target is None:
        raise Undelivered(f"{place(url)} redirects to http, which would send the message unencrypted")
    has_moved = response.status != HTTPStatus.SEE_OTHER and target.path.rstrip("/") == url.path.rstrip("/")
    if not has_moved and response.status not in {HTTPStatus.TEMPORARY_REDIRECT, HTTPStatus.PERMANENT_REDIRECT}:
        raise Undelivered(
            f"{place(url)} returned {response.status} with a redirect to another page, such as a sign-in page; use a "
            "URL that accepts the message directly",
            is_final=True,
        )
    return target
