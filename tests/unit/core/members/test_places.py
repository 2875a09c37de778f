"""The known addresses of members: reports from several sources are merged, and the newest start of an agent wins."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.members.places import PLACES_MAX, Places, seen_at
from meshcron.formats.messages import ADDRESSES_MAX, Endpoint, Hello, MemberInfo, Profile

AT_PORTS = (8946, 8947, 8948)
AT = Endpoint("192.0.2.1", *AT_PORTS)
INFO = MemberInfo(node_id="b", name="two", number=2, public_key="", voter=True)


def profile(*addresses: str, incarnation: int = 3, endpoint: Endpoint = AT) -> Profile:
    return Profile(
        node_id="b",
        name="two",
        public_key="",
        endpoint=endpoint,
        tags={},
        facts={},
        incarnation=incarnation,
        addresses=addresses,
    )


def reported(*addresses: str, incarnation: int = 3, endpoint: Endpoint = AT) -> MemberInfo:
    return replace(INFO, endpoint=endpoint, addresses=addresses, incarnation=incarnation)


def hosts(places: Places) -> tuple[str, ...]:
    return places.with_place(INFO).addresses


def test_the_known_addresses_of_a_member_include_those_that_other_members_report() -> None:
    """A member announces two addresses, and the leader reports a third address for it. All three are stored."""
    places = Places()
    places.learn(profile("192.0.2.1", "172.17.0.1"))
    places.take(reported("198.51.100.7", "192.0.2.1"))
    changes = places.changes
    places.take(reported("192.0.2.1", "198.51.100.7"))
    assert places.changes == changes
    assert set(hosts(places)) == {"192.0.2.1", "172.17.0.1", "198.51.100.7"}


def test_the_addresses_of_a_restarted_agent_replace_those_from_before_the_restart() -> None:
    """An agent restarts with a new address and new ports. Delayed messages with its old address are ignored."""
    places, moved = Places(), Endpoint("192.0.2.9", 1, 2, 3)
    places.learn(profile("192.0.2.1"))
    places.take(reported("192.0.2.9", incarnation=4, endpoint=moved))
    places.learn(profile("192.0.2.1"))
    places.take(reported("192.0.2.1"))
    found = places.with_place(INFO)
    assert (found.endpoint, found.addresses, found.incarnation) == (moved, ("192.0.2.9",), 4)


def test_an_address_of_an_unknown_incarnation_is_used_only_if_no_other_is_known() -> None:
    """A member reports another's address without its start number, so the address may be outdated."""
    places = Places()
    places.take(reported(incarnation=0))
    assert hosts(places) == ("192.0.2.1",)
    places.take(reported(incarnation=0, endpoint=replace(AT, host="192.0.2.8")))
    assert hosts(places) == ("192.0.2.1",)


def test_an_agent_that_announces_127_0_0_1_is_listed_under_the_address_it_connects_from() -> None:
    """The agent started before its machine had a network address, so it announces only loopback. Other members use the
    source address of its join request instead."""
    places = Places()
    hello = seen_at(Hello(profile(endpoint=replace(AT, host="127.0.0.1")), "", 0), "2001:db8::5")
    places.learn(hello.profile)
    found = places.with_place(INFO)
    assert found.endpoint == replace(AT, host="2001:db8::5")
    assert found.addresses == ("2001:db8::5", "127.0.0.1")


def test_the_table_of_agent_addresses_drops_invalid_and_excess_entries() -> None:
    """Other agents announce their addresses. The table ignores invalid ones, and limits both the addresses per agent
    and the number of agents."""
    places = Places()
    places.learn(profile(*(f"192.0.2.{last}" for last in range(50))))
    assert len(hosts(places)) == ADDRESSES_MAX
    places.learn(profile("x" * 300, incarnation=4, endpoint=replace(AT, host="x" * 300)))
    places.learn(profile("192.0.2.99", incarnation=4, endpoint=replace(AT, mesh_port=0)))
    assert "192.0.2.99" not in hosts(places)
    for number in range(PLACES_MAX):
        places.learn(replace(profile(), node_id=f"n{number}"))
    assert places.with_place(INFO).endpoint is None


def test_a_copy_of_an_agent_does_not_displace_the_known_addresses_of_the_original() -> None:
    """A copy of an agent starts on another machine, so its address looks newer. The addresses of the original agent are
    still stored beside it."""
    places = Places()
    places.take(reported("198.51.100.7", incarnation=4, endpoint=Endpoint("198.51.100.7", *AT_PORTS)))
    places.learn(profile("192.0.2.1"))
    places.take(reported("192.0.2.8"))
    assert hosts(places) == ("198.51.100.7", "192.0.2.1", "192.0.2.8")


def test_a_full_address_table_never_evicts_the_address_of_a_member() -> None:
    """The table holds the addresses of up to `PLACES_MAX` agents, and only non-members are evicted. An evicted member
    would be added again at its next heartbeat, and each such change is sent to all members."""
    places, members = Places(), [f"m{number}" for number in range(PLACES_MAX + 1)]
    places.set_members(set(members))
    for node_id in (*members, *(f"n{number}" for number in range(PLACES_MAX + 1))):
        places.learn(replace(profile(), node_id=node_id))
    kept = [one for one in (*members, "n0", "n1") if places.with_place(replace(INFO, node_id=one)).endpoint]
    assert kept == [*members, "n1"]
    assert places.take_changed() == set(members)
    assert not places.take_changed()
