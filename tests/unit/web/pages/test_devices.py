"""Remembered devices, and links with a role."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from meshcron.api.access.session import ROLE_LINK_US, SESSION_US, Tickets
from meshcron.domain.commands import RenewDevice, SetPaused
from meshcron.domain.constants import DAY_US, HOUR_US
from meshcron.domain.model import DEVICES_PER_TOKEN_MAX, Token
from meshcron.errors import NoLeader, OutcomeUnknown
from meshcron.formats.api_constants import UNIX_USER
from meshcron.service.admin.tokens import DEVICE_MAX_US, DEVICE_US, RENEW_RETRY_US
from meshcron.web.pages.login import OFFER_US
from tests.unit.api.api_client import Client, HttpResponse
from tests.unit.api.api_fake import NODE_ID, SECRETS, FakeCluster
from tests.unit.web.conftest import SETTINGS as API_SETTINGS
from tests.unit.web.conftest import Browser, Visit
from tests.unit.web.pages.test_login import PAGE, link, signed_in
from tests.unit.web.reading import page, words
from tests.unit.web.test_proxy import ANNA, PROXY

REMEMBER, SETTINGS = "/ui/remember", "/ui/settings"


def devices(cluster: FakeCluster) -> list[Token]:
    return [one for one in cluster.token_rows.values() if one.parent]


def remember(browser: Browser) -> HttpResponse:
    return browser.send("/ui/login", token=SECRETS["admin"], remember="on")


def role_link(browser: Browser, role: object) -> HttpResponse:
    """Requests a login link with this role, using the editor's token."""
    return Client(browser._client.port, SECRETS["editor"])("POST", "/v1/login-links", {"role": role})


def test_an_unused_device_stays_signed_in_for_30_days_on_every_agent(
    browser: Browser, visit: Visit, cluster: FakeCluster
) -> None:
    other, unused = visit(node_id="node-2"), another_browser(browser)
    remember(browser)
    remember(unused)
    other.cookie = browser.cookie
    cluster.wall_us += DEVICE_US - 1
    assert signed_in(other)
    cluster.wall_us += 1
    assert not signed_in(unused)
    cluster.wall_us += DEVICE_US
    assert "No devices." in words(page(visit().sign_in("admin"), SETTINGS))


def renewals(cluster: FakeCluster) -> int:
    return sum(isinstance(command, RenewDevice) for command, *_ in cluster.commands)


@pytest.mark.parametrize(("token_days", "days"), [(0, 365), (500, 365), (100, 100), (30, 30)])
def test_use_keeps_a_device_signed_in_until_its_token_expires_but_at_most_for_a_year(
    browser: Browser, cluster: FakeCluster, token_days: int, days: int
) -> None:
    """The cookie is set once for all that time, which is below the 400 days that browsers allow."""
    end_us, token_us = cluster.wall_us + days * DAY_US, token_days and cluster.wall_us + token_days * DAY_US
    cluster.token_rows["id-admin"] = replace(cluster.token_rows["id-admin"], expires_wall_us=token_us)
    assert f"Max-Age={days * 86400};" in remember(browser).headers["Set-Cookie"]
    while cluster.wall_us < end_us - 1:
        cluster.wall_us = min(cluster.wall_us + 29 * DAY_US, end_us - 1)
        assert signed_in(browser)
        assert devices(cluster)[0].expires_wall_us == min(cluster.wall_us + DEVICE_US, end_us)
    cluster.wall_us += 1
    assert not signed_in(browser)


def test_a_device_that_is_used_all_day_is_extended_once_a_day(browser: Browser, cluster: FakeCluster) -> None:
    remember(browser)
    for _ in range(3 * 24):
        cluster.wall_us += HOUR_US
        assert signed_in(browser)
    assert renewals(cluster) == 3


