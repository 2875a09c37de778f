"""The agent file, from which local commands learn how to reach the running agent."""

from __future__ import annotations

import hashlib
import json
import os
import ssl
from pathlib import Path

from meshcron.files import AGENT_FILE
from meshcron.formats.messages import Endpoint
from meshcron.net.keys import ClusterKey, FoundKey
from meshcron.runtime.agent_file import prepare, withdraw
from meshcron.runtime.certificates import read_certificate

HERE = Endpoint("192.0.2.1", 1, 2, 3)
KEY = FoundKey(ClusterKey(bytes(range(100, 116)) + bytes(range(16))), "MESHCRON_KEY")


def test_agent_json_has_the_identity_and_addresses_of_the_agent(tmp_path: Path) -> None:
    """The file has the pid, the API's URL and the three ports, but not the key. Only its owner can read it."""
    prepare(tmp_path, "one", "ab" * 16, "https://127.0.0.1:8080", HERE, KEY)()
    file = tmp_path / AGENT_FILE
    assert json.loads(file.read_text()) == {
        "pid": os.getpid(),
        "name": "one",
        "node_id": "ab" * 16,
        "url": "https://127.0.0.1:8080",
        "gate_port": 1,
        "mesh_port": 2,
        "pub_port": 3,
        "fingerprint": KEY.key.fingerprint,
        "key_from": "MESHCRON_KEY",
    }
    assert KEY.key.text not in file.read_text()
    assert file.stat().st_mode & 0o777 == 0o600


def test_the_path_of_the_key_file_is_absolute(tmp_path: Path) -> None:
    """A program that reads the path from `agent.json` may have another working directory than the agent."""
    prepare(tmp_path, "one", "ab" * 16, "http://127.0.0.1:9", HERE, KEY._replace(source="here/cluster.key"))()
    assert json.loads((tmp_path / AGENT_FILE).read_text())["key_from"] == str(Path.cwd() / "here/cluster.key")


def test_a_new_start_replaces_a_stale_agent_json(tmp_path: Path) -> None:
    """The file that a crash left is replaced completely, and no temporary file remains."""
    (tmp_path / AGENT_FILE).write_text("left by a crash, and longer than " + "x" * 1000)
    prepare(tmp_path, "one", "ab" * 16, "http://127.0.0.1:9", HERE, KEY)()
    assert json.loads((tmp_path / AGENT_FILE).read_text())["url"] == "http://127.0.0.1:9"
    assert [file.name for file in tmp_path.iterdir()] == [AGENT_FILE]


def test_deleting_agent_json_twice_is_harmless(tmp_path: Path) -> None:
    """An agent that exits early may never have written the file."""
    prepare(tmp_path, "one", "ab" * 16, "http://127.0.0.1:9", HERE, KEY)()
    withdraw(tmp_path)
    withdraw(tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_agent_json_has_the_fingerprint_of_the_api_certificate(tmp_path: Path) -> None:
    """The certificate file may also contain CA certificates. The fingerprint is that of the first certificate."""
    certificates = [b"the server's own", b"its authority's"]
    chain = tmp_path / "chain.pem"
    chain.write_text("Subject: web1\n" + "".join(map(ssl.DER_cert_to_PEM_cert, certificates)))
    prepare(tmp_path, "one", "ab" * 16, "https://127.0.0.1:9", HERE, KEY, read_certificate(chain))()
    found = json.loads((tmp_path / AGENT_FILE).read_text())["tls_sha256"]
    assert found == hashlib.sha256(certificates[0]).hexdigest()
