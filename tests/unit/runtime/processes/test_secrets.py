"""A job's secrets are decrypted when its process starts, and deleted when it ends."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshcron.domain.model import Launch, Limits, SealedSecret, SecretForm
from meshcron.errors import InvalidRequest
from meshcron.runtime.processes import secrets
from meshcron.vault import Vault

VAULT = Vault(b"k" * 32)
KEY_NAME, KEY = VAULT.new_data_key()
PEM = "-----BEGIN\nMIIEvgIBADANBg\nabc\n"


def sealed(name: str, form: SecretForm, value: str) -> SealedSecret:
    return SealedSecret(name, form, VAULT.seal(name, value, KEY_NAME, KEY), KEY_NAME, KEY)


def launch(*given: SealedSecret) -> Launch:
    return Launch(
        execution_id="x1",
        command="true",
        shell=True,
        env={},
        cwd="",
        run_as_user="",
        payload="",
        nice=0,
        limits=Limits(),
        secrets=given,
    )


@pytest.fixture(autouse=True)
def memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory that replaces the shared memory file system."""
    monkeypatch.setattr(secrets, "SHARED_MEMORY", str(tmp_path))
    return tmp_path


def test_secrets_are_provided_as_variables_and_as_private_files(memory: Path) -> None:
    """Only its owner can read the file, and it is deleted after the run. `repr` shows no secret value."""
    given = launch(sealed("PASSWORD", "variable", "hunter2"), sealed("TLS", "file", PEM))
    found = secrets.open_secrets(given, VAULT, secrets.directory_of(str(memory), "x1"))
    path = memory / "meshcron-x1" / "TLS"
    assert found.env == {"PASSWORD": "hunter2", "TLS": str(path)}
    assert found.masked == {b"hunter2", PEM.encode()}
    assert "hunter2" not in repr(found)
    secrets.write_files(found.files, 0, None)
    assert (path.read_text(), path.stat().st_mode & 0o777, path.parent.stat().st_mode & 0o777) == (PEM, 0o600, 0o700)
    secrets.remove_files("x1")
    secrets.remove_files("x1")
    assert not path.parent.exists()


def test_secret_files_are_not_written_into_an_existing_directory(memory: Path) -> None:
    (memory / "meshcron-x1").symlink_to(memory)
    with pytest.raises(FileExistsError):
        secrets.write_files({f"{memory}/meshcron-x1/TLS": b"x"}, 0, None)


def test_a_launch_is_refused_if_a_secret_is_deleted_or_cannot_be_decrypted() -> None:
    """For a secret that was encrypted with another cluster key, the error names the remedy."""
    given = launch(sealed("PASSWORD", "variable", "hunter2"))
    with pytest.raises(InvalidRequest, match=r"another cluster key \(meshcron secret set PASSWORD\)"):
        secrets.open_secrets(given, Vault(b"x" * 32), "")
    with pytest.raises(InvalidRequest, match="was deleted"):
        secrets.open_secrets(launch(SealedSecret("PASSWORD", "variable", "", "", "")), VAULT, "")
    assert secrets.open_secrets(launch(), VAULT, "") is secrets.NONE
