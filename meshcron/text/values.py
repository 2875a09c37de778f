"""Parsers ("readers") for configuration values such as durations, sizes, addresses and names.

A reader takes the value's source (`place`, for error messages) and the raw value from a flag, a variable or a TOML
file. It returns the typed value, or raises InvalidRequest with the source and the remedy. No reader uses a file, a
clock or the network.
"""

from __future__ import annotations

import os
import re
import unicodedata
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from difflib import get_close_matches
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from meshcron.domain.tag_words import split_pairs
from meshcron.errors import InvalidRequest
from meshcron.text import durations
from meshcron.text.sizes import size_bytes

NAME_BYTES_MAX = 128
"""Size limit of the name of an agent or a job, in UTF-8."""

TAG_BYTES_MAX = 255
"""Size limit of one `K=V` tag. Tags are sent in every heartbeat and used as topic names, so they must be short."""

TAGS_BYTES_MAX = 64 * 1024
"""Size limit of all tags of an agent together. Every heartbeat, four per second, carries them in one message."""

PORT_MAX = 65535
"""Ports have 16 bits."""

GROUP_SEPARATOR = re.compile(r"[,;|]")
"""Separates the groups in the header of a reverse proxy."""

SWITCH_WORDS = {"1": True, "true": True, "yes": True, "on": True, "0": False, "false": False, "no": False, "off": False}

Reader = Callable[[str, object], Any]
"""A parser that takes the value's source and the raw value, and returns the typed value."""


@dataclass(frozen=True)
class Address:
    """A host and a port. `host` is an IP address without brackets or, where allowed, a DNS name."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def is_ip(host: str) -> bool:
    """Whether `host` is an IPv4 or IPv6 address."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def is_loopback(host: str) -> bool:
    """Whether `host` is a loopback IP address. Always False for a DNS name."""
    return is_ip(host) and ip_address(host).is_loopback


def nearest(word: str, words: Collection[str]) -> str:
    """Return a `did you mean ...?` hint with the closest of `words`, or "" if none is similar."""
    near = get_close_matches(word, words, n=1)
    return f"did you mean {near[0]}?" if near else ""


# ---- Readers of one value


def text(place: str, value: object) -> str:
    """Parse a printable string, and strip surrounding white space."""
    if not isinstance(value, str):
        raise InvalidRequest(place, f"{value!r} is not text", "put it in quotes")
    if not value.isprintable():
        raise InvalidRequest(place, f"{value!r} contains a control character", "remove it")
    return value.strip()


def path(place: str, value: object) -> Path | None:
    """Parse a path, expand `~`, and resolve it against the current directory. Returns None for an empty value."""
    given = text(place, os.fspath(value) if isinstance(value, Path) else value)
    try:
        return Path(given).expanduser().absolute() if given else None
    except RuntimeError as error:  # pathlib cannot find the home directory
        raise InvalidRequest(place, f"{given!r}: there is no such home directory", "use an absolute path") from error


def switch(place: str, value: object) -> bool:
    """Parse a boolean, such as `true`, `no`, `on` or `0`."""
    found = value if isinstance(value, bool) else SWITCH_WORDS.get(str(value).strip().lower())
    if found is None:
        raise InvalidRequest(place, f"{value!r} is neither true nor false", "write true or false")
    return found


def choice(*words: str) -> Reader:
    """Return a reader that accepts only one of `words`."""

    def read(place: str, value: object) -> str:
        word = text(place, value)
        if word not in words:
            known = ", ".join(words)
            raise InvalidRequest(
                place, f"{word!r} is not one of {known}", nearest(word, words) or "use one of these values"
            )
        return word

    return read


def integer(low: int, high: int) -> Reader:
    """Return a reader for an integer from `low` to `high`, inclusive."""

    def read(place: str, value: object) -> int:
        # Nineteen digits cover every limit used here; int() alone would parse thousands of digits.
        if isinstance(value, bool) or not re.fullmatch(r"\s*-?[0-9]{1,19}\s*", str(value)):
            raise InvalidRequest(place, f"{value!r} is not a whole number", f"use a whole number from {low} to {high}")
        number = int(str(value))
        if not low <= number <= high:
            raise InvalidRequest(place, f"{number} is out of range", f"use a whole number from {low} to {high}")
        return number

    return read


port = integer(0, PORT_MAX)
"""Reader for a port to listen on. 0 means any free port."""


def duration(low_us: int, high_us: int) -> Reader:
    """Return a reader that parses a duration such as `3s`, `10m` or `1h30m` into microseconds."""

    def read(place: str, value: object) -> int:
        given = str(value).strip()
        total_us = durations.microseconds(given)
        if total_us is None:
            raise InvalidRequest(
                place, f"{value!r} is not a duration", "use numbers with units, such as 3s, 10m or 1h30m"
            )
        if not low_us <= total_us <= high_us:
            limits = f"use a duration from {durations.typed_format(low_us)} to {durations.in_words(high_us)}"
            raise InvalidRequest(place, f"{given} is out of range", limits)
        return total_us

    return read


