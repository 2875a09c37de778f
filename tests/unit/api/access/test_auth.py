"""Authentication of API requests: tokens, roles, and the throttling of wrong tokens."""

from __future__ import annotations

import base64
import hmac

import msgspec
import pytest

from meshcron.api.access import auth
from meshcron.api.access.auth import WRONG_TOKENS_MAX, Authenticator, Throttle, secret_of
from meshcron.api.access.settings import ApiSettings
from meshcron.domain.constants import RANKS
from meshcron.errors import Forbidden, TooManyAttempts, Unauthenticated
from meshcron.service.admin import credentials
from meshcron.service.admin.credentials import token_hash
from meshcron.service.caller import Caller
from tests.unit.api.api_fake import NODE_ID, NOW_US, SECRETS, FakeCluster

SETTINGS = ApiSettings(agent="agent1", allowed_hosts=frozenset(), node_id=NODE_ID)
LOOPBACK = "127.0.0.1"


def authenticator(cluster: FakeCluster, settings: ApiSettings = SETTINGS) -> Authenticator:
    return Authenticator(
        settings, cluster, cluster.is_removed, lambda: cluster.wall_us, lambda: cluster.monotonic_seconds
    )


def basic(user: str, password: str) -> str:
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


@pytest.mark.parametrize(
    ("header", "secret"),
    [
        ("Bearer abc", "abc"),
        ("bearer   abc ", "abc"),
        (basic("meshcron", "abc"), "abc"),
        (basic("", "a:b"), "a:b"),
        ("Basic !!!", ""),
        ("Basic " + base64.b64encode(b"\xff").decode(), ""),
        ("Basic " + base64.b64encode(b"no colon").decode(), ""),
        ("Digest abc", ""),
        ("Bearer", ""),
        ("", ""),
        ("Bearer " + "x" * 1000, ""),
    ],
)
def test_secret_is_read_from_a_bearer_or_basic_authorization_header(header: str, secret: str) -> None:
    """With Basic authentication, the password is the secret and the user name is ignored."""
    assert secret_of(header) == secret


@pytest.mark.parametrize("role", RANKS)
def test_valid_token_gives_the_caller_its_role(role: str) -> None:
    """A caller gets the role of the token that it presents. The audit log identifies the caller by the token's name and
    the client's address."""
    caller = authenticator(FakeCluster()).admit(f"Bearer {SECRETS[role]}", "10.0.0.9")  # type: ignore[index]
    assert caller == Caller(role=role, token_id=f"id-{role}", actor=f"{role}@10.0.0.9")  # type: ignore[arg-type]


def test_missing_token_is_refused_but_not_counted_as_a_wrong_guess() -> None:
    checker = authenticator(FakeCluster())
    for _ in range(2 * WRONG_TOKENS_MAX):
        with pytest.raises(Unauthenticated):
            checker.admit(None, LOOPBACK)
    assert checker.admit(f"Bearer {SECRETS['viewer']}", LOOPBACK).role == "viewer"


def test_a_request_without_a_token_learns_both_ways_to_get_one() -> None:
    real_role = "|".join(RANKS)
    with pytest.raises(Unauthenticated, match=rf"meshcron token netrc.*meshcron token add NAME --role ({real_role})$"):
        authenticator(FakeCluster()).admit(None, LOOPBACK)


def test_token_is_refused_from_the_microsecond_of_its_expiry() -> None:
    cluster = FakeCluster()
    cluster.add_token("brief", "s", "viewer", expires_wall_us=NOW_US + 5)
    cluster.wall_us = NOW_US + 4
    assert authenticator(cluster).admit("Bearer s", LOOPBACK).role == "viewer"
    cluster.wall_us = NOW_US + 5
    with pytest.raises(Unauthenticated):
        authenticator(cluster).admit("Bearer s", LOOPBACK)


def test_revoked_token_is_refused_immediately() -> None:
    """A token is accepted, and then revoked. The very next request with that token is refused."""
    cluster = FakeCluster()
    checker = authenticator(cluster)
    assert checker.admit(f"Bearer {SECRETS['viewer']}", LOOPBACK).role == "viewer"
    del cluster.token_rows["id-viewer"]
    with pytest.raises(Unauthenticated):
        checker.admit(f"Bearer {SECRETS['viewer']}", LOOPBACK)


def test_an_agent_refuses_the_token_that_belongs_to_another_agent() -> None:
    cluster = FakeCluster()
    cluster.add_token("ours", "ours", "admin", node_id=NODE_ID)
    cluster.add_token("theirs", "theirs", "admin", node_id="node-2")
    assert authenticator(cluster).admit("Bearer ours", LOOPBACK).role == "admin"
    with pytest.raises(Unauthenticated):
        authenticator(cluster).admit("Bearer theirs", LOOPBACK)


