"""`meshcron ui --share` and `--unshare` with a real agent that no service manages."""

from __future__ import annotations

import hashlib
import json
import re
import shutil
import signal
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import requests

from tests.certificates import certificate
from tests.integration.agent.real_agent import RealAgent, meshcron, wait_for
from tests.ports import HERE, free_ports
from tests.programs import needs
from tests.unit.test_scripts import run

pytestmark = pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl makes the certificate")

SHARE = ("ui", "--share", "--listen", "127.0.0.1:0")


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (made := tmp_path / "meshcron.toml").write_text("")
    return made


@pytest.fixture
def agent(tmp_path: Path, file: Path) -> Iterator[RealAgent]:
    real = RealAgent(tmp_path / "data", "--config", str(file))
    yield real
    if real.running:
        assert real.stop() == 0


def fingerprint(url: str) -> str:
    served = ssl.get_server_certificate(("127.0.0.1", urlsplit(url).port or 0))
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(served)).digest().hex(":").upper()


def test_the_web_ui_stays_shared_across_a_restart_until_it_is_unshared(agent: RealAgent, file: Path) -> None:
    """`meshcron ui --share` prints a link that signs in one operator over TLS, and works only once. After a restart,
    the web UI is served with the same certificate, until `--unshare` closes the port."""
    agent.start()
    result = meshcron(*SHARE, "--data-dir", agent.directory)
    [link] = result.stdout.splitlines()
    printed, base = fingerprint(link), link.partition("/ui/")[0]
    assert [part for part in (printed, "█", "role operator, within 10 minutes") if part not in result.stderr] == []
    trusted = str(agent.directory / "ca.crt")
    with requests.Session() as browser:
        form = dict(re.findall(r'type="hidden" name="(\w+)" value="(\w+)"', browser.get(link, verify=trusted).text))
        assert browser.post(link, form, verify=trusted).url == f"{base}/ui/"
        assert [browser.get(f"{base}/v1/{one}", verify=trusted).status_code for one in ("jobs", "tokens")] == [200, 403]
    assert requests.get(link, verify=trusted, timeout=10).status_code == 401
    assert (agent.directory / "tls.pem").stat().st_mode & 0o777 == 0o600

    agent.stop()
    agent.start()
    base = agent.record["config"]["share"]["url"]
    assert (fingerprint(base), agent.url.partition(":")[0]) == (printed, "http")
    assert meshcron("ui", "--unshare", "--data-dir", agent.directory).stdout == "The page is no longer shared.\n"
    with pytest.raises(ConnectionRefusedError):
        fingerprint(base)
    assert file.read_text().strip() == ""


@needs("curl")
def test_the_scripts_find_the_agent_while_its_page_is_shared(agent: RealAgent) -> None:
    agent.start()
    assert meshcron(*SHARE, "--data-dir", agent.directory).returncode == 0
    for variables in ({}, {"MESHCRON_URL": agent.url}):
        result = run("api", "GET", "/v1/jobs", MESHCRON_DATA_DIR=agent.directory, **variables)
        assert (result.returncode, result.stderr, result.stdout.strip()) == (0, "", "[]")


def test_the_web_ui_can_be_shared_with_a_custom_certificate_or_over_plain_http(
    agent: RealAgent, file: Path, tmp_path: Path
) -> None:
    """`meshcron ui --share` serves the web UI with the certificate that the configuration file names. With `--plain` it
    uses HTTP instead, and warns that the connection is not encrypted."""
    chain, key = certificate(tmp_path)
    file.write_text(before := f'share_cert = "{chain}"\nshare_key = "{key}"\n')
    agent.start()
    # Sharing fails on a port that is in use, and leaves the configuration file unchanged.
    with socket.create_server(("127.0.0.1", 0)) as other:
        result = meshcron(
            "ui", "--share", "--listen", f"127.0.0.1:{other.getsockname()[1]}", "--data-dir", agent.directory
        )
    assert (result.returncode, "already in use" in result.stderr, result.stdout, file.read_text()) == (
        1,
        True,
        "",
        before,
    )

    made = json.loads(meshcron(*SHARE, "--role", "viewer", "--json", "--data-dir", agent.directory).stdout)
    own = hashlib.sha256(ssl.PEM_cert_to_DER_cert(chain.read_text())).digest().hex(":").upper()
    assert (made["role"], made["fingerprint"], fingerprint(made["url"])) == ("viewer", own, own)

    result = meshcron("ui", "--share", "--plain", "--data-dir", agent.directory)
    assert (result.stdout.partition(":")[0], "not encrypted" in result.stderr) == ("http", True)
    assert requests.get(result.stdout.strip(), timeout=10).status_code == 200


def test_sharing_is_refused_while_authentication_is_off(agent: RealAgent, file: Path) -> None:
    """An agent that was started with `auth = "off"` refuses to share its web UI on the network, even if the same
    configuration reload turns authentication on."""
    file.write_text('auth = "off"\n')
    agent.start()
    result = meshcron(*SHARE, "--data-dir", agent.directory)
    assert (result.returncode, "with auth off" in result.stderr, file.read_text()) == (2, True, 'auth = "off"\n')
    result = meshcron("config", "set", "auth=on", "share_http=127.0.0.1:0", "--data-dir", agent.directory)
    assert (result.returncode, "with auth off" in result.stderr, "share" in agent.record["config"]) == (1, True, False)


def test_a_wrong_setting_does_not_close_the_shared_page(agent: RealAgent, file: Path, tmp_path: Path) -> None:
    """`config set` changes nothing. After an edit and a reload, the page keeps its certificate, with a warning."""
    chain, key = certificate(tmp_path)
    (port,), missing = free_ports([HERE], 1), tmp_path / "missing.pem"
    file.write_text(before := f'share_http = "{HERE}:{port}"\nshare_cert = "{chain}"  # mine\nshare_key = "{key}"\n')
    agent.start()
    shared, served = agent.record["config"]["share"], ssl.get_server_certificate((HERE, port))

    def state() -> tuple[object, ...]:
        warnings = [one for one in agent.call("GET", "/v1/")["mesh"]["warnings"] if "the page" in one]
        return agent.record["config"].get("share"), ssl.get_server_certificate((HERE, port)), warnings

    with socket.create_server(("127.0.0.1", 0)) as other:
        causes = {
            f"share_cert={missing}": f"cannot read {missing}",
            f"share_key={chain}": "contains no private key",
            f"share_http=127.0.0.1:{other.getsockname()[1]}": "already in use",
        }
        for setting, cause in causes.items():
            result = meshcron("config", "set", setting, "--data-dir", agent.directory)
            assert (result.returncode, "nothing was changed" in result.stderr, cause in result.stderr) == (
                1,
                True,
                True,
            )
            assert (file.read_text(), state()) == (before, (shared, served, []))

    file.write_text(before.replace(str(chain), str(missing)))
    assert agent.process is not None
    agent.process.send_signal(signal.SIGHUP)
    error = wait_for(lambda: agent.record["config"]["error"], "the reload")
    assert state() == (shared, served, [f"the page keeps its previous certificate until a restart: {error}"])
    assert meshcron("config", "set", "share_cert", chain, "--data-dir", agent.directory).returncode == 0
    assert state() == (shared, served, [])
