"""The releases that later builds must stay compatible with, and their files in this directory."""

from __future__ import annotations

import json
import subprocess
import sys
import tarfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from meshcron.formats.protocol import PROTOCOL
from tests.integration.agent.real_agent import environment
from tests.integration.mesh.real_cluster import MeshAgent

RELEASED = Path(__file__).parent


@dataclass(frozen=True)
class Release:
    commit: str
    protocol: int
    """The highest protocol that the release speaks."""
    catalog_modules: tuple[str, str, str]
    """The modules that define `decode` for entries, `Catalog` and `State` in the release."""
    restart_at: str
    """A time shortly after the agent that wrote the data directory was killed."""
    needs_namespace: bool = False
    """Whether the data names receivers, which a test must not contact."""

    def __str__(self) -> str:
        return self.commit

    @property
    def interface(self) -> Path:
        return RELEASED / f"interface-{self.commit}.json"

    @property
    def backup(self) -> Path:
        return RELEASED / f"backup-{self.commit}.bin"

    @property
    def responses(self) -> dict[str, Any]:
        """What the API of the release returns for its data directory."""
        found: dict[str, Any] = json.loads((RELEASED / f"responses-{self.commit}.json").read_text(encoding="utf-8"))
        return found

    @property
    def unit(self) -> str:
        """The systemd unit of the release."""
        with tarfile.open(RELEASED / f"packaging-{self.commit}.tar.xz") as archive:
            file = archive.extractfile("conf/meshcron.service")
            assert file is not None
            return file.read().decode()

    def unpack_data(self, directory: Path) -> None:
        _unpack(f"data-{self.commit}.tar.xz", directory)

    def unpack_sources(self, directory: Path) -> dict[str, str]:
        """Unpack a source tree that pip can install. Returns the environment variables that make `python -m meshcron`
        run the release."""
        for archive in RELEASED.glob(f"packaging-{self.commit}*.tar.xz"):
            _unpack(archive.name, directory)
        _unpack(f"meshcron-{self.commit}.tar.xz", directory)
        # Without PYTHONSAFEPATH, Python imports the checkout in the working directory.
        variables = {"PYTHONPATH": str(directory), "PYTHONSAFEPATH": "1"}
        command = [sys.executable, "-c", "import meshcron; print(meshcron.__file__)"]
        found = subprocess.run(command, env=environment(**variables), capture_output=True, text=True, check=True)
        assert found.stdout.startswith(str(directory))
        return variables


R_480D0A9 = Release(
    commit="480d0a9",
    protocol=1,
    catalog_modules=("meshcron.entries", "meshcron.core.catalog", "meshcron.core.state"),
    restart_at="2026-12-18T22:02:30Z",
)

R_8034C91 = Release(
    commit="8034c91",
    protocol=3,
    catalog_modules=("meshcron.entries", "meshcron.core.catalog.catalog", "meshcron.core.catalog.state"),
    restart_at="2026-12-26T02:06:20Z",
    needs_namespace=True,
)

R_AF03D821 = Release(
    commit="af03d821",
    protocol=4,
    catalog_modules=("meshcron.formats.entries", "meshcron.core.catalog.catalog", "meshcron.core.catalog.state.state"),
    restart_at="2026-12-27T11:47:45Z",
    needs_namespace=True,
)

R_4B78B09E = Release(
    commit="4b78b09e",
    protocol=5,
    catalog_modules=R_AF03D821.catalog_modules,
    restart_at="2026-12-29T07:51:25Z",
    needs_namespace=True,
)
"""Version 0.2.0."""

R_47544F77 = Release(
    commit="47544f77",
    protocol=6,
    catalog_modules=R_AF03D821.catalog_modules,
    restart_at="2026-12-30T04:37:00Z",
    needs_namespace=True,
)
"""Version 0.3.0."""

R_CC49A8D4 = Release(
    commit="cc49a8d4",
    protocol=7,
    catalog_modules=R_AF03D821.catalog_modules,
    restart_at="2026-12-31T07:50:25Z",
    needs_namespace=True,
)
"""Version 0.4.0."""

R_3BABC4DC = Release(
    commit="3babc4dc",
    protocol=8,
    catalog_modules=R_AF03D821.catalog_modules,
    restart_at="2026-12-31T22:07:45Z",
    needs_namespace=True,
)
"""Version 0.5.0."""

R_AF91F863 = Release(
    commit="af91f863",
    protocol=9,
    catalog_modules=R_AF03D821.catalog_modules,
    restart_at="2027-01-02T00:14:20Z",
    needs_namespace=True,
)
"""Version 0.6.0."""

R_DE51C23F = Release(
    commit="de51c23f",
    protocol=10,
    catalog_modules=R_AF03D821.catalog_modules,
    restart_at="2027-01-02T19:15:00Z",
    needs_namespace=True,
)
"""Version 0.7.0."""

R_C02FFA9B = Release(
    commit="c02ffa9b",
    protocol=11,
    catalog_modules=R_AF03D821.catalog_modules,
    restart_at="2027-01-01T11:50:45Z",
    needs_namespace=True,
)
"""Version 0.8.0."""

RELEASES = (
    R_480D0A9,
    R_8034C91,
    R_AF03D821,
    R_4B78B09E,
    R_47544F77,
    R_CC49A8D4,
    R_3BABC4DC,
    R_AF91F863,
    R_DE51C23F,
    R_C02FFA9B,
)

LAST_RELEASE = RELEASES[-1]

CI_RELEASE = R_C02FFA9B
"""The release with which CI runs the long tests. Its older protocol makes them cover a real upgrade."""

OUTDATED = [one for one in RELEASES if one.protocol < PROTOCOL]
"""The releases that hold the protocol back, and that a cluster of the current build refuses."""


def releases_since(first: Release) -> tuple[Release, ...]:
    return RELEASES[RELEASES.index(first) :]


def long_test_with(releases: Sequence[Release], in_ci: Sequence[Release] = (CI_RELEASE,)) -> pytest.MarkDecorator:
    """Runs a long test with each of these releases. The cases of those that are not `in_ci` are marked `named`."""
    assert set(in_ci) <= set(releases), "the test lacks a release that CI must run it with"
    cases = [pytest.param(one, marks=() if one in in_ci else pytest.mark.named) for one in releases]
    return pytest.mark.parametrize("release", cases, indirect=True, ids=str)


class OldAgent(MeshAgent):
    """An agent of a release. `build` is the result of `Release.unpack_sources`."""

    def __init__(self, directory: Path, key_file: Path, build: dict[str, str], *flags: str) -> None:
        super().__init__(directory, key_file, "--tag", "role=web", *flags)
        self.module = "meshcron"
        self._build = build

    def spawn(self, *flags: str, **variables: str) -> None:
        super().spawn(*flags, **self._build, **variables)


def _unpack(name: str, directory: Path) -> None:
    with tarfile.open(RELEASED / name) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Python 3.11.4 added the filters
        archive.extractall(directory)