def size(place: str, value: object) -> int:
    """Parse a size of at least one byte, such as `10MiB`, `1.5GB` or a plain number of bytes."""
    count = size_bytes(str(value))
    if not count:
        raise InvalidRequest(
            place, f"{value!r} is not a size", "use a number of bytes, or a number with its unit, such as 10MiB"
        )
    return count


def agent_name(place: str, value: object) -> str:
    """Parse an agent name: letters of any script, digits and `_ - .`, with no leading dot. An empty name is allowed."""
    name = unicodedata.normalize("NFC", text(place, value))  # macOS writes an umlaut as two characters
    if name.startswith(".") or not all(c.isalnum() or c in "_-." for c in name):
        raise InvalidRequest(place, f"{name!r} is not a name", "use only letters, digits and _ - . with no leading dot")
    if len(name.encode()) > NAME_BYTES_MAX:
        raise InvalidRequest(
            place, f"a name of {len(name.encode())} bytes is too long", f"shorten it to at most {NAME_BYTES_MAX} bytes"
        )
    return name


def user_name(place: str, value: object) -> str:
    """Parse a Unix user name. Whether the user exists is checked only when a job needs it."""
    name = text(place, value)
    if not re.fullmatch(r"[^\s:/]+", name):
        raise InvalidRequest(place, f"{name!r} is not a user name", "use a name as in /etc/passwd")
    return name


# ---- Readers of addresses


def ip(place: str, value: object) -> str:
    """Parse an IPv4 or IPv6 address."""
    host = text(place, value)
    if not is_ip(host):
        raise InvalidRequest(
            place, f"{host!r} is not an IP address", "use an address of this machine, such as 192.168.1.5"
        )
    return host


def network(place: str, value: object) -> str:
    """Parse an IP address or a network such as `172.18.0.0/16`, and return it in CIDR notation."""
    given = text(place, value)
    try:
        return str(ip_network(given, strict=False))
    except ValueError:
        why = f"{given!r} is neither an address nor a network"
        raise InvalidRequest(
            place, why, "use an address such as 192.168.1.5, or a network such as 172.18.0.0/16"
        ) from None


def header(place: str, value: object) -> str:
    """Parse an HTTP header name."""
    name = text(place, value)
    if not re.fullmatch(r"[A-Za-z0-9-]{1,100}", name):
        raise InvalidRequest(place, f"{name!r} is not the name of a header", "use a name such as Remote-User")
    return name


