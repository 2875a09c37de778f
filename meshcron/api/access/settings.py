"""The settings of the HTTP API: the agent's names, authentication, and request size limits."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from urllib.parse import urlsplit

from msgspec import Struct

from meshcron.domain.constants import Role

BODY_BYTES_MAX = 1024 * 1024
"""The largest request body of any route."""

HEADER_BYTES_MAX = 16 * 1024
"""The limit for all header names and values together, and also for the URL. nginx and node allow 8-16 KiB."""

EVERY_ADDRESS = frozenset({"", "0.0.0.0", "::", "[::]", "*"})
"""Wildcard listen addresses. They are not allowed host names, because browsers reach loopback services as `0.0.0.0`."""


class ProxySettings(Struct, frozen=True):
    """Reverse proxies that authenticate users (proxy.py)."""

    networks: tuple[str, ...] = ()
    """The networks of the proxies. If empty, no proxy header is trusted."""
    user_header: str = ""
    groups_header: str = ""
    roles: Mapping[str, Role] = {}
    """Group -> role."""


class ApiSettings(Struct, frozen=True, kw_only=True):
    """The settings that do not change while the agent runs."""

    agent: str
    """Name of this agent, sent as `X-Whom`."""
    allowed_hosts: frozenset[str]
    """The allowed values of `Host`, in lower case, with or without port (see `allowed_hosts`)."""
    public_url: str = ""
    """Where users open the web UI through a reverse proxy; "" = not set. Its origin counts as our own."""
    node_id: str = ""
    """This agent's node ID. A token with another node ID is not valid here."""
    auth_on: bool = True
    """If false, every caller is an admin. Host, Origin and media type are still checked."""
    trust_lan: bool = False
    """With `auth_on` False, also admits callers from other machines."""
    body_bytes_max: int = BODY_BYTES_MAX
    passing_secret: str = ""
    """The secret in VIA_HEADER when this agent hands a forwarded request to its own API; "" = it accepts none."""
    session_key: bytes = b""
    """The key that signs the cookies of the web UI, the same on every member; empty disables sign-in."""
    secrets_key: bytes = b""
    """The key that protects the secrets (vault.py). A rotation replaces both keys, but not here."""
    gate_key: Callable[[], bytes] = bytes
    """Returns the current public key of the cluster's gates, for invitations."""
    output_max_bytes: int = 0
    output_total_max_bytes: int = 0
    output_orphan_age_us: int = 0
    """How much job output this agent keeps. The settings page shows these limits."""
    job_timezone: str = ""
    """The time zone that the page suggests for a new job; "" = UTC."""
    proxy: ProxySettings = ProxySettings()
    access_log: bool = False
    """Whether to log each request. Formatting the line costs about 10 % of the request rate."""

    @property
    def prefix(self) -> str:
        """The path of `public_url`, such as `/cron`; "" = none."""
        return urlsplit(self.public_url).path


def allowed_hosts(names: Iterable[str], port: int = 0) -> frozenset[str]:
    """The allowed values of `Host` for this agent's names and addresses, for `ApiSettings`.

    A name without a port is allowed on every port, because DNS rebinding needs a foreign name. Port 0 adds no variants
    with a port.
    """
    hosts = set()
    for name in names:
        host = name.strip().rstrip(".").lower()
        if host in EVERY_ADDRESS:
            continue
        if ":" in host and not host.startswith("["):
            host = f"[{host}]"
        hosts.add(host)
        if port:
            hosts.add(f"{host}:{port}")
    return frozenset(hosts)
