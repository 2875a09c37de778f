"""Sign-in links with a role, used on real agents under a leader of the last release, under a current leader, and
without a leader."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, MeshAgent, RealCluster, until_another_leads
from tests.released.test_cluster import mixed
from tests.unit.web.conftest import Browser
from tests.unit.web.pages.test_login import PAGE, signed_in

__all__ = ["mixed"]

pytestmark = pytest.mark.named


def role_link(agent: MeshAgent) -> str:
    return str(agent.call("POST", "/v1/login-links", {"role": "operator"})["path"])


def devices(agent: MeshAgent) -> dict[str, Any]:
    """Returns the tokens of signed-in devices, by the name that the user chose."""
    found = [one for one in agent.call("GET", "/v1/tokens") if one.get("device")]
    named = {one["name"].partition(" #")[0]: one for one in found}
    assert len(named) == len(found)
    return named


def assert_one_link_admits_one_browser(agent: MeshAgent, name: str) -> Browser:
    """Submit one sign-in link from four browsers at once, and assert that exactly one signs in. Returns that browser,
    after checking that the audit log names its device."""
    link, browsers = role_link(agent), [Browser(agent.client.port) for _ in range(4)]
    pages = {one: one.get(link) for one in browsers}
    with ThreadPoolExecutor(len(browsers)) as pool:
        responses = list(pool.map(lambda one: one.press(link, pages[one], name=name, keep="short"), browsers))
    assert sorted(one.status for one in responses) == [303, 401, 401, 401]
    [cookie] = [one.headers["Set-Cookie"] for one in responses if one.status == 303]
    assert int(cookie.partition("Max-Age=")[2].partition(";")[0]) in range(11 * 3600, 12 * 3600 + 1)
    [phone] = [one for one in browsers if one.cookie]
    headers = {"Cookie": phone.cookie, "Origin": agent.url}
    for path in ("/v1/pause", "/v1/unpause"):
        assert phone._client("POST", path, headers=headers).status == 200
    assert agent.call("GET", "/v1/audit")[0]["who"].removesuffix(" (local token)") == devices(agent)[name]["name"]
    return phone


def test_a_sign_in_link_admits_one_browser_under_an_old_or_current_leader(mixed: RealCluster) -> None:
    """Each sign-in link works for exactly one browser. A link that is refused while the cluster has no leader still
    works under the next leader."""
    phone = assert_one_link_admits_one_browser(mixed["two"], "first")
    phone.send("/ui/logout", form_on=PAGE)
    assert (phone.cookie, devices(mixed["two"])) == ("", {})

    mixed["old"].stop()
    until_another_leads(mixed, "old")
    leader = mixed.leader
    [follower] = [one for one in mixed.followers if one.running]
    phone = assert_one_link_admits_one_browser(follower, "second")
    other = assert_one_link_admits_one_browser(leader, "third")
    follower.call("DELETE", f"/v1/tokens/{devices(follower)['second']['id']}")
    assert (signed_in(phone), signed_in(other)) == (False, True)

    phone.send("/ui/login", token=follower.token)
    session = phone.cookie
    assert phone.send("/ui/remember", name="fourth").status == 303
    follower.call("DELETE", f"/v1/tokens/{devices(follower)['fourth']['id']}")
    phone.cookie = session
    assert (phone.send("/ui/remember", name="fourth").status, list(devices(follower))) == (409, ["third"])

    link, late = role_link(follower), Browser(follower.client.port)
    shown = late.get(link)
    leader.kill()
    assert late.press(link, shown, name="late").status == 503
    wait_for(lambda: "the cluster has no leader" in late.get(link).body.decode(), "the reason")
    mixed["old"].start()
    wait_for(lambda: follower.leader_name, "a leader", FORM_SECONDS)
    wait_for(lambda: late.press(link, name="late").status == 303, "the sign-in")
    assert (signed_in(late), sorted(devices(follower))) == (True, ["late", "third"])