def test_a_device_of_an_earlier_version_keeps_its_date(browser: Browser, cluster: FakeCluster) -> None:
    """Such a version sets a cookie that expires with the device."""
    remember(browser)
    (device,) = devices(cluster)
    old = Tickets(API_SETTINGS.session_key).device(device.sha256, device.expires_wall_us)
    browser.cookie = f"{browser.cookie.partition('=')[0]}={old}"
    cluster.wall_us += DEVICE_US - 1
    assert (signed_in(browser), devices(cluster)) == (True, [device])
    cluster.wall_us += 1
    assert not signed_in(browser)


def test_a_device_is_extended_as_soon_as_the_cluster_has_a_leader_again(browser: Browser, cluster: FakeCluster) -> None:
    remember(browser)
    cluster.wall_us += DAY_US
    leader, cluster.leader = cluster.leader, ""
    assert (signed_in(browser), renewals(cluster)) == (True, 0)
    cluster.leader = leader
    assert (signed_in(browser), renewals(cluster)) == (True, 1)


@pytest.mark.parametrize("error", [NoLeader("no leader"), OutcomeUnknown("not confirmed")])
def test_a_failed_extension_breaks_no_page_and_is_repeated_after_a_minute(
    browser: Browser, cluster: FakeCluster, error: Exception
) -> None:
    remember(browser)
    before, cluster.fails = devices(cluster), error
    cluster.wall_us += DAY_US
    assert signed_in(browser)
    cluster.fails = None
    cluster.wall_us += RENEW_RETRY_US - 1
    assert (signed_in(browser), devices(cluster)) == (True, before)
    cluster.wall_us += 1
    assert (signed_in(browser), devices(cluster)[0].expires_wall_us) == (True, cluster.wall_us + DEVICE_US)


SIGN_INS: dict[str, tuple[Callable[[Browser], object], list[str]]] = {
    "a link with a role": (lambda one: one.press(role_link(one, "viewer").json["path"], keep="long"), ["viewer"]),
    "a remembered token": (lambda one: one.send("/ui/login", token=SECRETS["editor"], remember="on"), ["editor"]),
    "a token": (lambda one: one.sign_in("editor"), []),
    "a link": (lambda one: one.get(link(one)), []),
}
"""Each way to sign in, with the roles of the devices that it creates."""


@pytest.mark.parametrize("how", SIGN_INS)
def test_a_second_sign_in_of_a_browser_revokes_its_first_device_and_no_other(
    browser: Browser, cluster: FakeCluster, how: str
) -> None:
    (sign_in, roles), neighbor, copy = SIGN_INS[how], another_browser(browser), another_browser(browser)
    for one in (neighbor, browser):
        one.press(role_link(browser, "operator").json["path"], keep="long")
    copy.cookie = browser.cookie
    sign_in(browser)
    assert [signed_in(one) for one in (browser, neighbor, copy)] == [True, True, False]
    assert [one.role for one in devices(cluster)] == ["operator", *roles]


def test_a_refused_sign_in_leaves_the_device_signed_in(browser: Browser) -> None:
    remember(browser)
    assert browser.send("/ui/login", token="mc_wrong", remember="on").status == 401
    assert browser.press(role_link(browser, "viewer").json["path"], name="x" * 41).status == 400
    assert signed_in(browser)


def test_a_remembered_device_has_the_same_expiry_and_role_as_its_token(browser: Browser, cluster: FakeCluster) -> None:
    """A browser signs in with an admin token that expires in a minute, and is remembered as a device. The device
    expires at the same time. It loses admin access when the token is demoted, and is signed out when the token is
    deleted."""
    token = cluster.token_rows["id-admin"] = replace(
        cluster.token_rows["id-admin"], expires_wall_us=cluster.wall_us + 60_000_000
    )
    assert "Max-Age=60;" in remember(browser).headers["Set-Cookie"]
    assert [one.expires_wall_us for one in devices(cluster)] == [token.expires_wall_us]
    assert browser.get(SETTINGS).status == 200
    cluster.token_rows["id-admin"] = replace(token, role="viewer")
    assert browser.get(SETTINGS).status == 403
    del cluster.token_rows["id-admin"]
    assert not signed_in(browser)


