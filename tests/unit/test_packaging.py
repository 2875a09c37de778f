"""The pinned versions, and the licence notices of the Debian package and the image."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]


def test_each_dependency_is_pinned_within_its_range() -> None:
    """After a change to the dependencies in pyproject.toml, run scripts/constraints."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    lines = (ROOT / "conf/constraints.txt").read_text().splitlines()
    pins = [line.split()[0].split("==") for line in lines if not line.startswith("#")]
    unpinned = [
        str(wanted)
        for wanted in map(Requirement, project["dependencies"] + project["optional-dependencies"]["notify"])
        if not any(name == canonicalize_name(wanted.name) and version in wanted.specifier for name, version in pins)
    ]
    assert unpinned == []


@pytest.mark.parametrize("installer", ["scripts/install", "scripts/deb", "conf/Dockerfile"])
def test_each_installer_uses_the_pinned_versions(installer: str) -> None:
    """A quick check: the tests in tests/systemd run the installers."""
    words = (ROOT / installer).read_text().replace('"', "").split()
    assert words[words.index("--constraint") + 1].endswith("/conf/constraints.txt")
