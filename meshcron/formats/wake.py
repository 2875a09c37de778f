"""The formats of Wake-on-LAN: the host attribute with a machine's MAC addresses, and the record of a wake-up."""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Network
from typing import NamedTuple

from msgspec import Struct

from meshcron.domain.model import FACT_PREFIX

MAC_TAG = f"{FACT_PREFIX}mac"
"""The built-in tag with a machine's interfaces, such as `52:54:00:12:34:56@192.168.1.0/24`, separated by commas.

Tags stay known while a machine is offline. Only agents that report this tag understand the message `WakeUp`.
"""

INTERFACES_MAX = 8
"""The maximum number of interfaces in the tag, which every heartbeat carries."""

RUNS_MAX = 100
"""The maximum number of runs for which one wake-up counts. A run id takes about 25 bytes."""

REBOOTING = "rebooting"
"""Stands among the run ids of a wake-up while a job reboots the machine. No run has this id, so agents that do not
know the mark ignore it."""

_INTERFACE = re.compile(r"((?:[0-9a-f]{2}:){5}[0-9a-f]{2})@([0-9.]{7,15}/[0-9]{1,2})")


class Interface(NamedTuple):
    """A MAC address, and a network from which a broadcast reaches it."""

    mac: str
    network: IPv4Network


def interfaces_text(interfaces: Iterable[Interface]) -> str:
    """Return the value of MAC_TAG."""
    return ",".join(f"{mac}@{network}" for mac, network in list(dict.fromkeys(interfaces))[:INTERFACES_MAX])


@lru_cache(maxsize=4096)
def interfaces_of(text: str) -> tuple[Interface, ...]:
    """Parse the value of MAC_TAG. It comes from another agent, so invalid items are ignored."""
    interfaces = []
    for item in text.split(",", INTERFACES_MAX)[:INTERFACES_MAX]:
        if found := _INTERFACE.fullmatch(item):
            with suppress(ValueError):
                interfaces.append(Interface(found[1], IPv4Network(found[2])))
    return tuple(interfaces)


class Wake(Struct, frozen=True, array_like=True):
    """The latest attempt to wake the member `number`. It may take several packets. Times are cluster times."""

    number: int
    first_us: int
    last_us: int
    """When the first and the latest packet were ordered."""
    run_ids: tuple[str, ...] = ()
    """The runs for which it was woken, and the runs of their child jobs."""
    is_manual: bool = False
    """True if a user wants the machine to be on. It then counts as woken for no run."""
    is_over: bool = False
    """True once the machine has been online. The next packet then begins a new attempt."""
