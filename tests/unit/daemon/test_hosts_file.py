"""The API accepts the machine's full name in /etc/hosts, and no other name of that file."""

from __future__ import annotations

import socket

import pytest

from meshcron.config_loader import load
from meshcron.daemon import hosts_file, wiring


@pytest.fixture
def hosts(tmp_path, monkeypatch):
    """The hosts file of the machine Web1, which has no resolver. The file does not exist yet."""
    monkeypatch.setattr(socket, "gethostname", lambda: "Web1")
    for resolver in ("getaddrinfo", "getfqdn", "gethostbyaddr", "gethostbyname"):
        monkeypatch.delattr(socket, resolver)
    monkeypatch.setattr(hosts_file, "HOSTS_FILE", tmp_path / "hosts")
    return hosts_file.HOSTS_FILE


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (b"127.0.1.1\tWEB1.example.org web1 # caf\xe9\r\n\n", {"web1.example.org"}),
        (b"127.0.1.1 web1 web1.example.org shop.example.org", {"web1.example.org"}),
        (b"127.0.1.1 web1\n2001:db8::7 vps7.example.org web1", {"vps7.example.org"}),
        (b"192.0.2.8 web1.example.net\n192.0.2.9 web10.example.org web10", set()),
        (b"#127.0.1.1 web1.example.org web1\n192.0.2.8 db1.example.org # not web1", set()),
    ],
    ids=["usual", "full name last", "unrelated full name", "other machines", "comments"],
)
def test_the_api_accepts_the_full_name_of_its_machine(hosts, content, expected):
    config = load({"name": "agent"}, {}, [])
    without_file = wiring.api_settings(config, "ab" * 16, "").allowed_hosts
    hosts.write_bytes(content)
    assert wiring.api_settings(config, "ab" * 16, "").allowed_hosts == without_file | expected


def test_netrc_gets_the_full_name_unless_it_is_the_public_host(hosts):
    hosts.write_text("127.0.1.1 web1.example.org web1")
    assert "web1.example.org" in wiring.api_names(load({}, {}, []))
    assert "web1.example.org" not in wiring.api_names(load({"public_url": "https://web1.example.org"}, {}, []))
