"""The tokens and the key in the data directory are created once and are private. Only a token's hash leaves it."""

from __future__ import annotations

import errno
import hashlib
import tempfile
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from meshcron.cli.doctor.machine import check_permissions
from meshcron.errors import StartRefused
from meshcron.net.keys import ClusterKey, FoundKey, read_key
from meshcron.runtime.credentials import (
    admin_token,
    invitation,
    keep_key,
    local_token,
    new_key,
    random_id,
    refuse_new_key,
    write_private,
)

NODE = "0123456789abcdef" * 2
OTHER = "f" * 32


def test_the_admin_token_is_created_once(tmp_path: Path) -> None:
    """The token file contains the secret, and the token object only its SHA-256 hash. A second start reads the same
    secret."""
    first = admin_token(tmp_path, 7)
    secret = (tmp_path / "admin.token").read_text().strip()
    assert len(secret) >= 32
    assert first.sha256 == hashlib.sha256(secret.encode()).hexdigest()
    assert (first.name, first.role, first.node_id, first.created_wall_us) == ("admin", "admin", "", 7)
    assert admin_token(tmp_path, 9).sha256 == first.sha256
    assert (tmp_path / "admin.token").read_text().strip() == secret


def test_the_local_token_belongs_to_its_agent(tmp_path: Path) -> None:
    """A local token carries the node id of its agent. The tokens of two agents share no id, name or secret."""
    directories = [tmp_path / "one", tmp_path / "two"]
    for directory in directories:
        directory.mkdir()
    ours, theirs = local_token(directories[0], NODE, 7), local_token(directories[1], OTHER, 7)
    assert (ours.node_id, theirs.node_id) == (NODE, OTHER)
    assert not {ours.id, ours.name, ours.sha256} & {theirs.id, theirs.name, theirs.sha256}
    assert local_token(directories[0], NODE, 7) == ours


def test_admin_tokens_of_different_data_directories_differ(tmp_path: Path) -> None:
    hashes = set()
    for n in range(20):
        directory = tmp_path / str(n)
        directory.mkdir()
        hashes.add(admin_token(directory, 7).sha256)
    assert len(hashes) == 20


def test_token_files_are_readable_only_by_their_owner(tmp_path: Path) -> None:
    """The files have mode 0600, and no temporary file remains."""
    admin_token(tmp_path, 7)
    local_token(tmp_path, NODE, 7)
    modes = {file.name: file.stat().st_mode & 0o777 for file in tmp_path.iterdir()}
    assert modes == {"admin.token": 0o600, "local.token": 0o600}


@pytest.mark.parametrize("content", ["", "\n", "  \n"])
def test_an_empty_token_file_gets_a_new_secret(tmp_path: Path, content: str) -> None:
    """A crash between creating and writing the file must not leave the agent with a missing or guessable token."""
    (tmp_path / "admin.token").write_text(content)
    token = admin_token(tmp_path, 7)
    assert token.sha256 != hashlib.sha256(b"").hexdigest()
    assert hashlib.sha256((tmp_path / "admin.token").read_text().strip().encode()).hexdigest() == token.sha256


def test_a_manually_written_admin_token_is_used(tmp_path: Path) -> None:
    """Whitespace around the secret is ignored."""
    (tmp_path / "admin.token").write_text("  my own secret\n")
    assert admin_token(tmp_path, 7).sha256 == hashlib.sha256(b"my own secret").hexdigest()


def test_write_private_replaces_the_whole_file(tmp_path: Path) -> None:
    """The new file has mode 0600, whatever the old mode was, and no temporary file remains."""
    file = tmp_path / "agent.json"
    file.write_text("old and much longer than the new one")
    file.chmod(0o644)
    write_private(file, "new")
    assert file.read_text() == "new"
    assert file.stat().st_mode & 0o777 == 0o600
    assert list(tmp_path.iterdir()) == [file]


def test_ids_and_keys_are_random() -> None:
    """An id is 128 bits in hex, and no id or key repeats."""
    ids = {random_id() for _ in range(50)}
    assert len(ids) == 50
    assert {len(bytes.fromhex(one)) for one in ids} == {16}
    assert len({new_key().text for _ in range(10)}) == 10


def test_the_hint_for_adding_a_machine_shows_the_cluster_key_only_on_a_terminal(tmp_path: Path) -> None:
    """If the output goes to a log instead, the hint shows the `meshcron invite` command."""
    key = ClusterKey(bytes(range(100, 116)) + bytes(range(16)))
    assert invitation(key, tmp_path, to_terminal=True) == f"on another machine: MESHCRON_KEY={key.text} meshcron up"
    message = invitation(key, tmp_path / "a b", to_terminal=False)
    assert key.text not in message
    assert message.endswith(f"meshcron invite --data-dir '{tmp_path}/a b'")


