"""The page that shows the code of a new invitation."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import HOUR_US
from meshcron.domain.invitations import Use, invitation_of
from tests.unit.api.api_fake import NOW_US
from tests.unit.web.reading import page, words

CODE = re.compile(r"mi1-([a-z2-7]+)")


@pytest.fixture
def admin(visit):
    return visit(gate_key=lambda: b"g" * 32).sign_in("admin")


@pytest.fixture
def url(admin):
    response = admin.send("/ui/machines", do="invite")
    assert response.status == 303
    return response.headers["Location"]


def test_a_reload_shows_the_same_invitation_on_every_agent(admin, visit, cluster, url):
    (code,) = CODE.findall(page(admin, url))
    other_agent = visit(node_id="node-2")
    other_agent.cookie = admin.cookie
    cluster.wall_us += HOUR_US // 2
    assert [CODE.findall(page(browser, url)) for browser in (admin, other_agent)] == [[code], [code]]
    assert (len(cluster.commands), code in url) == (1, False)


def test_the_url_does_not_reveal_the_code_to_another_session(admin, visit, cluster, url):
    cluster.wall_us += 1
    responses = [visit().sign_in(role).get(url) for role in ("admin", "viewer")]
    responses += [admin.get(damaged) for damaged in (url[:-9], "/ui/machines?invitation=%C3%A4")]
    assert [(response.status, CODE.findall(response.body.decode())) for response in responses] == [(403, [])] * 4


@pytest.mark.parametrize("end", ["used", "revoked", "expired"])
def test_a_reload_says_that_the_invitation_has_ended(admin, cluster, url, end):
    ((key, resource),) = cluster.resources.items()
    if end == "used":
        cluster.resources[key] = replace(invitation_of(resource), used_by=(Use("pi", "", NOW_US),)).resource
    elif end == "revoked":
        del cluster.resources[key]
    else:
        cluster.wall_us += HOUR_US
    text = words(page(admin, url))
    assert ("pi has used this invitation" if end == "used" else "has expired or was revoked") in text
    assert (CODE.findall(text), len(cluster.commands)) == ([], 1)
