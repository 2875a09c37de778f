"""Proxy settings that tests/integration/test_http_like_curl.py cannot try on loopback."""

from __future__ import annotations

from urllib.parse import urlsplit

import pytest

from meshcron.http_urls import UnusableProxy, proxy_for


@pytest.mark.parametrize(
    ("host", "no_proxy", "is_exempt"),
    [
        ("10.1.2.3:8443", "10.0.0.0/8", True),
        ("11.1.2.3", "10.0.0.0/8", False),
        ("[fd00::5]", "localhost fd00::/8", True),
        ("[fd00::5]:8443", "fd00:0::5", True),
        ("me:a@shop.example.org:8443", "example.org", True),
        ("shop.example.org:8443", "shop.example.org:8443", True),
        ("example.org@shop.test", "example.org", False),
        ("notexample.org", "example.org,,10.0.0.0/99", False),
    ],
)
def test_no_proxy_lists_domains_addresses_and_networks(host, no_proxy, is_exempt):
    proxy = proxy_for(urlsplit(f"https://{host}/"), {"https_proxy": "proxy.test:3128", "no_proxy": no_proxy})
    assert proxy == (None if is_exempt else urlsplit("http://proxy.test:3128"))


@pytest.mark.parametrize("env", [{"http_proxy": "proxy.test"}, {"https_proxy": "", "HTTPS_PROXY": "proxy.test"}])
def test_only_the_variable_of_the_scheme_counts_and_lower_case_wins(env):
    assert proxy_for(urlsplit("https://shop.test/"), env) is None


@pytest.mark.parametrize(
    "proxy",
    ["https://me:sesame@proxy.test", "me:1/sesame@proxy.test", "proxy.test:x", "http://", "a..test", "a b", "["],
)
def test_an_unusable_proxy_is_refused_without_quoting_it(proxy):
    with pytest.raises(UnusableProxy) as refusal:
        proxy_for(urlsplit("https://shop.test/"), {"https_proxy": proxy})
    assert str(refusal.value) == "https_proxy is not an HTTP proxy; use http://HOST:PORT, or set no_proxy"


def test_a_socks_proxy_in_the_fallback_is_refused_rather_than_bypassed():
    with pytest.raises(UnusableProxy, match=r"^all_proxy is not an HTTP proxy"):
        proxy_for(urlsplit("https://shop.test/"), {"ALL_PROXY": "socks5://proxy.test"}, fallback="all_proxy")
