"""Rejects requests that a page of another site makes through a user's browser.

Such a page has three ways to reach an agent on the LAN or on loopback. Against DNS rebinding, `Host` must be one of our
names, or the address that the request was sent to. Against a cross-site form or fetch, `Origin` and `Sec-Fetch-Site`
must show our own origin. Against a "simple" request without preflight, a body without a token must be application/json.
"""

from __future__ import annotations

from ipaddress import ip_address
from urllib.parse import urlsplit

from tornado.http1connection import HTTP1Connection
from tornado.httputil import HTTPHeaders, HTTPServerRequest

from meshcron.api.access.settings import ApiSettings
from meshcron.errors import Forbidden, Unsupported
from meshcron.systemd import how_to_add
from meshcron.text import values

OWN_SITES = frozenset({"same-origin", "none"})
"""The values of `Sec-Fetch-Site` for requests from our own pages or from the address bar."""

JSON_TYPE = "application/json"


def check_origin(request: HTTPServerRequest, settings: ApiSettings) -> None:
    """Raises Forbidden for a request under a foreign name or from a foreign page."""
    hosts = settings.allowed_hosts
    named = request.host.lower() in hosts or request.host_name.rstrip(".") in hosts
    if not named and not _host_is_local_address(request):
        name = request.host_name or "NAME"
        raise Forbidden(f"{name!r} is not a name or address of this agent. Try: {how_to_add('api_names', name)}")
    headers = request.headers
    origin = headers.get("Origin")
    if origin is not None and not _is_own(origin, request) and not _is_public(origin, settings):
        raise Forbidden(
            "Origin does not match this agent: cross-origin requests are not allowed. "
            "Behind a reverse proxy, set public_url to the address that users open"
        )
    site = headers.get("Sec-Fetch-Site")
    if site is not None and site not in OWN_SITES and not _is_link(request):
        raise Forbidden("Sec-Fetch-Site indicates a cross-site request, which is not allowed")


def check_signed_in(request: HTTPServerRequest) -> None:
    """Raises Forbidden for a write that has only a cookie and does not name its origin. Browsers also send cookies with
    requests from other sites, but they always name the origin of a write."""
    headers = request.headers
    if request.method not in ("GET", "HEAD") and "Origin" not in headers and "Sec-Fetch-Site" not in headers:
        raise Forbidden("a write with a cookie requires an Origin header; scripts should send a token instead")


def check_media_type(headers: HTTPHeaders, *, auth_on: bool) -> None:
    """Raises Unsupported for a compressed body, or for a body that a page of another site could have sent.

    A client with a token may use any media type, as Dkron's quick start does, because other sites have no token. With
    authentication off, any type is allowed only without a cookie and without `Origin`.
    """
    if headers.get("Content-Encoding", "identity").lower() != "identity":
        raise Unsupported("Content-Encoding", "compressed bodies are not supported", "send uncompressed JSON")
    if auth_on or ("Cookie" not in headers and "Origin" not in headers):
        return
    media_type = headers.get("Content-Type", "").partition(";")[0].strip().lower()
    if media_type != JSON_TYPE:
        raise Unsupported(
            "Content-Type", f"a body without a token must be {JSON_TYPE}", f"send the header Content-Type: {JSON_TYPE}"
        )


def _host_is_local_address(request: HTTPServerRequest) -> bool:
    """Whether `Host` is the local address of the connection. That address is allowed without configuration.

    DNS rebinding cannot use this, because the browser sends the attacker's host name, whatever it resolves to. A
    browser sends our address for our own pages and for cross-origin requests. `Origin` and `Sec-Fetch-Site` reveal the
    latter, even from another port of this machine. One risk remains, as with a configured address: a page that is still
    open from another network, where another machine had this address.
    """
    connection = request.connection
    if not isinstance(connection, HTTP1Connection) or connection.stream.socket is None:
        return False
    try:
        host = ip_address(request.host_name.removeprefix("[").removesuffix("]"))
        return host == ip_address(connection.stream.socket.getsockname()[0])
    except ValueError, OSError:
        return False


def _is_own(origin: str, request: HTTPServerRequest) -> bool:
    try:
        parts = urlsplit(origin)
    except ValueError:
        return False
    return parts.scheme == request.protocol and parts.netloc.lower() == request.host.lower()


def _is_public(origin: str, settings: ApiSettings) -> bool:
    """Whether this is the origin of `public_url`. A reverse proxy may have changed both the scheme and `Host`."""
    return bool(settings.public_url) and origin == values.origin(settings.public_url)


def _is_link(request: HTTPServerRequest) -> bool:
    """Whether a user followed a link to us. Such a request changes nothing, and no other page can read the response."""
    headers = request.headers
    return (
        request.method in ("GET", "HEAD")
        and headers.get("Sec-Fetch-Mode") == "navigate"
        and headers.get("Sec-Fetch-Dest") == "document"
    )
