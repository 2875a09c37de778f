"""Which redirects an HTTP job follows. tests/integration/runtime/test_http_redirects.py has those of a real server."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest

from meshcron.runtime.processes.http_redirects import REDIRECTS, Redirects, RefusedRedirect


def followed(url, *locations, method="GET", status=302, **config):
    redirects = Redirects({"url": url, "method": method, **config}, url, None)
    for location in locations:
        redirects.follow(status, location)
    return redirects


@pytest.mark.parametrize(
    ("url", "locations"),
    [
        ("https://shop.test/cron", ["https://sso.test/authorize?state=1"]),
        ("https://shop.test/cron", ["https://www.shop.test/"]),
        ("https://shop.test/cron", ["/login"]),
        ("https://shop.test/cron", ["/users/sign_in/"]),
        ("https://shop.test/?cron=1", ["/wp-login.php?reauth=1"]),
        ("https://shop.test/cron", ["/Account/LogOn;jsessionid=1"]),
        ("https://shop.test/cron", ["/auth?next=/cron"]),
        ("https://shop.test/cron", ["/auth?/cron"]),
        ("https://shop.test/cron/", ["/auth?a=1&ReturnUrl=%2fcron%2f&b=2"]),
        ("https://shop.test/cron?full=1", ["/auth?next=%252Fcron%253Ffull%253D1"]),
        ("https://shop.test/cron", ["https://shop.test:9091/?rd=https%3A%2F%2Fshop.test%2Fcron"]),
        ("https://shop.test/größe", ["/auth?next=/gr%C3%B6%C3%9Fe"]),
        ("https://shop.test/größe", ["/auth?next=/größe".encode().decode("latin-1")]),
        ("https://shop.test", ["/auth?next=/"]),
        ("http://shop.test/cron", ["https://www.shop.test/cron", "/cron/", "/auth?next=/cron/"]),
    ],
)
def test_a_sign_in_page_is_refused_unless_the_body_is_checked(url, locations):
    with pytest.raises(RefusedRedirect, match="may be a sign-in page"):
        followed(url, *locations)
    assert followed(url, *locations, expectBody="done").method == "GET"


@pytest.mark.parametrize(
    ("url", "locations", "last"),
    [
        ("http://shop.test/cron", ["https://www.shop.test/cron/"], "https://www.shop.test/cron/"),
        ("http://shop.test/cron", ["https://www.shop.test/cron", "/done"], "https://www.shop.test/done"),
        ("http://shop.test/cron", ["http://SHOP.test:8080/done"], "http://SHOP.test:8080/done"),
        ("http://bücher.test/cron", ["http://xn--bcher-kva.test/done"], "http://xn--bcher-kva.test/done"),
        ("http://shop.test/cron", ["/done?log=/cron.log&job=cron"], "http://shop.test/done?log=/cron.log&job=cron"),
        ("http://shop.test/", ["/login"], "http://shop.test/login"),
        ("http://shop.test/login", ["/en/login/"], "http://shop.test/en/login/"),
        ("http://shop.test/cron", ["/login/report"], "http://shop.test/login/report"),
        ("http://shop.test/", ["/done?file=/a/b"], "http://shop.test/done?file=/a/b"),
        ("http://shop.test/cron?back=/cron", ["/cron/?back=/cron"], "http://shop.test/cron/?back=/cron"),
        ("https://shop.test/cron", ["http://shop.test/done"], "https://shop.test/done"),
        ("https://shop.test:8443/cron", ["http://shop.test:80/done"], "https://shop.test:8443/done"),
    ],
)
def test_other_redirects_are_followed(url, locations, last):
    assert followed(url, *locations).url.geturl() == last


@pytest.mark.parametrize("location", ["http://other.test/cron", "http://shop.test:8080/done", "HTTP://shop.test/cron"])
def test_a_redirect_fails_if_it_cannot_stay_on_https(location):
    with pytest.raises(RefusedRedirect, match="which is not encrypted"):
        followed("https://shop.test/cron", location, expectBody="done")


@pytest.mark.parametrize(
    ("location", "has_left"),
    [("https://shop.test/a", False), ("//shop.test:80/a", False), ("//shop.test:81/a", True), ("//www.test/a", True)],
)
def test_another_host_or_port_is_another_server(location, has_left):
    assert followed("http://shop.test/a", location).has_left_server == has_left


def test_a_write_stays_one_after_it_has_become_a_get():
    with pytest.raises(RefusedRedirect) as refusal:
        followed("https://shop.test/cron", "/done", "https://sso.test/login", method="POST")
    assert refusal.value.of_write


def test_the_error_shows_no_part_of_a_url_that_came_from_a_variable():
    redirects = Redirects({"url": "${URL}"}, "https://me:sesame@shop.test/hook/T0KEN", None)
    with pytest.raises(RefusedRedirect, match=r" to https://sso\.test/login/\*\*\*, which"):
        redirects.follow(302, "https://you:sesame@sso.test/login/T0KEN;session=1?state=2")


@pytest.mark.parametrize("seed", range(5))
def test_no_location_leads_away_from_https(seed):
    rng = random.Random(seed)
    parts = ["http:", "HTTP:", "https:", "//", "/", "\\", "shop.test", "a", ":80", ":", "@", "?", "#", "[", " ", "\xe4"]
    for _ in range(300):
        redirects = followed("https://shop.test/cron", method=rng.choice(["GET", "POST"]), expectBody="done")
        with suppress(RefusedRedirect, ValueError):
            redirects.follow(rng.choice(sorted(REDIRECTS)), "".join(rng.choices(parts, k=rng.randint(0, 6))))
        assert redirects.url.scheme == "https"
