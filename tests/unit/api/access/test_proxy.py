"""Authentication of users who have signed in at a trusted reverse proxy."""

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
    return Authenticator(settings, cluster, cluster.is_removed, lambda: NOW_US, lambda: 0.0)


@pytest.mark.parametrize("address", ["10.0.0.5", "172.18.3.4", "::ffff:10.0.0.5"])
def test_user_header_from_a_trusted_proxy_identifies_the_caller(address: str) -> None:
    caller = authenticator(FakeCluster()).from_proxy(HTTPHeaders(ANNA), address)
    assert caller
    assert (caller.role, caller.actor) == ("viewer", f"anna@{address}")


@pytest.mark.parametrize("address", ["10.0.0.6", "127.0.0.1", "fe80::1%eth0", "", "172.19.0.1"])
def test_user_header_from_an_untrusted_address_is_ignored(address: str) -> None:
    assert authenticator(FakeCluster()).from_proxy(HTTPHeaders(ANNA), address) is None


def test_a_proxy_without_roles_leaves_the_sign_in_to_the_agent() -> None:
    only_plain_http = ProxySettings(PROXY.networks, PROXY.user_header, PROXY.groups_header, {})
    assert authenticator(FakeCluster(), only_plain_http).from_proxy(HTTPHeaders(ANNA), "10.0.0.5") is None


def test_user_header_is_ignored_without_a_proxy_or_without_authentication() -> None:
    assert authenticator(FakeCluster(), ProxySettings()).from_proxy(HTTPHeaders(ANNA), "10.0.0.5") is None
    assert authenticator(FakeCluster(), auth_on=False).from_proxy(HTTPHeaders(ANNA), "10.0.0.5") is None


@pytest.mark.parametrize(
    ("groups", "role"), [("staff,admins", "admin"), ("staff; cn=ops", "operator"), ("other|staff", "viewer")]
)
def test_user_in_several_groups_gets_the_highest_role(groups: str, role: Role) -> None:
    """Proxies separate the groups with commas, semicolons or vertical bars."""
    caller = authenticator(FakeCluster()).from_proxy(HTTPHeaders(ANNA | {"Remote-Groups": groups}), "10.0.0.5")
    assert caller
    assert caller.role == role


def test_proxy_user_without_a_role_is_forbidden() -> None:
    """The user gets an explanation, instead of being asked for a token that they do not have."""
    for groups in ("", "guests"):
        with pytest.raises(Forbidden, match="anna is in no group"):
            authenticator(FakeCluster()).from_proxy(HTTPHeaders(ANNA | {"Remote-Groups": groups}), "10.0.0.5")


def test_duplicate_user_or_groups_header_is_forbidden() -> None:
    """A duplicate occurs when a proxy appends its header to one that the client forged."""
    for name in ANNA:
        headers = HTTPHeaders(ANNA)
        headers.add(name, "admins")
        with pytest.raises(Forbidden, match="was sent twice"):
            authenticator(FakeCluster()).from_proxy(headers, "10.0.0.5")


def test_a_forwarded_request_gets_no_higher_role_than_the_agent_that_forwards_it() -> None:
    """A user signs in through a reverse proxy. An agent forwards the user's request to another agent, and attaches its
    own token. The user gets at most the role of that token."""
    cluster = FakeCluster()
    cluster.add_token("voter", "of-voter", "admin", node_id="node-2")
    cluster.add_token("worker", "of-worker", "local", node_id="node-3")

    def role(header_value: str, via: str) -> str:
        caller = authenticator(cluster, ProxySettings()).from_proxy(
            HTTPHeaders({"X-Meshcron-User": header_value}), "", via
        )
        assert caller
        assert caller.actor == f"anna b@{via}"
        return caller.role

    assert role("of-voter editor anna b", "node-2") == "editor"
    assert role("of-worker admin anna b", "node-3") == "local"
    # The token belongs to another agent, the token is wrong, or the role is unknown.
    for header_value, via in (
        ("of-voter admin x", "node-3"),
        ("wrong admin x", "node-2"),
        ("of-voter boss x", "node-2"),
    ):
        with pytest.raises(Unauthenticated):
            role(header_value, via)
    # The header is ignored unless another agent forwarded the request.
    direct_headers = HTTPHeaders({"X-Meshcron-User": "of-voter admin x"})
    assert authenticator(cluster).from_proxy(direct_headers, "10.0.0.5") is None
