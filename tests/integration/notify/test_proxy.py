"""Webhooks through a real HTTP proxy, tinyproxy."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from meshcron.domain.notices import Receiver
from tests.integration.notify.loopback import Hook, certified
from tests.integration.notify.messages import attempt, send
from tests.ports import free_port
from tests.tinyproxy import tinyproxy


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a proxy that requires the login `me:right`."""
    with tinyproxy(tmp_path_factory.mktemp("proxy")) as address:
        yield address


def to(url: str) -> Receiver:
    return Receiver(kind="webhook", to=url)


@pytest.mark.parametrize(("name", "scheme"), [("http_proxy", "http://"), ("HTTP_PROXY", "")])
def test_an_http_webhook_is_sent_through_the_configured_proxy(
    proxy: str, monkeypatch: pytest.MonkeyPatch, name: str, scheme: str
) -> None:
    """An HTTP webhook goes through the proxy in `http_proxy`, and the receiver does not see the proxy's credentials."""
    monkeypatch.setenv(name, f"{scheme}me:right@{proxy}")
    with Hook() as hook:
        assert send(to(f"{hook.url}/in?room=1")) == ""
    [request] = hook.requests
    assert (request.path, "tinyproxy" in request.headers["via"]) == ("/in?room=1", True)
    assert "proxy-authorization" not in request.headers


def test_an_https_webhook_is_tunneled_through_the_proxy(
    proxy: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """An HTTPS webhook is sent through the proxy in `https_proxy`, and the receiver's certificate is still verified."""
    tls, certificate = certified(tmp_path)
    # A wrong proxy password gives a temporary error, which does not reveal the password.
    with Hook(tls=tls) as hook:
        monkeypatch.setenv("https_proxy", f"http://me:wrong@{proxy}")
        result = attempt(to(hook.url))
        assert result.error.startswith(f"the proxy {proxy} returned 40")
        assert ("wrong" in result.error, result.is_final) == (False, False)
        monkeypatch.setenv("https_proxy", f"http://me:right@{proxy}")
        assert "is not valid: self-signed certificate" in send(to(hook.url))
        monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
        assert send(to(hook.url)) == ""
    assert len(hook.requests) == 1


@pytest.mark.parametrize("exempt", ["127.0.0.1", "example.org, 127.0.0.0/8", "*"])
def test_a_host_in_the_no_proxy_variable_is_contacted_directly(monkeypatch: pytest.MonkeyPatch, exempt: str) -> None:
    """Sending fails while the proxy is down, and succeeds once `no_proxy` matches the receiver's host."""
    address = f"127.0.0.1:{free_port()}"
    monkeypatch.setenv("http_proxy", address)
    with Hook() as hook:
        assert send(to(hook.url)) == f"the proxy {address} refuses connections"
        monkeypatch.setenv("no_proxy", exempt)
        assert send(to(hook.url)) == ""


def test_a_host_name_that_only_the_proxy_can_resolve_is_accepted(monkeypatch: pytest.MonkeyPatch) -> None:
    """A machine without DNS can send a webhook through a proxy, because the proxy resolves the receiver's name."""
    resolve = socket.getaddrinfo

    def without_dns(host: str, *arguments: Any, **options: Any) -> Any:
        if host != "127.0.0.1":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return resolve(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", without_dns)
    # The proxy may have a loopback address, but a webhook to a loopback address is still refused.
    with Hook() as fake_proxy:
        monkeypatch.setenv("http_proxy", fake_proxy.url)
        assert send(to("http://chat.invalid/in"), listed=()) == ""
        assert send(to(fake_proxy.url), listed=()).endswith("allow it with notify_local")
    assert [request.path for request in fake_proxy.requests] == ["http://chat.invalid/in"]


def test_an_unsupported_proxy_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """With a SOCKS proxy configured, sending fails instead of bypassing the proxy."""
    monkeypatch.setenv("http_proxy", f"socks5://127.0.0.1:{free_port()}")
    with Hook() as hook:
        assert (
            send(to(hook.url)) == "the agent's http_proxy is not an HTTP proxy; use http://HOST:PORT, or set no_proxy"
        )
    assert hook.requests == []
