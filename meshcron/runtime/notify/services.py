"""Recognizes chat and push services, and knows their limits.

Services count characters, UTF-16 units or bytes. The limits here are bytes of UTF-8, which is safe for all three.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from types import MappingProxyType
from urllib.parse import urlsplit

from msgspec import Struct

from meshcron.domain.notices import Receiver


class Service(Struct, frozen=True):
    """A service that accepts messages by webhook."""

    url: str
    """A regular expression for the host and path of its webhooks."""
    bytes_max: int
    """The longest text that it accepts."""
    key: str = ""
    """A key of its JSON body that identifies a template for this service."""


SERVICES: Mapping[str, Service] = MappingProxyType(
    {
        "discord": Service(r"[^/]+/api(/v\d+)?/webhooks/\d+/[\w-]+/?", 2000, "content"),
        "telegram": Service(r"[^/]+/bot\d+:[\w-]+/sendMessage", 4096, "chat_id"),
        "ntfy": Service(r"ntfy\.[^/]+/[\w-]{1,64}", 4096, "topic"),
    }
)


def service_of(receiver: Receiver) -> Service | None:
    """The service that a webhook's URL or template belongs to."""
    url = urlsplit(receiver.to)
    by_url = [one for one in SERVICES.values() if re.fullmatch(one.url, f"{url.hostname}{url.path}")]
    body = json.loads(receiver.template or "{}")
    by_key = [one for one in SERVICES.values() if one.key and isinstance(body, dict) and one.key in body]
    return next(iter(by_url + by_key), None)