def another_browser(browser: Browser) -> Browser:
    """Returns a new browser for the same agent."""
    return Browser(browser._client.port)


@pytest.mark.parametrize(
    ("keep", "valid_us", "cookie_us"), [("short", SESSION_US, SESSION_US), ("long", DEVICE_US, DEVICE_MAX_US)]
)
def test_a_browser_that_uses_a_login_link_gets_the_role_of_that_link(
    browser: Browser, cluster: FakeCluster, keep: str, valid_us: int, cookie_us: int
) -> None:
    """A user opens a login link for the role `operator`, names the device, and chooses how long to stay signed in. The
    browser has that role until the chosen time is over. Use extends only the 30 days."""
    created = role_link(browser, "operator").json
    assert (created["role"], created["valid_seconds"]) == ("operator", 600)
    cluster.wall_us += ROLE_LINK_US - 1
    response = browser.press(created["path"], name="phone", keep=keep)
    assert (response.headers["Location"], f"Max-Age={cookie_us // 10**6};" in response.headers["Set-Cookie"]) == (
        "/ui/",
        True,
    )
    (device,) = devices(cluster)
    assert (device.name, device.role) == (f"phone #{device.id[:6]}", "operator")
    assert device.expires_wall_us == cluster.wall_us + valid_us
    assert browser.send(REMEMBER, form_on=PAGE).status == 403
    cluster.wall_us += valid_us - 1
    assert (signed_in(browser), browser.get("/ui/new").status) == (True, 403)
    cluster.wall_us += 1
    assert signed_in(browser) == (keep == "long")


def test_a_link_preview_does_not_consume_a_login_link(browser: Browser, cluster: FakeCluster) -> None:
    """A chat app may fetch a link to preview it. A HEAD request never uses up a link, and neither does a GET request if
    the link grants a role. These requests get no cookie."""
    plain, with_role = link(browser), role_link(browser, "viewer").json["path"]
    previews = [browser._client(*one) for one in (("HEAD", plain), ("HEAD", with_role), ("GET", with_role))]
    assert [(one.status, one.headers["Set-Cookie"]) for one in previews] == [(200, None)] * 3
    assert devices(cluster) == []
    assert (another_browser(browser).get(plain).status, browser.press(with_role).status) == (303, 303)


def test_a_login_link_registers_only_one_device(
    browser: Browser, visit: Visit, admin: Browser, cluster: FakeCluster
) -> None:
    """Two browsers have opened the same link. The first submits the form 25 times, as if the responses were lost, and
    becomes one device. The second is refused."""
    remember(admin)
    path, other, (owner,) = role_link(browser, "viewer").json["path"], another_browser(browser), devices(cluster)
    first, second = browser.get(path), other.get(path)
    assert visit(node_id="node-2").press(path, second).status == 401
    for _ in range(25):
        browser.cookie = ""
        assert browser.press(path, first).status == 303
    assert "This link has been used" in other.press(path, second).body.decode()
    assert (other.get(path).status, other.press(link(browser), second).status) == (401, 401)
    assert [signed_in(one) for one in (admin, browser, other)] == [True, True, False]
    assert [one.role for one in devices(cluster) if one != owner] == ["viewer"]


def test_remembering_a_session_repeatedly_creates_one_device(browser: Browser, cluster: FakeCluster) -> None:
    """A browser asks 25 times to be remembered, always with the same session cookie. Another browser that signs in with
    the same token becomes a second device."""
    session = browser.sign_in("viewer").cookie
    for _ in range(25):
        browser.cookie = session
        assert browser.send(REMEMBER).status == 303
    assert len(devices(cluster)) == 1
    another_browser(browser).sign_in("viewer").send(REMEMBER)
    assert len(devices(cluster)) == 2


