"""Remembered devices, and links with a role."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.api.access.session import ROLE_LINK_US, SESSION_US
from meshcron.domain.model import Token
from meshcron.service.admin.tokens import DEVICE_US
from meshcron.web.pages.login import OFFER_US
from tests.unit.api.api_client import Client, Respond
from tests.unit.api.api_fake import SECRETS, FakeCluster
from tests.unit.web.conftest import Browser, Visit
from tests.unit.web.pages.test_login import PAGE, link, signed_in
from tests.unit.web.reading import page, words
from tests.unit.web.test_proxy import ANNA, PROXY

REMEMBER, SETTINGS = "/ui/remember", "/ui/settings"


def devices(cluster: FakeCluster) -> list[Token]:
    return [one for one in cluster.token_rows.values() if one.parent]


def remember(browser: Browser) -> Respond:
    return browser.send("/ui/login", token=SECRETS["admin"], remember="on")


def role_link(browser: Browser, role: object) -> Respond:
    """An editor asks for a link with a role."""
    return Client(browser._client.port, SECRETS["editor"])("POST", "/v1/login-links", {"role": role})


def test_a_device_lasts_30_days_on_every_agent(browser: Browser, visit: Visit, cluster: FakeCluster) -> None:
    assert "Max-Age=2592000" in remember(browser).headers["Set-Cookie"]
    other = visit(node_id="node-2")
    other.cookie = browser.cookie
    cluster.wall_us += DEVICE_US - 1
    assert signed_in(other)
    cluster.wall_us += 1
    assert not signed_in(other)
    assert "No devices." in words(page(visit().sign_in("admin"), SETTINGS))


def test_a_device_has_no_more_than_its_token(browser: Browser, cluster: FakeCluster) -> None:
    """The token expires in a minute, then loses rights as that of a new worker does, and then is gone."""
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


def test_a_link_with_a_role_limits_the_session_and_the_device(browser: Browser, cluster: FakeCluster) -> None:
    made = role_link(browser, "operator").json
    assert (made["role"], made["valid_seconds"]) == ("operator", 600)
    cluster.wall_us += ROLE_LINK_US - 1
    assert browser.get(made["path"]).headers["Location"] == REMEMBER
    assert browser.get("/ui/new").status == 403
    assert browser.send(REMEMBER, name="phone").headers["Location"] == "/ui/"
    cluster.wall_us += SESSION_US
    assert (signed_in(browser), browser.get("/ui/new").status) == (True, 403)
    assert [(one.name, one.role) for one in devices(cluster)] == [(f"phone #{devices(cluster)[0].id[:6]}", "operator")]


@pytest.mark.parametrize(("role", "status"), [("admin", 403), ("local", 400), ("", 400), (1, 400)])
def test_a_link_with_a_wrong_role(browser: Browser, role: object, status: int) -> None:
    assert role_link(browser, role).status == status


def test_a_used_link_stays_used_after_a_restart(browser: Browser, visit: Visit) -> None:
    path = link(browser)
    assert (browser.get(path).status, visit().get(path).status) == (303, 401)


def test_a_link_keeps_a_remembered_device(browser: Browser, cluster: FakeCluster) -> None:
    """Somebody runs `meshcron ui` out of habit."""
    remember(browser)
    answer = browser.get(link(browser))
    assert (answer.headers["Location"], "Set-Cookie" in answer.headers, len(devices(cluster))) == ("/ui/", False, 1)


def test_only_a_new_sign_in_is_remembered(browser: Browser, admin: Browser, cluster: FakeCluster) -> None:
    """Neither a device nor an older session can extend its life."""
    remember(browser)
    assert browser.send(REMEMBER, form_on=PAGE).status == 403
    cluster.wall_us += OFFER_US
    assert admin.get(REMEMBER).headers["Location"] == "/ui/"
    assert admin.send(REMEMBER, form_on=PAGE).status == 403
    assert len(devices(cluster)) == 1


def test_settings_lists_and_revokes(visit: Visit, admin: Browser, cluster: FakeCluster) -> None:
    """The name stays text, and does not pass for a local token."""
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


def test_a_sign_in_through_a_proxy_is_not_remembered(visit: Visit) -> None:
    """Also not if the browser has the cookie of a token."""
    browser = visit(proxy=PROXY).sign_in("admin")
    for cookie in ({}, {"Cookie": browser.cookie}):
        assert browser._client("GET", REMEMBER, headers=ANNA | cookie).headers["Location"] == "/ui/"


def test_an_older_cluster_does_not_offer_it(browser: Browser, cluster: FakeCluster) -> None:
    assert "Remember this device" in page(browser, "/ui/login")
    cluster.protocols = dict.fromkeys(cluster.names.values(), 4)
    assert "Remember this device" not in page(browser, "/ui/login")
    assert (remember(browser).status, browser.cookie) == (409, "")
    assert browser.get(link(browser)).headers["Location"] == "/ui/"
