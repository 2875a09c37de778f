"""Identifies users that a reverse proxy has signed in. The proxy checks the password and names the user in headers.

Only headers from the addresses in `proxy` are trusted. When this agent forwards a request, it vouches for the user with
its own token. So the user never gets a higher role than that token has.
"""

from __future__ import annotations

from ipaddress import ip_address, ip_network

from msgspec import Struct
from tornado.httputil import HTTPHeaders

from meshcron.api.access.settings import ProxySettings
from meshcron.domain.constants import RANKS, Role
from meshcron.errors import Forbidden
from meshcron.service.schema.bodies import printable
from meshcron.systemd import how_to_add
from meshcron.text.values import GROUP_SEPARATOR

NAME_CHARS_MAX = 128
"""The maximum length of a user name in the audit log."""


class ProxyUser(Struct, frozen=True):
    """A user whom a proxy has authenticated."""

    name: str
    role: Role


class Proxies:
    """The trusted reverse proxies."""

    def __init__(self, settings: ProxySettings) -> None:
        self._settings = settings
        self._networks = tuple(map(ip_network, settings.networks))

    def sent(self, remote_ip: str) -> bool:
        """Whether a request comes from a trusted proxy."""
        if not self._networks:
            return False
        try:
            address = ip_address(remote_ip.partition("%")[0])
        except ValueError:
            return False
        mapped = getattr(address, "ipv4_mapped", None) or address
        return any(mapped in network for network in self._networks)

    def user(self, headers: HTTPHeaders, remote_ip: str) -> ProxyUser | None:
        """The user that a trusted proxy names, or None. Raises Forbidden if the user has no role, or if a header is
        sent twice: the caller may have forged one of the two. Without any roles, a proxy signs nobody in."""
        if not (self._settings.roles and self.sent(remote_ip)):
            return None
        name = _only(headers, self._settings.user_header)
        if not name:
            return None
        groups = map(str.strip, GROUP_SEPARATOR.split(_only(headers, self._settings.groups_header)))
        roles = [self._settings.roles[group] for group in groups if group in self._settings.roles]
        if not roles:
            remedy = how_to_add("proxy_role", "GROUP=viewer")
            raise Forbidden(f"{printable(name)} is in no group that has a role here. Try: {remedy}")
        return ProxyUser(printable(name, NAME_CHARS_MAX), max(roles, key=RANKS.index))


def scheme(headers: HTTPHeaders) -> str:
    """The scheme that the client used to reach the proxy: `http`, `https`, or "" if unknown."""
    value = headers.get("X-Forwarded-Proto", "").lower()
    return value if value in {"http", "https"} else ""


def _only(headers: HTTPHeaders, name: str) -> str:
    found = headers.get_list(name)
    if len(found) > 1:
        raise Forbidden(f"{name} was sent twice: the proxy must overwrite the client's header")
    return found[0].encode("latin-1", "replace").decode("utf-8", "replace").strip() if found else ""
