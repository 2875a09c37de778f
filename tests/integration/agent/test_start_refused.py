"""An agent that cannot start prints one line with the remedy, exits with code 1, and changes no file."""

from __future__ import annotations

import base64
import json
import os
import secrets
import shlex
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from meshcron.files import REPAIR_DISK
from meshcron.net.keys import ClusterKey, _checksum
from meshcron.store.files.hard_state import _slot  # what a newer version writes is made as this one would
from tests.integration.agent.real_agent import RealAgent, contents, meshcron, refusal

pytestmark = pytest.mark.slow

KEY = ClusterKey(secrets.token_bytes(32)).text
"""A valid cluster key, which tests corrupt."""


@pytest.fixture(scope="module")
def killed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealAgent]:
    """An agent with one job, killed with SIGKILL. After all tests, it must still start and have its job."""
    agent = RealAgent(tmp_path_factory.mktemp("killed") / "data")
    agent.start()
    agent.add("kept")
    agent.kill()
    yield agent
    agent.start()
    assert agent.jobs() == ["kept"]
    agent.stop()


@pytest.fixture
def stopped(killed: RealAgent) -> Iterator[RealAgent]:
    """The shared killed agent. The fixture asserts that the test leaves its files unchanged."""
    before = contents(killed.directory)
    yield killed
    assert contents(killed.directory) == before


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[RealAgent]:
    """A stopped agent with one job, which no other test shares."""
    real = RealAgent(tmp_path / "data")
    real.start()
    real.add("kept")
    real.stop()
    yield real
    if real.running:
        real.stop()


def guessable() -> bytes:
    """A key of zeros with a valid checksum."""
    zeros = bytes(32)
    return b"mk1-" + base64.b32encode(zeros + _checksum(zeros)).lower()


def refused_unchanged(agent: RealAgent, *flags: str | Path, **variables: str) -> str:
    """Assert that a start is refused and leaves the data directory unchanged. Returns the error line."""
    before = contents(agent.directory)
    line = refusal(agent.directory, *flags, **variables)
    assert contents(agent.directory) == before
    return line


KEY_FILES = {
    "empty": (b"\n", "the cluster key is empty"),
    "something else": (b"correct horse battery staple", 'does not begin with "mk1-"'),
    "too short": (b"mk1-abcdefgh", 'has 8 characters after "mk1-", not 56'),
    "a wrong letter": (b"mk1-" + b"1" * 56, "has a character other than a-z and 2-7"),
    "mistyped": (KEY[:-1].encode() + (b"b" if KEY[-1] == "a" else b"a"), "is mistyped"),
    "guessable": (guessable(), "follows a guessable pattern"),
    "UTF-16 without a mark": (KEY.encode("utf-16-le"), "has NUL bytes in line 1; save it as UTF-8"),
    "not text": (b"\xc3\x28k", "is not UTF-8 in line 1"),
}


@pytest.mark.named
def test_an_invalid_cluster_key_prevents_the_start(stopped: RealAgent, tmp_path: Path) -> None:
    """The error names the problem and the source of the key, and never shows the key."""
    file = tmp_path / "key"
    for data, why in KEY_FILES.values():
        file.write_bytes(data)
        line = refused_unchanged(stopped, "--key-file", file)
        assert line.startswith(f"{file}: ")
        assert why in line
        assert "meshcron key new" in line
        assert KEY[4:30] not in line
    assert refused_unchanged(stopped, MESHCRON_KEY="mk1-abc").startswith(
        "MESHCRON_KEY: the cluster key has 3 characters"
    )


def test_an_unreadable_key_file_prevents_the_start(stopped: RealAgent, tmp_path: Path) -> None:
    """The start is refused if the key file is missing, a directory, or an endless device."""
    assert "No such file" in refused_unchanged(stopped, "--key-file", tmp_path / "none")
    assert "Is a directory" in refused_unchanged(stopped, "--key-file", tmp_path)
    assert "/dev/zero: " in refused_unchanged(stopped, "--key-file", "/dev/zero")


def test_a_truncated_saved_key_prevents_the_start(stopped: RealAgent) -> None:
    """The agent does not replace its damaged key with a new one, because that would create another cluster."""
    file = stopped.directory / "cluster.key"
    original = file.read_bytes()
    file.write_bytes(original[:20])
    assert refused_unchanged(stopped).startswith(f"{file}: the cluster key has")
    file.write_bytes(original)


def test_an_http_port_in_use_prevents_the_start(stopped: RealAgent) -> None:
    """If another program listens on the HTTP port, the error suggests `--http`."""
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = f"127.0.0.1:{other.getsockname()[1]}"
        line = refused_unchanged(stopped, "--http", address)
    assert line == f"cannot listen on {address}: Address already in use; free this port or choose another with --http"


