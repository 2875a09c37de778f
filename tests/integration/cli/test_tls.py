"""The CLI and the scripts connect to a local agent whose API uses a TLS certificate for the machine's name."""

from __future__ import annotations

import shutil
import socket
import ssl
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import pytest

from meshcron.cli.machine import running_config
from tests.certificates import certificate, dated_certificate
from tests.integration.agent.real_agent import ROOT, RealAgent, environment, meshcron, wait_for
from tests.integration.notify.loopback import Hook
from tests.programs import needs
from tests.unit.test_scripts import run

pytestmark = pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl makes the certificate")

CURL_NOT_TRUSTED, CURL_OTHER_KEY = 60, 90


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[RealAgent]:
    """An agent whose API uses a self-signed certificate."""
    made, key = certificate(tmp_path)
    real = RealAgent(tmp_path / "data", "--tls-cert", str(made), "--tls-key", str(key))
    real.start()
    yield real
    if real.running:
        real.stop()


@contextmanager
def replaced_by_stranger(agent: RealAgent, tmp_path: Path) -> Iterator[None]:
    """Make agent.json lead to a server with another certificate. A client must connect, and then send nothing."""
    file = agent.directory / "agent.json"
    (tmp_path / "other").mkdir()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate(tmp_path / "other"))
    context.num_tickets = 0  # the client may close before it reads them, which would reset the connection
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(60)

        def first_bytes() -> bytes:
            with context.wrap_socket(listener.accept()[0], server_side=True) as connection, listener:
                return connection.recv(65_536)

        received = pool.submit(first_bytes)
        other_url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        file.write_text(file.read_text().replace(agent.url, other_url))
        yield
        assert received.result() == b""


def test_the_cli_trusts_the_certificate_of_its_local_agent(agent: RealAgent, tmp_path: Path) -> None:
    """With `tls_cert` set, `meshcron status` works on the same machine, also with an explicit `--url`. A server whose
    certificate differs from the fingerprint in agent.json is refused, and does not get the token."""
    assert agent.url.startswith("https://127.0.0.1:")
    for url in ([], ["--url", agent.url]):
        result = meshcron("status", "--data-dir", agent.directory, *url)
        assert (result.returncode, result.stderr) == (0, "")
    with replaced_by_stranger(agent, tmp_path):
        refused = meshcron("status", "--data-dir", agent.directory)
    assert (refused.returncode, "does not have the agent's certificate" in refused.stderr) == (4, True)


@pytest.mark.skipif(shutil.which("curl") is None, reason="the scripts need curl")
def test_the_scripts_trust_the_certificate_of_their_local_agent_also_after_a_renewal(
    agent: RealAgent, tmp_path: Path
) -> None:
    def list_jobs(**variables: str) -> int:
        variables = environment(**{"MESHCRON_DATA_DIR": str(agent.directory)} | variables)
        return subprocess.run([ROOT / "scripts/job-list"], env=variables, capture_output=True, check=False).returncode

    wait_for(lambda: meshcron("status", "--data-dir", agent.directory).returncode == 0, "a ready agent")
    assert (list_jobs(), list_jobs(MESHCRON_URL=agent.url)) == (0, 0)
    assert list_jobs(MESHCRON_URL=agent.url, MESHCRON_DATA_DIR=str(tmp_path / "none")) == CURL_NOT_TRUSTED

    certificate(tmp_path)
    running_config.reload(running_config.find(agent.directory))
    assert list_jobs() == 0
    with replaced_by_stranger(agent, tmp_path):
        assert list_jobs() == CURL_OTHER_KEY


def test_a_cli_without_the_data_directory_verifies_the_certificate(agent: RealAgent, tmp_path: Path) -> None:
    """Without the agent's data directory, the CLI verifies the certificate as usual, and rejects a self-signed one."""
    env = {"MESHCRON_TOKEN": agent.token, "MESHCRON_URL": agent.url, "MESHCRON_DATA_DIR": str(tmp_path / "none")}
    result = meshcron("status", **env)
    assert (result.returncode, "is not trusted" in result.stderr) == (4, True)


@needs("curl")
@pytest.mark.parametrize(
    ("fault", "remedy"),
    [("issuer", "MESHCRON_CA_FILE"), ("name", "api_names"), ("expired", "clocks"), ("early", "clocks")],
)
def test_the_cli_and_the_scripts_give_the_same_remedy_for_each_fault_of_a_certificate(
    tmp_path: Path, fault: str, remedy: str
) -> None:
    if year := {"expired": 2001, "early": 2098}.get(fault):
        files = dated_certificate(tmp_path, datetime(year, 1, 1, tzinfo=UTC), datetime(year, 2, 1, tzinfo=UTC))
    else:
        files = certificate(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*files)
    with Hook(tls=context) as server:
        url = server.url.replace("127.0.0.1", "localhost")  # the name of a dated certificate
        env = {"MESHCRON_URL": url, "MESHCRON_TOKEN": "token", "MESHCRON_DATA_DIR": str(tmp_path / "none")}
        env |= {} if fault == "issuer" else {"MESHCRON_CA_FILE": str(files[0])}
        script, command = run("job-list", **env), meshcron("ls", **env)
    advice = script.stderr.splitlines()[-1]
    assert (script.returncode, command.returncode, server.requests) == (CURL_NOT_TRUSTED, 4, [])
    assert remedy in advice
    assert advice.lower() in command.stderr.lower()
