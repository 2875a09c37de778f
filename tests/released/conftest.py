"""What the release left: its sources, unpacked, so that a test can start an agent of it."""

from __future__ import annotations

import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import environment

RELEASED = Path(__file__).parent


def unpack(name: str, folder: Path) -> Path:
    """Unpack one of the archives here into a new folder."""
    with tarfile.open(RELEASED / name) as archive:
        archive.extractall(folder, filter="data")
    return folder


@pytest.fixture(scope="session")
def old_build(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The environment variables with which `python -m meshcron` is the release 480d0a9."""
    folder = unpack("meshcron-480d0a9.tar.xz", tmp_path_factory.mktemp("old-build"))
    variables = {
        "PYTHONPATH": str(folder),
        "PYTHONSAFEPATH": "1",
    }  # without the second, the working directory comes first
    where = [sys.executable, "-c", "import meshcron; print(meshcron.__file__)"]
    found = subprocess.run(where, env=environment(**variables), capture_output=True, text=True, check=True).stdout
    assert found.startswith(str(folder))
    return variables