def test_a_missing_or_invalid_tls_certificate_prevents_the_start(stopped: RealAgent, tmp_path: Path) -> None:
    garbage = tmp_path / "pem"
    garbage.write_text("garbage")
    for file in (tmp_path / "none", garbage):
        line = refused_unchanged(stopped, "--tls-cert", file, "--tls-key", garbage)
        assert line.startswith(f"tls_cert {file}: cannot be used: ")


def test_a_copied_data_directory_is_refused_until_it_is_adopted(stopped: RealAgent, tmp_path: Path) -> None:
    """Two agents with one identity would break the cluster. With `--adopt-data-dir`, the copy keeps its jobs and gets a
    new identity."""
    copy = RealAgent(tmp_path / "copy")
    shutil.copytree(stopped.directory, copy.directory)
    line = refused_unchanged(copy)
    assert line.startswith(f"{copy.directory} was copied or moved here: ")
    assert "meshcron up --adopt-data-dir" in line
    copy.start("--adopt-data-dir")
    assert copy.jobs() == ["kept"]
    ids = [
        json.loads((directory / "node.json").read_text())["identity"]
        for directory in (stopped.directory, copy.directory)
    ]
    copy.stop()
    assert ids[0]["node_id"] != ids[1]["node_id"]
    assert ids[0]["secret_key"] != ids[1]["secret_key"]


@pytest.mark.parametrize("is_stopped", [True, False], ids=["after a stop", "after a power cut"])
def test_on_a_new_disk_the_agent_and_status_first_advise_to_adopt_the_directory(
    tmp_path: Path, is_stopped: bool
) -> None:
    """The system is copied file by file, so the directory keeps its path and its machine, but gets another inode."""
    agent = RealAgent(tmp_path / "data")
    agent.start()
    agent.add("kept")
    (agent.stop if is_stopped else agent.kill)()

    def status_error() -> str:
        done = meshcron("status", "--data-dir", agent.directory)
        assert (done.returncode, done.stdout) == (4, "")
        return done.stderr

    plain_error = status_error()
    assert "start one with" in plain_error
    shutil.copytree(agent.directory.rename(tmp_path / "old disk"), agent.directory)
    line = refused_unchanged(agent)
    assert line.index("to a new disk, adopt it") < line.index("additional machine") < line.index("delete")
    assert status_error() == f"meshcron: the agent cannot start: {line}\n"

    subprocess.run(shlex.split(line.split("`")[1]), check=True)
    assert status_error() == plain_error
    agent.start()
    try:
        assert agent.jobs() == ["kept"]
    finally:
        agent.stop()


def test_a_rolled_back_database_prevents_the_start(agent: RealAgent, tmp_path: Path) -> None:
    """Older database files lack writes that the agent has acknowledged. The agent detects that, and suggests `recover
    --salvage`."""
    shutil.copytree(agent.directory, tmp_path / "last week")
    agent.start()
    agent.add("since")
    agent.stop()
    for file in (tmp_path / "last week").glob("database*"):
        shutil.copyfile(file, agent.directory / file.name)
    line = refused_unchanged(agent)
    assert line.startswith(f"{agent.directory}/database")
    assert "meshcron recover --salvage" in line


def test_the_up_and_recover_commands_refuse_a_data_directory_that_another_agent_uses(agent: RealAgent) -> None:
    """`meshcron up` and `meshcron recover --salvage` both fail with an error that names the PID of the running agent.
    That agent keeps working."""
    agent.start()
    assert agent.process is not None
    remedy = 'to continue, stop that agent (the service: "systemctl stop meshcron")'
    message = f"{agent.directory} is in use by another agent (pid {agent.process.pid}); {remedy}"
    assert refusal(agent.directory) == message
    salvage = meshcron("recover", "--salvage", "--data-dir", agent.directory)
    assert (salvage.returncode, salvage.stderr) == (1, f"meshcron: {message}\n")
    agent.add("also_kept")
    agent.kill()
    agent.start()
    assert agent.jobs() == ["also_kept", "kept"]


def test_a_path_that_is_not_a_data_directory_prevents_the_start(tmp_path: Path) -> None:
    """A file, a path below a file, and a directory with unrelated files are each refused and left unchanged."""
    file = tmp_path / "file"
    file.write_text("mine")
    for directory in (file, file / "below"):
        assert refusal(directory).startswith(f"the data directory cannot be used: {directory}: ")
    assert "neither empty nor a data directory of meshcron" in refusal(tmp_path)
    assert contents(tmp_path).keys() == {"file"}
    assert file.read_text() == "mine"


