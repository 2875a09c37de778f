"""Whom a reverse proxy has signed in."""

from __future__ import annotations

import pytest
from tornado.httputil import HTTPHeaders

from meshcron.api.access.auth import Authenticator
from meshcron.api.access.settings import ApiSettings, ProxySettings
from meshcron.domain.constants import Role
from meshcron.errors import Forbidden, Unauthenticated
from tests.unit.api.api_fake import NODE_ID, NOW_US, FakeCluster

PROXY = ProxySettings(
    networks=("10.0.0.5/32", "172.18.0.0/16"),
    user_header="Remote-User",
    groups_header="Remote-Groups",
    roles={"admins": "admin", "staff": "viewer", "cn=ops": "operator"},
)
ANNA = {"Remote-User": "anna", "Remote-Groups": "staff"}


def authenticator(cluster: FakeCluster, proxy: ProxySettings = PROXY, *, auth_on: bool = True) -> Authenticator:
    settings = ApiSettings(agent="agent1", allowed_hosts=frozenset(), node_id=NODE_ID, proxy=proxy, auth_on=auth_on)
    return Authenticator(settings, cluster.token_by_hash, lambda: NOW_US, lambda: 0.0)


@pytest.mark.parametrize("address", ["10.0.0.5", "172.18.3.4", "::ffff:10.0.0.5"])
def test_user_of_a_proxy(address: str) -> None:
    """Anna has signed in at the proxy, and is known here by that name."""
    caller = authenticator(FakeCluster()).from_proxy(HTTPHeaders(ANNA), address)
    assert caller
    assert (caller.role, caller.actor) == ("viewer", f"anna@{address}")


@pytest.mark.parametrize("address", ["10.0.0.6", "127.0.0.1", "fe80::1%eth0", "", "172.19.0.1"])
def test_header_from_elsewhere(address: str) -> None:
    """Somebody writes the header himself, and is asked for a token as ever."""
    assert authenticator(FakeCluster()).from_proxy(HTTPHeaders(ANNA), address) is None


def test_off_by_default() -> None:
    """Without a proxy in the configuration no header counts; nor where nobody is asked who he is."""
    assert authenticator(FakeCluster(), ProxySettings()).from_proxy(HTTPHeaders(ANNA), "10.0.0.5") is None
    assert authenticator(FakeCluster(), auth_on=False).from_proxy(HTTPHeaders(ANNA), "10.0.0.5") is None


@pytest.mark.parametrize(
    ("groups", "role"), [("staff,admins", "admin"), ("staff; cn=ops", "operator"), ("other|staff", "viewer")]
)
def test_highest_role_counts(groups: str, role: Role) -> None:
    """Somebody is in several groups. Proxies separate them in different ways."""
    caller = authenticator(FakeCluster()).from_proxy(HTTPHeaders(ANNA | {"Remote-Groups": groups}), "10.0.0.5")
    assert caller
    assert caller.role == role


def test_who_has_no_role() -> None:
    """He is told, instead of being asked for a token that he does not have."""
    for groups in ("", "guests"):
        with pytest.raises(Forbidden, match="anna is in no group"):
            authenticator(FakeCluster()).from_proxy(HTTPHeaders(ANNA | {"Remote-Groups": groups}), "10.0.0.5")


def test_header_that_came_twice() -> None:
    """A proxy adds its header to the one that its caller made up."""
    for name in ANNA:
        headers = HTTPHeaders(ANNA)
        headers.add(name, "admins")
        with pytest.raises(Forbidden, match="was sent twice"):
            authenticator(FakeCluster()).from_proxy(headers, "10.0.0.5")


def test_another_agent_vouches() -> None:
    """The request was passed on: the other agent's own token opens as much as it has, and no more."""
    cluster = FakeCluster()
    cluster.add_token("voter", "of-voter", "admin", node_id="node-2")
    cluster.add_token("worker", "of-worker", "local", node_id="node-3")

    def role(said: str, via: str) -> str:
        caller = authenticator(cluster, ProxySettings()).from_proxy(HTTPHeaders({"X-Meshcron-User": said}), "", via)
        assert caller
        assert caller.actor == f"anna b@{via}"
        return caller.role

    assert role("of-voter editor anna b", "node-2") == "editor"
    assert role("of-worker admin anna b", "node-3") == "local"
    for said, via in (("of-voter admin x", "node-3"), ("wrong admin x", "node-2"), ("of-voter boss x", "node-2")):
        with pytest.raises(Unauthenticated):
            role(said, via)
    # Nobody but an agent vouches for somebody.
    stranger = HTTPHeaders({"X-Meshcron-User": "of-voter admin x"})
    assert authenticator(cluster).from_proxy(stranger, "10.0.0.5") is None
