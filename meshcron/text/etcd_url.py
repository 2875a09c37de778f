"""Parses the `ledger` configuration key: `embedded`, or `etcd://HOST[:PORT],.../PREFIX` (`etcds://` for TLS)."""

from __future__ import annotations

import re
from dataclasses import dataclass

from meshcron.errors import InvalidRequest
from meshcron.text import values
from meshcron.text.values import Address

EMBEDDED = "embedded"
"""The default ledger: the log that the agents replicate themselves."""

CLIENT_PORT = 2379
"""etcd's default port for clients, as registered with IANA."""

DEFAULT_PREFIX = "/meshcron"

PREFIX_BYTES_MAX = 255
"""Size limit of the prefix, which is part of every key."""

KEY_RANGES = ("log", "snapshot")
"""The key ranges that a cluster deletes below its prefix. Another cluster's prefix must not lie inside one."""

EXAMPLE = "etcd://host1:2379,host2:2379/meshcron"

_URL = re.compile(r"(?P<scheme>etcds?)://(?P<endpoints>[^/]*)(?P<prefix>/.*)?", re.IGNORECASE | re.ASCII)


@dataclass(frozen=True)
class EtcdUrl:
    """The members of an etcd cluster, and the prefix of one meshcron cluster's keys in it."""

    endpoints: tuple[Address, ...]
    prefix: str = DEFAULT_PREFIX
    """Begins with a slash and does not end with one. A key is the prefix, a slash and the key's name."""
    tls: bool = False

    @property
    def is_local(self) -> bool:
        """Whether every endpoint is on this machine."""
        return all(values.is_loopback(endpoint.host) or endpoint.host == "localhost" for endpoint in self.endpoints)

    def __str__(self) -> str:
        return f"{'etcds' if self.tls else 'etcd'}://{','.join(map(str, self.endpoints))}{self.prefix}"


def ledger(place: str, value: object) -> EtcdUrl | None:
    """Parse a ledger, and return None for the embedded log. Raises InvalidRequest, which never shows a password."""
    if any(mark in str(value) for mark in "@?#"):
        why = "the URL must not contain a user, a password or parameters, because it appears in logs and process lists"
        raise InvalidRequest(place, why, "use ledger_user and ledger_password_file")
    given = values.text(place, value)
    if given in {"", EMBEDDED}:
        return None
    found = _URL.fullmatch(given)
    if found is None or given.count("://") > 1:
        advice = "write the scheme once" if given.count("://") > 1 else "begin with etcd://"
        hint = f"{advice}, as in {EXAMPLE}, or use etcds:// for TLS"
        raise InvalidRequest(place, f"{given!r} is neither {EMBEDDED} nor an etcd URL", hint)
    endpoints = (_endpoint(place, address) for address in found["endpoints"].split(","))
    prefix = _prefix(place, found["prefix"] or "")
    return EtcdUrl(tuple(dict.fromkeys(endpoints)), prefix, tls=found["scheme"].lower() == "etcds")


def _endpoint(place: str, given: str) -> Address:
    if not given.strip():
        raise InvalidRequest(place, "a host is missing", EXAMPLE)
    if given.count(":") > 1 and "[" not in given:  # ::1:2379 is a valid address, but hardly the intended one
        raise InvalidRequest(place, f"{given!r} is not HOST:PORT", "put an IPv6 address in brackets: [::1]:2379")
    address: Address = values.peer_address(CLIENT_PORT, "etcd's client port")(place, given)
    return address


def _prefix(place: str, given: str) -> str:
    prefix = given.removesuffix("/") or DEFAULT_PREFIX
    if not re.fullmatch(r"(/[A-Za-z0-9_.-]+)+", prefix):
        raise InvalidRequest(place, f"{given!r} is not a prefix", "use only letters, digits and _ - . between slashes")
    if len(prefix) > PREFIX_BYTES_MAX:
        raise InvalidRequest(
            place, f"a prefix of {len(prefix)} bytes is too long", f"shorten it to at most {PREFIX_BYTES_MAX} bytes"
        )
    if reserved := [part for part in prefix.split("/")[2:] if part in KEY_RANGES]:
        why = f"{reserved[0]!r} is reserved: a cluster with a shorter prefix would delete these keys"
        raise InvalidRequest(place, why, "choose another prefix")
    return prefix