def test_address_is_throttled_after_too_many_wrong_tokens() -> None:
    """After ten wrong tokens in a minute, an address must wait, even with a valid token. Other addresses are not
    affected (fault 46)."""
    cluster = FakeCluster()
    checker = authenticator(cluster)
    for guess in range(WRONG_TOKENS_MAX):
        with pytest.raises(Unauthenticated):
            checker.admit(f"Bearer guess-{guess}", LOOPBACK)
        cluster.monotonic_seconds += 1
    with pytest.raises(TooManyAttempts) as caught:
        checker.admit("Bearer guess", LOOPBACK)
    assert caught.value.retry_after_seconds == 60 - WRONG_TOKENS_MAX + 1
    with pytest.raises(TooManyAttempts):
        checker.admit(f"Bearer {SECRETS['admin']}", LOOPBACK)
    assert checker.admit(f"Bearer {SECRETS['admin']}", "10.0.0.9").role == "admin"
    cluster.monotonic_seconds += 60
    assert checker.admit(f"Bearer {SECRETS['admin']}", LOOPBACK).role == "admin"


def test_a_throttled_address_can_still_use_a_valid_token_that_it_used_before() -> None:
    """An address is throttled after too many wrong tokens. One script with an outdated token must not lock out the
    other clients at its address."""
    checker = authenticator(FakeCluster())
    assert checker.admit(f"Bearer {SECRETS['operator']}", LOOPBACK).role == "operator"
    for _ in range(WRONG_TOKENS_MAX):
        with pytest.raises(Unauthenticated):
            checker.admit("Bearer old", LOOPBACK)
    assert checker.admit(f"Bearer {SECRETS['operator']}", LOOPBACK).role == "operator"
    with pytest.raises(TooManyAttempts):
        checker.admit("Bearer old", LOOPBACK)


def test_ipv6_addresses_of_one_network_are_throttled_together() -> None:
    """One IPv6 host can use all 2^64 addresses of its network, so wrong tokens from them are counted together. An
    IPv4-mapped address counts as its IPv4 address."""
    checker = authenticator(FakeCluster())
    for guess in range(WRONG_TOKENS_MAX):
        with pytest.raises(Unauthenticated):
            checker.admit("Bearer x", f"2001:db8::{guess}")
    with pytest.raises(TooManyAttempts):
        checker.admit("Bearer x", "2001:db8::ffff:1")
    with pytest.raises(Unauthenticated):
        checker.admit("Bearer x", "2001:db8:1::1")
    assert auth._throttle_key("::ffff:10.0.0.9") == "10.0.0.9"
    assert auth._throttle_key("fe80::1%eth0")


def test_throttle_remembers_a_bounded_number_of_addresses_and_tokens(monkeypatch: pytest.MonkeyPatch) -> None:
    """At the limit, the addresses that were inactive for longest are evicted."""
    monkeypatch.setattr(auth, "ADDRESSES_MAX", 3)
    monkeypatch.setattr(auth, "KNOWN_MAX", 3)
    throttle = Throttle(lambda: 0.0)
    for number in range(10):
        throttle.wrong(f"10.0.0.{number}")
        throttle.right("10.0.0.1", f"digest-{number}")
    assert list(throttle._wrong) == ["10.0.0.7", "10.0.0.8", "10.0.0.9"]
    assert len(throttle._known) == 3


def test_token_hashes_are_compared_in_constant_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """The hash of a presented token is compared with the stored hash by `hmac.compare_digest`, so that timing reveals
    nothing."""
    cluster = FakeCluster()
    compared: list[tuple[str, str]] = []
    real = hmac.compare_digest

    def watched(a: str, b: str) -> bool:
        compared.append((a, b))
        return real(a, b)

    monkeypatch.setattr(hmac, "compare_digest", watched)
    assert authenticator(cluster).admit(f"Bearer {SECRETS['viewer']}", LOOPBACK).role == "viewer"
    assert compared == [(token_hash(SECRETS["viewer"]),) * 2]
    # Because of this comparison, a lookup that returns the wrong row admits no caller.
    monkeypatch.setattr(cluster, "token_by_hash", lambda digest: cluster.token_rows["id-admin"])
    lax = authenticator(cluster)
    with pytest.raises(Unauthenticated):
        lax.admit("Bearer anything", LOOPBACK)


def test_disabled_authentication_makes_local_callers_admins() -> None:
    """Callers from other machines are refused, unless `trust_lan` is set."""
    cluster = FakeCluster()
    off = msgspec.structs.replace(SETTINGS, auth_on=False)
    assert authenticator(cluster, off).admit(None, LOOPBACK).role == "admin"
    assert authenticator(cluster, off).admit("Bearer nonsense", "::1").role == "admin"
    with pytest.raises(Forbidden):
        authenticator(cluster, off).admit(None, "10.0.0.9")
    trusting = msgspec.structs.replace(off, trust_lan=True)
    assert authenticator(cluster, trusting).admit(None, "10.0.0.9").actor == "anybody@10.0.0.9"


def test_each_role_includes_the_permissions_of_weaker_roles() -> None:
    """A caller may use the routes of its own role and of every weaker role. Routes that are marked `open` are allowed
    for all roles."""
    for at, role in enumerate(RANKS):
        caller = Caller(role=role, token_id="", actor="")
        assert [caller.may(need) for need in RANKS] == [at >= other for other in range(len(RANKS))]
        assert caller.may("open")


def test_generated_secrets_are_unique_long_and_safe_in_shells_and_headers() -> None:
    made = {credentials.new_secret() for _ in range(100)} | {credentials.new_id() for _ in range(100)}
    assert len(made) == 200
    assert all(secret.isascii() and secret.replace("_", "").replace("-", "").isalnum() for secret in made)
    assert len(credentials.new_secret()) == 46