@contextmanager
def read_only(directory: Path) -> Iterator[None]:
    """Make a directory read-only. Root ignores permissions, so for root this uses a read-only bind mount."""
    if os.geteuid():
        directory.chmod(0o500)
        yield
        directory.chmod(0o700)
        return
    subprocess.run(["mount", "--bind", directory, directory], check=True)
    try:
        subprocess.run(["mount", "-o", "remount,bind,ro", directory], check=True)
        yield
    finally:
        subprocess.run(["umount", directory], check=True)


def test_a_read_only_data_directory_prevents_the_start(stopped: RealAgent) -> None:
    """A data directory can be unwritable after a disk error, or after a first start as another user. The error gives
    the remedy."""
    with read_only(stopped.directory):
        line = refused_unchanged(stopped)
    assert line.startswith(f"the data directory cannot be used: {stopped.directory}")
    assert line.endswith("or choose another directory with --data-dir" if os.geteuid() else REPAIR_DISK)


def overwrite(file: Path, data: bytes | None) -> bytes:
    """Replace the contents of a file, or delete it if `data` is None. Returns the previous contents."""
    original = file.read_bytes()
    if data is None:
        file.unlink()
    else:
        file.write_bytes(data)
    return original


def newer_database(data: bytes) -> bytes:
    """The database with its PRAGMA user_version raised by one: https://www.sqlite.org/fileformat2.html."""
    return data[:60] + (int.from_bytes(data[60:64], "big") + 1).to_bytes(4, "big") + data[64:]


def test_data_files_of_a_newer_version_prevent_the_start(agent: RealAgent) -> None:
    """The agent leaves each file with a newer format unchanged, so a downgrade destroys no data."""
    directory = agent.directory
    (directory / "database-wal").unlink()  # a clean stop allows this; its copy of the first page would hide the version
    node = json.loads((directory / "node.json").read_bytes()) | {"format": 2}
    newer_state = {"format": 2, "start": 9, "something": "new"}
    hard_state = b"".join(_slot(n, newer_state) for n in (3, 4))  # type: ignore[arg-type]
    for name, data in {
        "node.json": json.dumps(node).encode(),
        "hard_state": hard_state,
        "database": newer_database((directory / "database").read_bytes()),
    }.items():
        original = overwrite(directory / name, data)
        line = refused_unchanged(agent)
        (directory / name).write_bytes(original)
        assert line.startswith(f"{directory / name}: ")
        assert "newer meshcron" in line
        assert "Nothing was changed" in line
    agent.start()
    assert agent.jobs() == ["kept"]


MISSING = {
    "database": "missing, although the agent has started before",
    "database-wal": "missing or empty; it had at least",
    "database.sums": "missing",
    "hard_state": "missing, although the agent has started before",
}


def test_a_missing_or_corrupt_data_file_prevents_the_start(stopped: RealAgent) -> None:
    """The agent neither recreates nor uses a missing, empty or corrupt file. The error suggests `recover --salvage`."""
    for name, why in MISSING.items():
        file = stopped.directory / name
        for data in (None, b"", b"garbage" * 2000):
            original = overwrite(file, data)
            line = refused_unchanged(stopped)
            file.write_bytes(original)
            assert line.startswith(f"{file}: "), line
            assert "meshcron recover --salvage" in line
            assert data is not None or why in line


def test_a_corrupt_identity_file_prevents_the_start(stopped: RealAgent) -> None:
    """The agent's identity is in `node.json`. If that file is corrupt, the agent refuses to start, and advises
    restoring it from a backup. It creates no new identity, because the cluster would not recognize it."""
    file = stopped.directory / "node.json"
    original = file.read_bytes()
    at = original.index(b'"node_id"') + 14
    garbled = original[:at] + (b"0" if original[at : at + 1] != b"0" else b"1") + original[at + 1 :]
    for data in (garbled, b"", b"{}", original[:-30]):
        overwrite(file, data)
        line = refused_unchanged(stopped)
        file.write_bytes(original)
        assert line.startswith(f"{file} is corrupt")
        assert "Restore it from a backup" in line


def test_the_file_adopt_accepts_one_move_of_the_data_directory(stopped: RealAgent, tmp_path: Path) -> None:
    copy, second = RealAgent(tmp_path / "copy"), RealAgent(tmp_path / "second")
    shutil.copytree(stopped.directory, copy.directory)
    (copy.directory / "adopt").touch()
    copy.start()
    try:
        assert copy.jobs() == ["kept"]
    finally:
        copy.stop()
    shutil.copytree(copy.directory, second.directory)
    assert f"touch {second.directory}/adopt" in refused_unchanged(second)
