"""People whom a reverse proxy has signed in: it asks them for a password, and names them in headers.

Only headers from the addresses in `proxy` count. What this agent cannot answer itself it passes on, and vouches for the
caller with its own token. So an agent can give nobody more than it has itself.
"""

from __future__ import annotations

import re
from ipaddress import ip_address, ip_network

from msgspec import Struct
from tornado.httputil import HTTPHeaders

from meshcron.api.bodies import printable
from meshcron.api.settings import ProxySettings
from meshcron.errors import Forbidden
from meshcron.model import RANKS, Role

NAME_CHARS_MAX = 128
"""Characters of a user's name; it stands in the audit."""

_BETWEEN = re.compile(r"[,;|]")
"""What proxies write between two groups."""


class ProxyUser(Struct, frozen=True):
    """Somebody whom a proxy has signed in."""

    name: str
    role: Role


class Proxies:
    """The reverse proxies whose headers count."""

    def __init__(self, settings: ProxySettings) -> None:
        self._settings = settings
        self._networks = tuple(map(ip_network, settings.networks))

    def sent(self, remote_ip: str) -> bool:
        """Whether a request comes from one of them."""
        if not self._networks:
            return False
        try:
            address = ip_address(remote_ip.partition("%")[0])
        except ValueError:
            return False
        mapped = getattr(address, "ipv4_mapped", None) or address
        return any(mapped in network for network in self._networks)

    def user(self, headers: HTTPHeaders, remote_ip: str) -> ProxyUser | None:
        """Who sends a request, None where no proxy says so. Raises Forbidden for somebody without a role, and for a
        header that came twice: one of the two may be the caller's own."""
        if not self.sent(remote_ip):
            return None
        name = _only(headers, self._settings.user_header)
        if not name:
            return None
        groups = map(str.strip, _BETWEEN.split(_only(headers, self._settings.groups_header)))
        roles = [self._settings.roles[group] for group in groups if group in self._settings.roles]
        if not roles:
            raise Forbidden(
                f"{printable(name)} is in no group that has a role here. Try: meshcron up --proxy-role GROUP=viewer"
            )
        return ProxyUser(printable(name, NAME_CHARS_MAX), max(roles, key=RANKS.index))


def scheme(headers: HTTPHeaders) -> str:
    """`https` where the proxy was asked so, "" where it does not say."""
    said = headers.get("X-Forwarded-Proto", "").lower()
    return said if said in {"http", "https"} else ""


def _only(headers: HTTPHeaders, name: str) -> str:
    found = headers.get_list(name)
    if len(found) > 1:
        raise Forbidden(f"{name} came twice: the proxy must replace what its callers send")
    return found[0].encode("latin-1", "replace").decode("utf-8", "replace").strip() if found else ""
