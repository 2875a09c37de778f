"""Resolves the host names of members (`--advertise web1.lan`). The agent that connects does the lookup."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

from meshcron.net.address import is_address, is_name, resolve_all

LOOK_UP_SECONDS = 5.0
"""How often the host name of a disconnected member is resolved again, in case its address has changed."""


class Names:
    """A cache of the addresses of members' host names. A name that no longer resolves keeps its last addresses."""

    def __init__(self) -> None:
        self._addresses: dict[str, tuple[str, ...]] = {}
        self._new = asyncio.Event()

    def addresses(self, hosts: Iterable[str]) -> tuple[str, ...]:
        """Return the cached addresses of these hosts, and trigger a lookup for any new name."""
        found: list[str] = []
        for host in hosts:
            if is_address(host):
                found.append(host)
            elif is_name(host):
                if host not in self._addresses:
                    self._new.set()
                found += self._addresses.get(host, ())
        return tuple(dict.fromkeys(found))

    async def watch(self, wanted: Callable[[], Iterable[str]], changed: Callable[[], None]) -> None:
        """Keep resolving the names among the `wanted` hosts, and call `changed` when an address changes."""
        while True:
            self._new.clear()
            names = sorted({host for host in wanted() if is_name(host) and not is_address(host)})
            before = dict(self._addresses)
            for name in names:
                self._addresses[name] = await _look_up(name) or before.get(name, ())
            if self._addresses != before:
                changed()
            try:
                async with asyncio.timeout(LOOK_UP_SECONDS):
                    await self._new.wait()
            except TimeoutError:
                continue


async def _look_up(name: str) -> tuple[str, ...]:
    """Resolve a host name. Returns an empty tuple if the lookup fails."""
    try:
        return tuple(await resolve_all(name))
    except OSError, UnicodeError:
        return ()
