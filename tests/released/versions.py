"""Finds the versions that have recorded samples. Those of the newest version close its protocol."""

from __future__ import annotations

import re
from pathlib import Path

import msgspec

from tests.released.releases import RELEASED
from tests.released.schema import Schema, as_json

SAMPLE_NAME = re.compile(r"(data|logs|schema)-(?P<version>\d+\.\d+\.\d+)\.(tar\.xz|json\.xz|json)")
"""Matches the samples of a version, but not those of a commit or of an unreleased protocol."""

EARLY_PROTOCOLS = {"0.2.0": 5, "0.3.0": 6, "0.4.0": 7, "0.5.0": 8, "0.6.0": 9}
"""The protocols of the versions whose samples have no schema."""


def recorded_versions(directory: Path = RELEASED) -> list[str]:
    """The versions that have samples, oldest first."""
    matches = (SAMPLE_NAME.fullmatch(file.name) for file in directory.iterdir())
    versions = {match["version"] for match in matches if match}
    return sorted(versions, key=lambda version: [int(number) for number in version.split(".")])


def write_schema(version: str, directory: Path) -> None:
    """Record the schema of the current build as that of a version."""
    (directory / f"schema-{version}.json").write_text(as_json(), encoding="utf-8")


def schema_of(version: str, directory: Path = RELEASED) -> Schema:
    file = directory / f"schema-{version}.json"
    assert file.exists(), f"the samples of {version} lack {file.name}; add the file that record.py wrote with them"
    return msgspec.json.decode(file.read_bytes(), type=Schema)


def protocol_of(version: str) -> int:
    return EARLY_PROTOCOLS.get(version) or schema_of(version).protocol


def closed_schema(directory: Path = RELEASED) -> Schema:
    """The highest closed protocol, and everything that its log can contain."""
    return schema_of(recorded_versions(directory)[-1], directory)
