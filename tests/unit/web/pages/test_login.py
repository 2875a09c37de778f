"""Signing in to the web UI."""

from __future__ import annotations

import pytest

from meshcron.api.access.session import LINK_US, SESSION_US, Tickets
from meshcron.domain.constants import Role
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster
from tests.unit.web.conftest import Browser, Visit

PAGE = "/ui/no-such-page"
"""A path that returns 404 to a user of any role, and redirects a user who is not signed in."""


def signed_in(browser: Browser) -> bool:
    """Whether the browser gets a page instead of a redirect to the login."""
    response = browser.get(PAGE)
    assert response.status in {302, 404}
    return response.status == 404


def test_the_login_returns_the_user_to_the_requested_page(browser: Browser) -> None:
    response = browser.get("/ui/jobs?q=a%20b")
    assert (response.status, response.headers["Location"]) == (302, "/ui/login?next=%2Fui%2Fjobs%3Fq%3Da%2520b")
    response = browser.send(response.headers["Location"], token=SECRETS["viewer"])
    assert (response.status, response.headers["Location"]) == (303, "/ui/jobs?q=a%20b")
    assert "HttpOnly" in response.headers["Set-Cookie"]
    assert "SameSite=Lax" in response.headers["Set-Cookie"]
    assert signed_in(browser)


@pytest.mark.parametrize("next_", ["https://evil.example/", "//evil.example", "/\\evil.example", "/v1/leave"])
def test_the_login_redirects_only_to_pages_of_the_web_ui(browser: Browser, next_: str) -> None:
    """A crafted link names another site or an API path in `next`. The user lands on the Overview instead."""
    assert browser.send(f"/ui/login?next={next_}", token=SECRETS["viewer"]).headers["Location"] == "/ui/"


def test_an_invalid_token_shows_an_error_and_does_not_sign_in(browser: Browser) -> None:
    response = browser.send("/ui/login", token="mc_wrong")
    assert response.status == 401
    assert "This token is not valid." in response.body.decode()
    assert not signed_in(browser)


def test_a_session_ends_when_its_token_is_revoked(admin: Browser, cluster: FakeCluster) -> None:
    assert signed_in(admin)
    del cluster.token_rows["id-admin"]
    assert not signed_in(admin)


def test_a_session_ends_when_its_lifetime_is_over(admin: Browser, cluster: FakeCluster) -> None:
    cluster.wall_us += SESSION_US - 1
    assert signed_in(admin)
    cluster.wall_us += 1
    assert not signed_in(admin)


def test_a_session_is_valid_on_all_agents_of_the_same_cluster(admin: Browser, visit: Visit) -> None:
    """The user can continue on another agent if one dies. An agent of another cluster rejects the cookie."""
    other, foreign = visit(node_id="node-2", agent="agent2"), visit(session_key=b"another")
    other.cookie = foreign.cookie = admin.cookie
    assert signed_in(other)
    assert not signed_in(foreign)


def test_an_agent_without_a_session_key_rejects_a_session_cookie(admin: Browser, visit: Visit) -> None:
    """An agent that has no key for signing sessions yet must reject every cookie. If it verified cookies with an empty
    key, anybody could forge them."""
    # The forger's key is one zero byte, which HMAC treats as the empty key.
    other, signer = visit(session_key=b""), visit(session_key=b"\0")
    signer.send("/ui/login", token=SECRETS["admin"])
    assert signed_in(signer)
    assert signer.cookie.startswith(Tickets(b"").cookie)
    for cookie in (admin.cookie, signer.cookie):
        other.cookie = cookie
        assert not signed_in(other)


def test_a_modified_session_cookie_is_rejected(admin: Browser) -> None:
    name, _, value = admin.cookie.partition("=")
    for at in range(0, len(value), 7):
        admin.cookie = f"{name}={value[:at]}{'x' if value[at] != 'x' else 'y'}{value[at + 1 :]}"
        assert not signed_in(admin)


def link(browser: Browser, role: Role = "admin") -> str:
    """Creates a login link, as `meshcron ui` does, and returns its path."""
    response = Client(browser._client.port, SECRETS[role])("POST", "/v1/login-links")
    assert response.status == 201
    return str(response.json["path"])