def test_a_login_link_is_refused_if_its_token_already_has_the_maximum_number_of_devices(
    browser: Browser, cluster: FakeCluster
) -> None:
    """No existing device is replaced. The link works once one of the devices has expired."""
    for keep in ["short"] + ["long"] * (DEVICES_PER_TOKEN_MAX - 1):
        assert another_browser(browser).press(role_link(browser, "viewer").json["path"], keep=keep).status == 303
    cluster.wall_us += SESSION_US - 1
    path = role_link(browser, "viewer").json["path"]
    refused = browser.press(path)
    assert (refused.status, len(devices(cluster))) == (409, DEVICES_PER_TOKEN_MAX)
    assert "already has 20 devices (revoke one in Settings)" in refused.body.decode()
    cluster.wall_us += 1
    assert browser.press(path, refused).status == 303


@pytest.mark.parametrize(
    ("attribute", "value", "status", "reason"),
    [
        ("leader", "", 503, "the cluster has no leader"),
        ("fails", NoLeader("the leader has stepped down"), 503, "the leader has stepped down"),
        ("fails", OutcomeUnknown("not confirmed"), 503, "not confirmed"),
    ],
)
def test_a_login_link_stays_valid_after_a_temporary_cluster_error(
    browser: Browser, cluster: FakeCluster, attribute: str, value: object, status: int, reason: str
) -> None:
    """The user opens the link, but the cluster cannot register the device at that moment. Once the cluster has
    recovered, the same link works."""
    path = role_link(browser, "viewer").json["path"]
    shown, before = browser.get(path), getattr(cluster, attribute)
    setattr(cluster, attribute, value)
    refused = browser.press(path, shown)
    assert (refused.status, reason in refused.body.decode(), browser.cookie) == (status, True, "")
    setattr(cluster, attribute, before)
    assert (browser.press(path).status, len(devices(cluster))) == (303, 1)


def test_a_link_is_refused_for_a_too_long_device_name_or_a_revoked_token(
    browser: Browser, cluster: FakeCluster
) -> None:
    path = role_link(browser, "viewer").json["path"]
    refused = browser.press(path, name="x" * 41)
    assert (refused.status, 'aria-invalid="true"' in refused.body.decode()) == (400, True)
    del cluster.token_rows["id-editor"]
    assert (browser.press(path, refused).status, browser.get(path).status, devices(cluster)) == (401, 401, [])


@pytest.mark.parametrize("more", [{}, {"remember": "on"}])
def test_the_token_of_a_worker_cannot_sign_in(browser: Browser, cluster: FakeCluster, more: dict[str, str]) -> None:
    cluster.add_token("local node-1", "mc_of-a-worker", "local", node_id=NODE_ID)
    refused = browser.send("/ui/login", token="mc_of-a-worker", **more)
    assert (refused.status, "token of a worker" in refused.body.decode()) == (403, True)
    assert (browser.cookie, cluster.commands) == ("", [])


@pytest.mark.parametrize("body", [{"role": "operator"}, {}])
def test_a_browser_cannot_claim_a_unix_user(browser: Browser, cluster: FakeCluster, body: dict[str, str]) -> None:
    """A browser signs in with a link that was created with the machine's local token. It then sends a header that
    claims the Unix user `root`. Its action is not attributed to `root`."""
    cluster.add_token("local node-1", "mc_local", "admin", node_id=NODE_ID)
    port = browser._client.port
    path = Client(port, "mc_local")("POST", "/v1/login-links", body).json["path"]
    assert (browser.press(path, name="phone") if body else browser.get(path)).status == 303
    headers = {"Cookie": browser.cookie, "Origin": f"http://127.0.0.1:{port}", UNIX_USER: "root"}
    assert browser._client("POST", "/v1/pause", headers=headers).status == 200
    pause, name = cluster.commands[-1][0], f"{devices(cluster)[0].name} (local token)" if body else ""
    assert isinstance(pause, SetPaused)
    assert (pause.by, pause.actor) == (name or "somebody on agent1", f"{name or 'local node-1'}@127.0.0.1")


