"""A reload serves a renewed certificate, and the warning about its expiry follows what is served."""

from __future__ import annotations

import json
import shutil
import ssl
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from meshcron.cli.machine import running_config
from tests.certificates import dated_certificate
from tests.integration.agent.real_agent import RealAgent, meshcron, wait_for
from tests.ports import HERE, free_ports

pytestmark = pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl makes the certificate")


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[RealAgent]:
    real = RealAgent(tmp_path / "data")
    yield real
    if real.running:
        real.stop()


def issue(directory: Path, days_left: int, *, is_rsa: bool = False) -> tuple[Path, Path]:
    end = datetime.now(UTC) + timedelta(days_left)
    return dated_certificate(directory, end - timedelta(90), end, is_rsa=is_rsa)


def reload(agent: RealAgent) -> None:
    wait_for(lambda: "ready at" in agent.log, "the end of the start")
    running = running_config.find(agent.directory)
    assert isinstance(running, running_config.Running)
    assert isinstance(running_config.reload(running), running_config.Running)


def warnings(agent: RealAgent) -> list[str]:
    """The command line accepts only the certificate that the agent has recorded."""
    done = meshcron("status", "--json", "--data-dir", agent.directory)
    assert done.stdout, done
    return [text for text in json.loads(done.stdout)["mesh"]["warnings"] if "certificate" in text]


def test_a_reload_serves_a_renewed_certificate_on_each_port_but_no_broken_one(agent: RealAgent, tmp_path: Path) -> None:
    """The renewal also changes the type of the key."""
    chain, key = issue(tmp_path, 3)
    old_chain, old_key, ports = chain.read_text(), key.read_text(), list(free_ports([HERE], 2))
    listeners = ("--ping-http", f"{HERE}:{ports[0]}", "--share-http", f"{HERE}:{ports[1]}")
    agent.start("--tls-cert", str(chain), "--tls-key", str(key), *listeners)
    ports.append(urlsplit(agent.url).port or 0)

    def served() -> set[str]:
        return {ssl.get_server_certificate((HERE, port)) for port in ports}

    issue(tmp_path, 90, is_rsa=True)
    [expiring] = warnings(agent)
    assert expiring.startswith(f"the certificate loaded from {chain} expires on ")

    new_key = key.read_text()
    key.write_text(old_key)
    reload(agent)
    assert served() == {old_chain}
    _, kept, still_expiring = warnings(agent)
    assert kept.startswith("the API keeps its previous certificate: ")
    assert "Do not restart the agent" in kept.partition(". Try: ")[2]
    assert "is the key of another certificate" in kept
    assert still_expiring == expiring

    key.write_text(new_key)
    reload(agent)
    assert (served(), warnings(agent)) == ({chain.read_text()}, [])


def test_the_pages_own_certificate_is_replaced_before_it_expires_although_its_file_is_new(
    agent: RealAgent, tmp_path: Path
) -> None:
    [port] = free_ports([HERE], 1)
    agent.start("--share-http", f"{HERE}:{port}")
    chain, key = issue(tmp_path, 3)
    (agent.directory / "tls.pem").write_text(key.read_text() + chain.read_text())
    reload(agent)
    assert ssl.get_server_certificate((HERE, port)) != chain.read_text()
    assert warnings(agent) == []


def test_the_page_keeps_the_certificate_of_an_older_release_until_it_is_due(agent: RealAgent, tmp_path: Path) -> None:
    [port] = free_ports([HERE], 1)
    agent.start("--share-http", f"{HERE}:{port}")
    own = ssl.get_server_certificate((HERE, port))
    for days, is_kept in ((100, True), (3, False)):
        chain, key = issue(tmp_path, days)
        (agent.directory / "share.pem").write_text(key.read_text() + chain.read_text())
        reload(agent)
        assert ssl.get_server_certificate((HERE, port)) == (chain.read_text() if is_kept else own)