def test_a_login_link_works_once_and_only_on_the_agent_that_issued_it(browser: Browser, visit: Visit) -> None:
    path, other = link(browser), visit(node_id="node-2")
    assert other.get(path).status == 401
    response = browser.get(path)
    assert (response.status, response.headers["Location"]) == (303, "/ui/remember")
    assert signed_in(browser)
    browser.cookie = ""
    assert browser.get(path).status == 401


def test_an_expired_login_link_is_rejected(browser: Browser, cluster: FakeCluster) -> None:
    """Login links must expire, because somebody else could later find one in the history of a terminal."""
    path = link(browser)
    cluster.wall_us += LINK_US
    assert "has expired" in browser.get(path).body.decode()
    assert not signed_in(browser)


def test_the_login_page_suggests_the_ui_share_command_for_other_devices(browser: Browser) -> None:
    """Without `--share`, `meshcron ui` prints a link to a loopback address, which a phone cannot open."""
    for path in ("/ui/login", "/ui/login?link=used"):
        assert "meshcron ui --share" in browser.get(path).body.decode()


def test_a_login_link_is_not_accepted_as_a_session_cookie(browser: Browser) -> None:
    name = browser.sign_in("viewer").cookie.partition("=")[0]
    browser.cookie = f"{name}={link(browser).partition('=')[2]}"
    assert not signed_in(browser)


def test_signing_out_ends_the_session(admin: Browser) -> None:
    """The user submits the Sign out form, is redirected to the login page, and is no longer signed in."""
    # Even an error page has the Sign out button.
    assert 'action="/ui/logout"' in admin.get(PAGE).body.decode()
    assert admin.send("/ui/logout", form_on=PAGE).headers["Location"] == "/ui/login"
    assert not signed_in(admin)


def test_signing_out_ends_copies_of_the_current_and_the_previous_cookie(browser: Browser, visit: Visit) -> None:
    """Another browser with the same token stays signed in."""
    other, copies = visit().sign_in("admin"), [visit(), visit()]
    for copy in copies:
        copy.cookie = browser.sign_in("admin").cookie
        assert signed_in(copy)
    browser.send("/ui/logout", form_on=PAGE)
    assert [signed_in(visitor) for visitor in (*copies, other)] == [False, False, True]


def test_signing_out_ends_the_sessions_with_and_without_tls(browser: Browser, visit: Visit) -> None:
    plain, secure = visit().sign_in("admin"), visit().sign_in("viewer")
    browser.cookie = f"{plain.cookie}; {secure.cookie.replace('-http=', '=', 1)}"
    browser.send("/ui/logout", form_on=PAGE)
    assert (browser.cookie, signed_in(plain), signed_in(secure)) == ("", False, False)


def test_no_sign_in_is_needed_when_authentication_is_off(visit: Visit) -> None:
    """With `auth = "off"`, a local browser gets the pages without a token, and sees no Sign out button."""
    anonymous = visit(auth_on=False)
    assert signed_in(anonymous)
    assert "Sign out" not in anonymous.get(PAGE).body.decode()


def test_an_api_write_with_a_session_cookie_must_come_from_the_origin_of_the_web_ui(
    admin: Browser, cluster: FakeCluster
) -> None:
    """The web UI calls the API with the user's session cookie. A read needs only that cookie. A write also needs an
    `Origin` header that matches the agent's address."""
    cluster.add_job("a")
    client, cookie = admin._client, {"Cookie": admin.cookie}
    own = {"Origin": f"http://127.0.0.1:{client.port}"}
    assert client("GET", "/v1/jobs", headers=cookie).status == 200
    assert client("POST", "/v1/jobs/a/run", headers=cookie).status == 403
    assert client("POST", "/v1/jobs/a/run", headers=cookie | {"Origin": "http://127.0.0.1:9"}).status == 403
    assert client("POST", "/v1/jobs/a/run", headers=cookie | own).status == 200


@pytest.mark.parametrize("auth_on", [True, False])
@pytest.mark.parametrize(
    ("public_url", "page_url"), [("", "http://10.0.0.1:8080"), ("https://example.org", "https://example.org")]
)
def test_a_login_link_response_includes_the_page_url(
    visit: Visit, public_url: str, page_url: str, auth_on: bool
) -> None:
    """`page_url` is `public_url` if that is set, and otherwise the address at which other machines reach this agent."""
    client = Client(visit(public_url=public_url, auth_on=auth_on)._client.port, SECRETS["viewer"])
    assert client("POST", "/v1/login-links").json["page_url"] == page_url
