"""Signing in at the web page."""

from __future__ import annotations

import pytest

from meshcron.api.access.session import LINK_US, SESSION_US
from meshcron.domain.constants import Role
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS, FakeCluster
from tests.unit.web.conftest import Browser, Visit

PAGE = "/ui/no-such-page"
"""A page for everybody who is signed in."""


def signed_in(browser: Browser) -> bool:
    """True where a page is shown; a redirect leads to the login."""
    answer = browser.get(PAGE)
    assert answer.status in {302, 404}
    return answer.status == 404


def test_stranger_goes_to_the_login_and_back(browser: Browser) -> None:
    """Somebody opens a link to a page, has to sign in, and then sees that page."""
    answer = browser.get("/ui/jobs?q=a%20b")
    assert (answer.status, answer.headers["Location"]) == (302, "/ui/login?next=%2Fui%2Fjobs%3Fq%3Da%2520b")
    answer = browser.send(answer.headers["Location"], token=SECRETS["viewer"])
    assert (answer.status, answer.headers["Location"]) == (303, "/ui/jobs?q=a%20b")
    assert "HttpOnly" in answer.headers["Set-Cookie"]
    assert "SameSite=Lax" in answer.headers["Set-Cookie"]
    assert signed_in(browser)


@pytest.mark.parametrize("next_", ["https://evil.example/", "//evil.example", "/\\evil.example", "/v1/leave"])
def test_login_leads_to_our_pages_only(browser: Browser, next_: str) -> None:
    """A link of somebody else's names another place to go to after the login."""
    assert browser.send(f"/ui/login?next={next_}", token=SECRETS["viewer"]).headers["Location"] == "/ui/"


def test_wrong_token(browser: Browser) -> None:
    """A token that is mistyped: the page says so, and nobody is signed in."""
    answer = browser.send("/ui/login", token="mc_wrong")
    assert answer.status == 401
    assert "This token is not valid." in answer.body.decode()
    assert not signed_in(browser)


def test_session_ends_with_its_token(admin: Browser, cluster: FakeCluster) -> None:
    """An admin revokes a token: whoever signed in with it is out at once."""
    assert signed_in(admin)
    del cluster.token_rows["id-admin"]
    assert not signed_in(admin)


def test_session_ends_after_a_day(admin: Browser, cluster: FakeCluster) -> None:
    """A browser is left open over night."""
    cluster.wall_us += SESSION_US - 1
    assert signed_in(admin)
    cluster.wall_us += 1
    assert not signed_in(admin)


def test_session_is_valid_on_other_agents(admin: Browser, visit: Visit) -> None:
    """The agent dies, and the browser goes on at another one. An agent of another cluster knows nobody."""
    other, foreign = visit(node_id="node-2", agent="agent2"), visit(session_key=b"another")
    other.cookie = foreign.cookie = admin.cookie
    assert signed_in(other)
    assert not signed_in(foreign)


def test_without_a_key_nobody_is_signed_in(admin: Browser, visit: Visit) -> None:
    """An agent without a session key takes no cookie, not even one that is signed with an empty key."""
    other = visit(session_key=b"")
    other.cookie = admin.cookie
    assert not signed_in(other)


def test_changed_cookie(admin: Browser) -> None:
    """Any changed letter of the cookie makes it worthless."""
    name, _, value = admin.cookie.partition("=")
    for at in range(0, len(value), 7):
        admin.cookie = f"{name}={value[:at]}{'x' if value[at] != 'x' else 'y'}{value[at + 1 :]}"
        assert not signed_in(admin)


def link(browser: Browser, role: Role = "admin") -> str:
    """What `meshcron ui` opens."""
    answer = Client(browser._client.port, SECRETS[role])("POST", "/v1/login-links")
    assert answer.status == 201
    return str(answer.json["path"])


def test_one_time_link(browser: Browser, visit: Visit) -> None:
    """The link of `meshcron ui` signs in whoever opens it first, and nobody afterwards, here or elsewhere."""
    path, other = link(browser), visit(node_id="node-2")
    assert other.get(path).status == 401
    answer = browser.get(path)
    assert (answer.status, answer.headers["Location"]) == (303, "/ui/remember")
    assert signed_in(browser)
    browser.cookie = ""
    assert browser.get(path).status == 401


def test_old_link(browser: Browser, cluster: FakeCluster) -> None:
    """A link found in the history of a terminal is worth nothing."""
    path = link(browser)
    cluster.wall_us += LINK_US
    assert "has expired" in browser.get(path).body.decode()
    assert not signed_in(browser)


def test_a_phone_is_told_how_to_get_a_link(browser: Browser) -> None:
    """The link of a plain `meshcron ui` leads to loopback, which a phone cannot open."""
    for path in ("/ui/login", "/ui/login?link=used"):
        assert "meshcron ui --share" in browser.get(path).body.decode()


def test_link_is_no_session(browser: Browser) -> None:
    """A link that is put into the cookie by hand signs nobody in."""
    name = browser.sign_in("viewer").cookie.partition("=")[0]
    browser.cookie = f"{name}={link(browser).partition('=')[2]}"
    assert not signed_in(browser)


def test_logout(admin: Browser) -> None:
    """Each page has the button, which forgets the cookie; an error page, too."""
    assert 'action="/ui/logout"' in admin.get(PAGE).body.decode()
    assert admin.send("/ui/logout", form_on=PAGE).headers["Location"] == "/ui/login"
    assert not signed_in(admin)


def test_without_authentication_nobody_signs_in(visit: Visit) -> None:
    """With `auth = "off"` everybody on this machine is let in."""
    somebody = visit(auth_on=False)
    assert signed_in(somebody)
    assert "Sign out" not in somebody.get(PAGE).body.decode()


def test_api_takes_the_cookie(admin: Browser, cluster: FakeCluster) -> None:
    """Scripts of the page call the API. A write must say which page it comes from."""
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
def test_a_link_comes_with_the_address_of_the_page(visit: Visit, public_url: str, page_url: str, auth_on: bool) -> None:
    """`public_url`, or else the address at which other machines reach this agent."""
    client = Client(visit(public_url=public_url, auth_on=auth_on)._client.port, SECRETS["viewer"])
    assert client("POST", "/v1/login-links").json["page_url"] == page_url