def host(place: str, value: object) -> str:
    """Parse an IP address or DNS name that other machines can connect to (RFC 1123, plus `_`, which LANs use)."""
    given = text(place, value)
    if is_ip(given) and ip_address(given).is_unspecified:
        raise InvalidRequest(
            place,
            f"{given} is a wildcard address, which other machines cannot connect to",
            "use the address at which other machines reach this one",
        )
    labels = given.removesuffix(".").split(".")
    well_formed = all(re.fullmatch(r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)", label) for label in labels)
    if not is_ip(given) and (not well_formed or labels[-1].isdigit()):  # 192.168.1.300 is a typo, not a name
        raise InvalidRequest(
            place,
            f"{given!r} is neither an address nor a host name",
            "use an address such as 192.168.1.5, or a name such as host.example",
        )
    return given


def optional_host(place: str, value: object) -> str:
    """Like `host`, but an empty value is allowed."""
    return host(place, value) if text(place, value) else ""


WEB_PORTS = {"http": 80, "https": 443}

OWN_PATHS = frozenset({"ui", "v1", "docs", "metrics", "debug", "health", "ready", "ping"})
"""The first path segments of the agent's routes. `public_url` cannot use them as its prefix."""

_WEB_ADDRESS = re.compile(r"https?://[^/?#@\s]+(?:/(?!\.+(?:/|$))[A-Za-z0-9._~-]+)*")


def web_address(place: str, value: object) -> str:
    """Parse `https://HOST[:PORT][/PATH]`, and strip any trailing slash. An empty value is allowed."""
    given = text(place, value).rstrip("/")
    if given and not (origin(given) and _WEB_ADDRESS.fullmatch(given)):
        raise InvalidRequest(
            place, f"{given!r} is not the address of a web page", "use an address such as https://cron.example.org"
        )
    first = urlsplit(given).path.removeprefix("/").partition("/")[0]
    if first in OWN_PATHS:
        raise InvalidRequest(
            place,
            f"/{first} is a path of meshcron itself, so it cannot be the prefix",
            f"use another prefix, or only {origin(given)}",
        )
    return given


def origin(url: str) -> str:
    """The origin of an http or https URL as browsers send it: in lower-case ASCII, without a default port. Returns ""
    for any other text."""
    try:
        parts = urlsplit(url)
        host, number = (parts.hostname or "").encode("idna").decode(), parts.port
    except ValueError:
        return ""
    if parts.scheme not in WEB_PORTS or not host:
        return ""
    suffix = "" if number in {None, WEB_PORTS[parts.scheme]} else f":{number}"
    return f"{parts.scheme}://{f'[{host}]' if ':' in host else host}{suffix}"


def listen_address(place: str, value: object) -> Address:
    """Parse an `ADDR:PORT` to listen on. IPv6 needs brackets, as in `[::1]:8080`. `localhost` means 127.0.0.1."""
    address, number = _split(place, value)
    if not address or number is None:
        raise InvalidRequest(
            place,
            f"{value!r} is not ADDR:PORT",
            "use an address such as 127.0.0.1:8080, or 0.0.0.0:8080 for all interfaces",
        )
    return Address(ip(place, "127.0.0.1" if address == "localhost" else address), number)


def optional_listen_address(place: str, value: object) -> Address | None:
    """Like `listen_address`, but an empty value means none."""
    return listen_address(place, value) if text(place, value) else None


def peer_address(default_port: int, port_name: str = "the other agent's port") -> Reader:
    """Return a reader for the `HOST[:PORT]` of another machine."""

    def read(place: str, value: object) -> Address:
        address, number = _split(place, value)
        if number == 0:
            raise InvalidRequest(place, "cannot connect to port 0", f"use {port_name}, usually {default_port}")
        return Address(host(place, address), default_port if number is None else number)

    return read


def _split(place: str, value: object) -> tuple[str, int | None]:
    """Split `HOST[:PORT]` into host and port. An IPv6 address needs brackets if a port follows."""
    given = text(place, value)
    found = re.fullmatch(r"(?:\[([^\]]*)\]|([^:\[\]]*))(?::([^:]*))?", given)
    if is_ip(given) or not found:
        return given, None
    return found[1] or found[2] or "", None if found[3] is None else port(place, found[3])


# ---- Readers of several values


def listed(item: Reader) -> Reader:
    """Return a reader for a list whose elements are parsed by `item`. Commas in a string also separate elements."""

    def read(place: str, value: object) -> tuple[object, ...]:
        return tuple(item(place, element) for given in _texts(place, value) for element in given.split(","))

    return read


def _texts(place: str, value: object) -> list[str]:
    """The strings of a list. A single value counts as a list of one."""
    return [text(place, element) for element in (value if isinstance(value, list | tuple) else [value])]


def mapped(item: Reader) -> Reader:
    """Return a reader for `GROUP=ROLE` strings or a TOML table, with each role parsed by `item`."""

    def read(place: str, value: object) -> dict[str, object]:
        found = dict[str, object]()
        for group, content in _group_pairs(place, value):
            if separator := GROUP_SEPARATOR.search(group):
                why = f"no user can be in the group {group!r}, because {separator[0]!r} separates the proxy's groups"
                raise InvalidRequest(place, why, "give each group its own assignment, such as admins=admin")
            role = item(place, content)
            if found.setdefault(group, role) != role:
                raise InvalidRequest(place, f"{group!r} is given with several roles", "keep one of them")
        return found

    return read


def _group_pairs(place: str, value: object) -> Iterable[tuple[str, object]]:
    if isinstance(value, dict):
        return [(text(place, group), content) for group, content in value.items()]
    pairs = [assignment.rpartition("=") for assignment in _texts(place, value)]  # a group may contain `=`, as in LDAP
    for group, equals, content in pairs:
        if not (group.strip() and equals):
            why = f"{group + equals + content!r} is not GROUP=ROLE"
            raise InvalidRequest(place, why, "write an assignment such as admins=admin")
    return [(group.strip(), content) for group, _, content in pairs]


def tags(place: str, value: object) -> dict[str, str]:
    """Parse tags from `K=V` strings or a TOML table. The prefix `meshcron.` is reserved for built-in tags."""
    found: dict[str, str] = {}
    for name, content in _tag_pairs(place, value):
        if not name:
            raise InvalidRequest(place, "a tag has no key", "write it as in role=web")
        if len(f"{name}={content}".encode()) > TAG_BYTES_MAX:
            raise InvalidRequest(place, f"the tag {name!r} is too long", f"shorten it to at most {TAG_BYTES_MAX} bytes")
        if name.startswith("meshcron."):
            raise InvalidRequest(place, f"{name!r} is reserved for built-in tags", "choose another key")
        if name in found:
            raise InvalidRequest(
                place, f"{name!r} is given twice", "give it once, because a machine has one value per tag"
            )
        found[name] = content
    if sum(len(f"{name}={content}".encode()) for name, content in found.items()) > TAGS_BYTES_MAX:
        raise InvalidRequest(
            place, f"{len(found)} tags are too long together", f"shorten them to at most {TAGS_BYTES_MAX} bytes"
        )
    return found


def _tag_pairs(place: str, value: object) -> Iterable[tuple[str, str]]:
    if isinstance(value, dict):
        return [(text(place, name), text(place, content)) for name, content in value.items()]
    pairs = [pair.partition("=") for given in _texts(place, value) for pair in split_pairs(given)]
    for name, equals, _ in pairs:
        if name.startswith(('"', "'", "[", "{")):  # Docker's --env-file keeps the quotes around a value
            raise InvalidRequest(place, f"the key {name!r} begins with a quote or bracket", "write tags as in a=b,c=d")
        if not equals:
            raise InvalidRequest(place, f"{name!r} has no value", f"add a value, such as {name or 'role'}=web")
    return [(name.strip(), content.strip()) for name, _, content in pairs]