def test_a_sign_in_without_tls_replaces_a_cookie_with_the_name_for_tls(browser: Browser) -> None:
    """The scheme has no effect on which cookie counts, so the other one would take precedence."""
    browser.cookie = browser.sign_in("viewer").cookie.replace("-http=", "=", 1)
    assert browser.get(SETTINGS).status == 403
    assert browser.sign_in("admin").get(SETTINGS).status == 200


@pytest.mark.parametrize(("role", "status"), [("admin", 403), ("local", 400), ("", 400), (1, 400)])
def test_a_login_link_cannot_grant_an_invalid_role_or_one_above_that_of_its_creator(
    browser: Browser, role: object, status: int
) -> None:
    assert role_link(browser, role).status == status


def test_a_used_login_link_is_still_refused_after_an_agent_restart(browser: Browser, visit: Visit) -> None:
    path = link(browser)
    assert (browser.get(path).status, visit().get(path).status) == (303, 401)


def test_a_login_link_does_not_replace_the_cookie_of_a_remembered_device(
    browser: Browser, cluster: FakeCluster
) -> None:
    """The user runs `meshcron ui` out of habit, although the browser is already remembered."""
    remember(browser)
    response = browser.get(link(browser))
    assert (response.headers["Location"], "Set-Cookie" in response.headers, len(devices(cluster))) == ("/ui/", False, 1)


def test_a_browser_can_be_remembered_as_a_device_only_right_after_signing_in(
    browser: Browser, admin: Browser, cluster: FakeCluster
) -> None:
    """A remembered device stays signed in for a long time. A browser that is already remembered, or that signed in a
    while ago, cannot ask for this, because it could then extend its session forever."""
    remember(browser)
    assert browser.send(REMEMBER, form_on=PAGE).status == 403
    cluster.wall_us += OFFER_US
    assert admin.get(REMEMBER).headers["Location"] == "/ui/"
    assert admin.send(REMEMBER, form_on=PAGE).status == 403
    assert len(devices(cluster)) == 1


def test_the_settings_page_lists_and_revokes_devices(visit: Visit, admin: Browser, cluster: FakeCluster) -> None:
    """The device's name is escaped, and cannot be mistaken for the name of a local token."""
    phone = visit().sign_in("viewer")
    assert phone.send(REMEMBER, name="x" * 41).status == 400
    phone.send(REMEMBER, name="local <b>")
    (device,) = devices(cluster)
    assert f"Local &lt;b&gt; #{device.id[:6]} viewer viewer" in words(page(admin, SETTINGS))
    listed = Client(admin._client.port, SECRETS["admin"])("GET", "/v1/tokens").json
    assert [one["id"] for one in listed if one.get("device")] == [device.id]
    assert "devices are signed out" in admin.send(SETTINGS, do="ask", id="id-viewer").body.decode()
    assert "Revoke the device Local &lt;b&gt;" in admin.send(SETTINGS, do="ask", id=device.id).body.decode()
    admin.send(SETTINGS, do="revoke", id=device.id)
    assert not signed_in(phone)


def test_signing_out_revokes_the_device(browser: Browser, cluster: FakeCluster) -> None:
    remember(browser)
    browser.send("/ui/logout", form_on=PAGE)
    assert (browser.cookie, devices(cluster), "id-admin" in cluster.token_rows) == ("", [], True)


def test_a_user_who_signs_in_through_a_proxy_gets_no_offer_to_remember_the_device(visit: Visit) -> None:
    """A reverse proxy identifies the user. The page that offers to remember the device redirects to the Overview page,
    even if the browser has also signed in with a token."""
    browser = visit(proxy=PROXY).sign_in("admin")
    for cookie in ({}, {"Cookie": browser.cookie}):
        assert browser._client("GET", REMEMBER, headers=ANNA | cookie).headers["Location"] == "/ui/"


def test_a_role_in_the_query_is_refused_instead_of_ignored(browser):
    response = Client(browser._client.port, SECRETS["admin"])("POST", "/v1/login-links?role=viewer")
    assert (response.status, response.json["error"]["field"]) == (400, "role")
