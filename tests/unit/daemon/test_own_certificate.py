"""The certificate that an agent makes for itself, as a strict TLS client sees it."""

from __future__ import annotations

import ssl
import time
from contextlib import suppress
from pathlib import Path

import pytest

from meshcron.daemon import own_certificate
from meshcron.daemon.own_certificate import OwnCertificate
from meshcron.domain.constants import DAY_US, SECOND_US
from meshcron.runtime.certificates import ServedCertificates, read_certificate

LONG_NAME = ".".join(["a" * 60] * 3)


class Agent:
    def __init__(self, directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        self.directory, self.served, self.offset_us = directory, ServedCertificates(), 0
        self.restart("db1")

    def restart(self, *names: str) -> None:
        self.own = OwnCertificate(self.directory, names, self.served, lambda: time.time_ns() // 1000 + self.offset_us)

    @property
    def ca(self) -> str:
        return (self.directory / "ca.crt").read_text()

    @property
    def certificate(self):
        return read_certificate(self.directory / "tls.pem")

    def handshake(self, ca: str, name: str = "db1", address: str = "198.51.100.1") -> bytes:
        """Connect with Python's default flags, and return the certificate."""
        context = ssl.create_default_context(cadata=ca)
        there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = context.wrap_bio(back, there, server_hostname=name)
        server = self.own.context(address).wrap_bio(there, back, server_side=True)
        for side in (client, server, client):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        return client.getpeercert(binary_form=True)


@pytest.fixture
def agent(tmp_path: Path) -> Agent:
    made = Agent(tmp_path / "one")
    made.own.load("198.51.100.1")
    return made


def test_trust_and_key_outlast_new_names_and_addresses(agent: Agent) -> None:
    ca, first = agent.ca, agent.certificate
    agent.restart("db1")
    assert agent.handshake(ca) == agent.handshake(ca, address="127.0.0.9") == first.der
    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        agent.handshake(ca, "198.51.100.2")
    for name, address in (
        ("198.51.100.2", "198.51.100.2"),
        ("198.51.100.3", "::ffff:198.51.100.3"),
        ("fe80::1", "fe80::1%eth0"),
    ):
        assert agent.handshake(ca, name, address) != first.der
    agent.restart("Büro.example.", "not a host", "", LONG_NAME)
    for name in ("büro.example", LONG_NAME):
        assert agent.handshake(ca, name) != first.der
    assert (agent.ca, agent.certificate.key_pin) == (ca, first.key_pin)


def test_clients_of_two_addresses_do_not_replace_the_certificate_in_turn(agent: Agent) -> None:
    served = [agent.handshake(agent.ca, address, address) for address in ("fe80::1", "fe80::2") * 2]
    assert served[0] != served[1] == served[2] == served[3]


@pytest.mark.parametrize("days", [-800, -56 * 365, 3, 40 * 365])
def test_a_certificate_that_is_old_or_from_a_wrong_clock_is_renewed_without_a_reload(tmp_path: Path, days: int) -> None:
    agent = Agent(tmp_path)
    agent.offset_us = days * DAY_US
    agent.own.load("198.51.100.1")
    ca, first, agent.offset_us = agent.ca, agent.certificate, 0
    assert agent.handshake(ca) != first.der
    start_us, end_us = agent.certificate.validity_wall_us
    assert (agent.certificate.key_pin, end_us - start_us <= 825 * DAY_US) == (first.key_pin, True)


def test_one_file_can_hold_the_cas_of_several_agents(agent: Agent, tmp_path: Path) -> None:
    other = Agent(tmp_path / "other")
    other.own.load()
    assert agent.handshake(agent.ca + other.ca) != other.handshake(agent.ca + other.ca)
    with pytest.raises(ssl.SSLCertVerificationError):
        other.handshake(agent.ca)


@pytest.mark.parametrize("file", ["tls.pem", "ca.crt"])
@pytest.mark.parametrize("content", [b"", b"\xff damaged"])
def test_a_damaged_certificate_is_replaced_under_the_same_ca(agent: Agent, file: str, content: bytes) -> None:
    ca = agent.ca
    (agent.directory / file).write_bytes(content)
    agent.restart("db1")
    assert (bool(agent.handshake(ca)), agent.ca) == (True, ca)


@pytest.mark.parametrize("content", [b"", b"\xff damaged", b"0\x03"])
def test_a_damaged_ca_is_replaced_only_after_its_key_was_deleted(agent: Agent, content: bytes) -> None:
    ca, first = agent.ca, agent.certificate
    (agent.directory / "ca.key").write_bytes(content)
    assert agent.handshake(ca, address="198.51.100.2") == first.der
    assert "ca.key is damaged" in agent.served.expiring(0)[0].message
    (agent.directory / "ca.key").unlink()
    agent.own.reload()
    assert (agent.served.own_warning.message, agent.certificate.key_pin == first.key_pin) == ("", False)
    assert agent.handshake(agent.ca)
    with pytest.raises(ssl.SSLCertVerificationError):
        agent.handshake(ca)


def test_a_full_disk_is_tried_again_after_a_minute(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError(28, "No space left on device")

    agent = Agent(tmp_path)
    with monkeypatch.context() as full:
        full.setattr(own_certificate, "write_private", fail)
        assert agent.own.context() is None
    assert (agent.own.context(), "No space left" in agent.served.own_warning.message) == (None, True)
    agent.offset_us = 61 * SECOND_US
    assert (agent.own.context() is None, agent.served.own_warning.message) == (False, "")
