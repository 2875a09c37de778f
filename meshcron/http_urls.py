"""What a URL means for the request of an HTTP job or a webhook: its proxy, its login, and where a redirect may lead.

The program of an HTTP job imports this module, so it may use only the standard library.
"""

import base64
from collections.abc import Mapping
from contextlib import suppress
from http.client import HTTP_PORT, HTTPS_PORT, HTTPException
from ipaddress import ip_address, ip_network
from urllib.parse import SplitResult, unquote_to_bytes, urlsplit
from urllib.request import proxy_bypass_environment  # type: ignore[attr-defined]  # the stubs lack it


class UnusableProxy(HTTPException):
    """A variable names a proxy that cannot be used. The message does not quote it, because it may hold a password."""


def place(url: SplitResult) -> str:
    """Return a URL's host and port, for error messages. Its other parts may be secret."""
    return url.netloc.rpartition("@")[2]


def port_of(url: SplitResult) -> int:
    """Return a URL's port, or that of its scheme."""
    return url.port or (HTTPS_PORT if url.scheme == "https" else HTTP_PORT)


def basic_credentials(url: SplitResult) -> str:
    """Encode a URL's login for Basic authentication; "" if it has none. `TOKEN@` is a user with an empty password."""
    login = unquote_to_bytes(url.netloc.rpartition("@")[0])  # a variable with a whole login has its ":" escaped
    return base64.b64encode(login if b":" in login else login + b":").decode() if login else ""


def login_header(url: SplitResult, name: str = "Authorization") -> dict[str, str]:
    """Return the header for a URL's login, if it has one."""
    credentials = basic_credentials(url)
    return {name: f"Basic {credentials}"} if credentials else {}


def proxy_for(url: SplitResult, env: Mapping[str, str], *, fallback: str = "") -> SplitResult | None:
    """Return the proxy that the variables in `env` name for a URL, if any. Raises UnusableProxy.

    `fallback` is the variable that counts if that of the URL's scheme is empty.
    """
    name = f"{url.scheme}_proxy"
    if fallback and not _variable(env, name):
        name = fallback
    text = _variable(env, name)
    if not text or _is_exempt(url, _variable(env, "no_proxy")):
        return None
    with suppress(ValueError):
        proxy = urlsplit(text if "://" in text else f"http://{text}")
        has_cut_login = text.count("@") > proxy.netloc.count("@")  # by a "/" in the password
        has_host = bool((proxy.hostname or "").encode("idna")) and " " not in place(proxy)
        if proxy.scheme == "http" and has_host and proxy.port != 0 and not has_cut_login:
            return proxy
    raise UnusableProxy(f"{name} is not an HTTP proxy; use http://HOST:PORT, or set no_proxy")


def _variable(env: Mapping[str, str], name: str) -> str:
    """Read a variable in any case. Lower case wins, even if it is empty."""
    return env.get(name, next((env[other] for other in env if other.lower() == name), "")).strip()


def _is_exempt(url: SplitResult, no_proxy: str) -> bool:
    """Whether `no_proxy` lists a URL's host, its domain or its network. urllib compares only names."""
    entries = no_proxy.replace(",", " ").split()
    for entry in entries:
        with suppress(ValueError):
            if ip_address(url.hostname or "") in ip_network(entry, strict=False):
                return True
    return bool(proxy_bypass_environment(place(url), {"no": ",".join(entries)}))


def is_same_server(url: SplitResult, target: SplitResult) -> bool:
    """Whether a redirect stays on its server, so that the login and the headers may be sent again.

    A change from http to https on the default ports stays on the server.
    """
    is_upgrade = (port_of(url), port_of(target), target.scheme) == (HTTP_PORT, HTTPS_PORT, "https")
    return url.hostname == target.hostname and (port_of(url) == port_of(target) or is_upgrade)


def kept_on_https(url: SplitResult, target: SplitResult, *, is_repeated: bool) -> SplitResult | None:
    """Return the URL at which a redirect continues, or None if the request would have to leave https.

    An application behind a proxy that terminates TLS names its own pages with http, so those are requested with
    https. That leads nowhere if the request `is_repeated` with its method, and the page is the same.
    """
    if (url.scheme, target.scheme) != ("https", "http"):
        return target
    is_own = url.hostname == target.hostname and port_of(target) in {HTTP_PORT, port_of(url)}
    is_loop = is_repeated and (url.path or "/", url.query) == (target.path or "/", target.query)
    return target._replace(scheme="https", netloc=url.netloc) if is_own and not is_loop else None
