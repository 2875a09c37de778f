"""The releases whose data must keep opening, and their files in this directory."""

from __future__ import annotations

import json
import subprocess
import sys
import tarfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.integration.agent.real_agent import environment
from tests.integration.mesh.real_cluster import MeshAgent

RELEASED = Path(__file__).parent


@dataclass(frozen=True)
class Release:
    commit: str
    protocol: int
    """The highest protocol that the release speaks."""
    restart_at: str
    """A time shortly after the agent that wrote the data directory was killed."""
    needs_namespace: bool = False
    """Whether the data names receivers, which a test must not contact."""
    secret_job: str = "secret"
    """The job that prints the digest of a secret."""

    def __str__(self) -> str:
        return self.commit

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
        return (RELEASED / "units" / f"{self.commit}.service").read_text(encoding="utf-8")

    def unpack_data(self, directory: Path) -> None:
        _unpack(f"data-{self.commit}.tar.xz", directory)

    def unpack_sources(self, directory: Path) -> dict[str, str]:
        """Unpack a source tree that pip can install. Returns the environment variables that make `python -m meshcron`
        run the release."""
        assert self == LAST_RELEASE, "only the sources of the last release are kept"
        _unpack(f"packaging-{self.commit}.tar.xz", directory)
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
    restart_at="2026-12-18T22:02:30Z",
)

R_8034C91 = Release(
    commit="8034c91",
    protocol=3,
    restart_at="2026-12-26T02:06:20Z",
    needs_namespace=True,
)

R_AF03D821 = Release(
    commit="af03d821",
    protocol=4,
    restart_at="2026-12-27T11:47:45Z",
    needs_namespace=True,
)

R_4B78B09E = Release(
    commit="4b78b09e",
    protocol=5,
    restart_at="2026-12-29T07:51:25Z",
    needs_namespace=True,
)
"""Version 0.2.0."""

R_47544F77 = Release(
    commit="47544f77",
    protocol=6,
    restart_at="2026-12-30T04:37:00Z",
    needs_namespace=True,
)
"""Version 0.3.0."""

R_CC49A8D4 = Release(
    commit="cc49a8d4",
    protocol=7,
    restart_at="2026-12-31T07:50:25Z",
    needs_namespace=True,
)
"""Version 0.4.0."""

R_3BABC4DC = Release(
    commit="3babc4dc",
    protocol=8,
    restart_at="2026-12-31T22:07:45Z",
    needs_namespace=True,
)
"""Version 0.5.0."""

R_AF91F863 = Release(
    commit="af91f863",
    protocol=9,
    restart_at="2027-01-02T00:14:20Z",
    needs_namespace=True,
)
"""Version 0.6.0."""

R_DE51C23F = Release(
    commit="de51c23f",
    protocol=10,
    restart_at="2027-01-02T19:15:00Z",
    needs_namespace=True,
)
"""Version 0.7.0."""

R_C02FFA9B = Release(
    commit="c02ffa9b",
    protocol=11,
    restart_at="2027-01-01T11:50:45Z",
    needs_namespace=True,
)
"""Version 0.8.0."""

R_07EB1C5E = Release(
    commit="07eb1c5e",
    protocol=12,
    restart_at="2027-01-05T14:02:00Z",
    needs_namespace=True,
)
"""Version 0.9.0."""

R_098D0A8A = Release(
    commit="098d0a8a",
    protocol=13,
    restart_at="2027-01-09T22:21:55Z",
    needs_namespace=True,
    secret_job="cron-dump",
)
"""Version 0.10.0."""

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
    R_07EB1C5E,
    R_098D0A8A,
)

LAST_RELEASE = RELEASES[-1]
"""The only release whose agents the tests run, and whose documented interface is checked."""


def releases_since(first: Release) -> tuple[Release, ...]:
    return RELEASES[RELEASES.index(first) :]


class OldAgent(MeshAgent):
    """An agent of the last release. `build` is the result of `Release.unpack_sources`."""

    def __init__(self, directory: Path, key_file: Path, build: dict[str, str], *flags: str) -> None:
        super().__init__(directory, key_file, "--tag", "role=web", *flags)
        self.module = "meshcron"
        self._build = build

    def spawn(self, *flags: str, **variables: str) -> None:
        super().spawn(*flags, **self._build, **variables)


def _unpack(name: str, directory: Path) -> None:
    with tarfile.open(RELEASED / name) as archive:
        archive.extractall(directory)