def test_a_key_from_the_environment_is_saved_in_the_data_directory(tmp_path: Path) -> None:
    """The saved key has mode 0600. A key that already comes from a file is not copied."""
    key, file = new_key(), tmp_path / "cluster.key"
    given = tmp_path / "given.key"
    given.touch(mode=0o600)
    keep_key(FoundKey(key, str(given)), tmp_path)
    assert not file.exists()
    keep_key(FoundKey(key, "MESHCRON_KEY"), tmp_path)
    assert read_key(file) == key
    assert file.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("name", "before", "after"),
    [("key", 0o644, 0o640), ("key", 0o444, 0o440), ("key", 0o640, 0o640), ("data/cluster.key", 0o644, 0o644)],
)
def test_a_world_readable_key_file_is_made_private(tmp_path: Path, name: str, before: int, after: int) -> None:
    """Anyone who can read the cluster key can run commands on every machine. A key file inside the data directory is
    exempt, because only the agent's user can enter that directory."""
    directory, file, key = tmp_path / "data", tmp_path / name, new_key()
    directory.mkdir()
    file.write_text(key.text)
    file.chmod(before)
    with capture_logs() as lines:
        keep_key(FoundKey(key, str(file)), directory)
    assert file.stat().st_mode & 0o777 == after
    assert ["key rotate" in line["remedy"] for line in lines] == [True] * (before != after)


def test_a_world_readable_key_file_on_a_read_only_mount_causes_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    directory, file, key = tmp_path / "data", tmp_path / "my key", new_key()
    directory.mkdir()
    file.write_text(key.text)
    file.chmod(0o644)
    monkeypatch.setattr(Path, "chmod", refuse)
    with capture_logs() as lines:
        keep_key(FoundKey(key, str(file)), directory)
    assert [line["remedy"] for line in lines] == [f"chmod 600 '{file}'"]


@pytest.mark.parametrize(
    ("disk_mode", "directory_mode", "file_mode", "is_exposed"),
    [
        (0o777, 0o777, 0o777, True),  # the default of ntfs-3g
        (0o755, 0o755, 0o755, True),
        (0o750, 0o777, 0o777, False),  # mounted below a private directory
        (0o755, 0o700, 0o644, False),
        (0o755, 0o755, 0o600, False),
    ],
)
def test_the_agent_and_doctor_warn_of_a_world_readable_data_directory(disk_mode, directory_mode, file_mode, is_exposed):
    with tempfile.TemporaryDirectory(dir="/tmp") as disk:  # tmp_path is below a private directory
        directory = Path(disk, "data")
        directory.mkdir()
        (directory / "node.json").touch()
        (directory / "node.json").chmod(file_mode)
        directory.chmod(directory_mode)
        directory.parent.chmod(disk_mode)
        with capture_logs() as lines:
            keep_key(FoundKey(new_key(), "MESHCRON_KEY"), directory)
        findings = list(check_permissions(directory))
    remedy = f'if "chmod 700 {directory}" has no effect, move it to a disk with Unix permissions, such as ext4'
    assert [one["remedy"] for one in lines] == [one.remedy for one in findings] == [remedy] * is_exposed


def test_a_key_from_the_environment_never_overwrites_the_saved_cluster_key(tmp_path: Path) -> None:
    """`MESHCRON_KEY` differs from the key file in the data directory. The file stays unchanged, even if it is invalid,
    and the agent logs a warning."""
    key, file = new_key(), tmp_path / "cluster.key"
    for kept, warning_count in ((key.text, 0), (new_key().text, 1), ("mk1-", 1)):
        file.write_text(kept)
        with capture_logs() as lines:
            keep_key(FoundKey(key, "MESHCRON_KEY"), tmp_path)
        assert file.read_text() == kept
        assert [(one["given"], one["kept"]) for one in lines] == [("MESHCRON_KEY", str(file))] * warning_count
        assert key.text not in str(lines)


@pytest.mark.parametrize(
    ("joins", "left", "why"),
    [
        (True, "lock", "`join` names"),
        (False, "local.token", "belongs to a member"),
        (False, "node.json.old-1", "belongs to a member"),
    ],
)
def test_an_agent_that_joins_a_cluster_or_was_a_member_does_not_generate_a_new_key(
    tmp_path: Path, joins: bool, left: str, why: str
) -> None:
    """Such an agent needs the key of its existing cluster. If that key is missing, the agent refuses to start, and says
    where to get the key and where to put it."""
    # A directory with only `node.json`, from an interrupted first start, may still get a new key.
    (tmp_path / "node.json").touch()
    refuse_new_key(tmp_path, joins=False)
    (tmp_path / left).touch()
    with pytest.raises(StartRefused, match=why) as refused:
        refuse_new_key(tmp_path, joins=joins)
    for remedy in ("/etc/meshcron/cluster.key (mode 0600)", "MESHCRON_KEY", "meshcron key show --secret"):
        assert remedy in str(refused.value)
