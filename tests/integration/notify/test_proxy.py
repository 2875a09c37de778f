"""Webhooks through a real HTTP proxy, tinyproxy."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from meshcron.domain.notices import Receiver
from tests.integration.notify.loopback import Hook, certified, wait_until
from tests.integration.notify.messages import attempt, send
from tests.ports import free_port
from tests.programs import required


@pytest.fixture(scope="module")
def proxy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a proxy that requires the login `me:right`."""
    port, config = free_port(), tmp_path_factory.mktemp("proxy") / "tinyproxy.conf"
    config.write_text(f"Listen 127.0.0.1\nPort {port}\nBasicAuth me right\nTimeout 60\n")

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([required("tinyproxy"), "-d", "-c", config], stdout=subprocess.DEVNULL) as process:
        try:
            wait_until(is_listening)
            yield f"127.0.0.1:{port}"
        finally:
            process.kill()


def to(url: str) -> Receiver:
    return Receiver(kind="webhook", to=url)


@pytest.mark.parametrize(("name", "scheme"), [("http_proxy", "http://"), ("HTTP_PROXY", "")])
def test_http_uses_the_proxy(proxy: str, monkeypatch: pytest.MonkeyPatch, name: str, scheme: str) -> None:
    """The receiver does not see the proxy's login."""
    monkeypatch.setenv(name, f"{scheme}me:right@{proxy}")
    with Hook() as hook:
        assert send(to(f"{hook.url}/in?room=1")) == ""
    [got] = hook.requests
    assert (got.path, "tinyproxy" in got.headers["via"]) == ("/in?room=1", True)
    assert "proxy-authorization" not in got.headers


def test_https_uses_a_tunnel(proxy: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The certificate is still checked. An error of the proxy is retried, and does not show its password."""
    tls, certificate = certified(tmp_path)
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
def test_no_proxy_exempts_a_host(monkeypatch: pytest.MonkeyPatch, exempt: str) -> None:
    """The proxy is down, and the error says so."""
    address = f"127.0.0.1:{free_port()}"
    monkeypatch.setenv("http_proxy", address)
    with Hook() as hook:
        assert send(to(hook.url)) == f"the proxy {address} refuses connections"
        monkeypatch.setenv("no_proxy", exempt)
        assert send(to(hook.url)) == ""


def test_only_the_proxy_resolves_the_name(monkeypatch: pytest.MonkeyPatch) -> None:
    """The proxy itself may be on loopback, but it does not make loopback targets reachable."""
    resolve = socket.getaddrinfo

    def without_dns(host: str, *arguments: Any, **options: Any) -> Any:
        if host != "127.0.0.1":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return resolve(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", without_dns)
    with Hook() as stand_in:
        monkeypatch.setenv("http_proxy", stand_in.url)
        assert send(to("http://chat.invalid/in"), listed=()) == ""
        assert send(to(stand_in.url), listed=()).endswith("allow it with notify_local")
    assert [got.path for got in stand_in.requests] == ["http://chat.invalid/in"]


def test_an_unsupported_proxy_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """The message does not bypass it."""
    monkeypatch.setenv("http_proxy", f"socks5://127.0.0.1:{free_port()}")
    with Hook() as hook:
        assert (
            send(to(hook.url)) == "the agent's http_proxy is not an HTTP proxy; use http://HOST:PORT, or set no_proxy"
        )
    assert hook.requests == []
