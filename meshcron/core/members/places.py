"""The address book of the members, built from their own profiles and from the member lists of other agents.

A machine may have several addresses, each reachable from only some of the other machines. So every reported address is
kept, and the connection attempts find one that works (net/sockets/dial.py).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from ipaddress import ip_address

from msgspec import Struct
from msgspec.structs import replace

from meshcron.formats.messages import ADDRESSES_MAX, Endpoint, Hello, MemberInfo, Profile

HOST_CHARS_MAX = 255
"""The maximum length of a host, which is that of a DNS name. The hosts of all members share one message, so an
oversized host could make that message undeliverable."""

PLACES_MAX = 1000
"""The maximum number of agents in the address book that are not members, such as those that have only sent a join
request."""


class Place(Struct, frozen=True):
    """The ports and host addresses of one agent."""

    incarnation: int
    """The incarnation of the agent that reported the addresses; 0 = unknown (`forget_incarnation`)."""
    endpoint: Endpoint
    hosts: tuple[str, ...]
    """All hosts at which the agent may be reached, best first."""


class Contact(Struct, frozen=True):
    """The public key and address of a voter. They let this agent reach that voter without the cluster key."""

    node_id: str
    public_key: str
    endpoint: Endpoint


class Places:
    """The known addresses of every agent, by node id. Those of the agent's newest process come first.

    Older addresses are kept too: if a data directory was cloned, the newest process may be the clone, while the
    original agent is still running.
    """

    def __init__(self) -> None:
        self.changes = 0
        """A counter that increases with each change."""
        self._places: dict[str, Place] = {}
        self._members: Collection[str] = ()
        self._changed: set[str] = set()
        """The members whose addresses have changed since the last call of `take_changed`."""
        self._learned: dict[str, tuple[Profile, str]] = {}
        """The last arguments of `learn` for each agent, to skip the identical profile in every heartbeat."""

    def learn(self, profile: Profile, at: str = "") -> None:
        """Record the addresses that an agent reports for itself. `at` is a host at which the agent responded."""
        if self._learned.get(profile.node_id) == (profile, at):
            return
        hosts = _with(hosts_of(profile), at)
        place = _checked(Place(profile.incarnation, profile.endpoint, hosts))
        if place is None:
            return
        known = self._places.get(profile.node_id)
        if known is not None and place.incarnation < known.incarnation:
            place = _added(known, place)
        elif known is not None and place.incarnation == known.incarnation:
            place = replace(place, hosts=_merged(place.hosts, known.hosts))
        self._keep(profile.node_id, place)
        self._learned[profile.node_id] = profile, at

    def take(self, info: MemberInfo) -> None:
        """Record the addresses that another member reports for an agent, if they add new information."""
        if info.endpoint is None:
            return
        place = _checked(Place(info.incarnation, info.endpoint, hosts_of(info)))
        if place is None:
            return
        known = self._places.get(info.node_id)
        if known is not None and place.incarnation < known.incarnation:
            place = _added(known, place) if place.incarnation else known
        elif known is not None and place.incarnation == known.incarnation:
            if not place.incarnation or set(place.hosts) <= set(known.hosts):
                return
            place = replace(place, hosts=_merged(place.hosts, known.hosts))
        self._keep(info.node_id, place)

    def forget_incarnation(self, node_id: str) -> None:
        """Let the addresses of any process of an agent come first again, even those of a lower incarnation."""
        if place := self._places.get(node_id):
            self._keep(node_id, replace(place, incarnation=0))

    def with_place(self, info: MemberInfo) -> MemberInfo:
        place = self._places.get(info.node_id)
        if place is None:
            return replace(info, endpoint=None, addresses=(), incarnation=0)
        return replace(info, endpoint=place.endpoint, addresses=place.hosts, incarnation=place.incarnation)

    def set_members(self, node_ids: Collection[str]) -> None:
        """Name the members. Their addresses are never evicted, and `take_changed` reports their changes."""
        self._members = node_ids

    def take_changed(self) -> set[str]:
        """Return the members whose addresses have changed since the last call."""
        changed, self._changed = self._changed, set()
        return changed

    def _keep(self, node_id: str, place: Place) -> None:
        if self._places.get(node_id) == place:
            return
        if node_id not in self._places and len(self._places) >= PLACES_MAX + len(self._members):
            oldest = next(known_id for known_id in self._places if known_id not in self._members)
            del self._places[oldest]
            self._learned.pop(oldest, None)
        self._places[node_id] = place
        self._learned.pop(node_id, None)
        self.changes += 1
        if node_id in self._members:
            self._changed.add(node_id)


def hosts_of(agent: Profile | MemberInfo) -> tuple[str, ...]:
    """Return all hosts at which an agent may be reached, best first."""
    return _merged(agent.addresses, [agent.endpoint.host] if agent.endpoint is not None else [])


def seen_at(hello: Hello, host: str) -> Hello:
    """Return the join request with `host`, the address it came from, added to the sender's addresses.

    An agent may not know the address that others see.
    """
    addresses = _with(hosts_of(hello.profile), host)
    return replace(hello, profile=replace(hello.profile, addresses=addresses))


def is_loopback(host: str) -> bool:
    """Whether a host is `localhost` or a loopback address."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _with(hosts: tuple[str, ...], seen: str) -> tuple[str, ...]:
    """Add the observed address `seen` to an agent's hosts. Loopback is added only if the agent has no other address."""
    return hosts if is_loopback(seen) and not all(map(is_loopback, hosts)) else _merged(hosts, [seen])


def _merged(first: Iterable[str], then: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(host for host in (*first, *then) if host))[:ADDRESSES_MAX]


def _added(newest: Place, earlier: Place) -> Place:
    """Return `newest` with the hosts from an earlier start of the agent appended. If the ports differ, nothing is
    added."""
    if replace(earlier.endpoint, host=newest.endpoint.host) != newest.endpoint:
        return newest
    return replace(newest, hosts=_merged(newest.hosts, earlier.hosts))


def _checked(place: Place) -> Place | None:
    """Return `place` without overlong hosts and with loopback hosts last, or None if no usable address remains.

    Loopback comes last because an agent advertises it when it starts before its machine has a network address. Other
    agents then see that agent at a different address.
    """
    hosts = tuple(sorted((host for host in place.hosts if len(host) <= HOST_CHARS_MAX), key=is_loopback))
    if not place.endpoint.mesh_port or not hosts:
        return None
    own = place.endpoint.host
    host = own if own in hosts and not is_loopback(own) else hosts[0]
    return Place(place.incarnation, replace(place.endpoint, host=host), hosts)
