"""The archived sources of the last release have the files that pip needs. Only named tests install them."""

from __future__ import annotations

import tomllib

from tests.released.releases import LAST_RELEASE


def test_the_sources_have_the_data_files_of_the_wheel(tmp_path):
    LAST_RELEASE.unpack_sources(tmp_path)
    project = tomllib.loads((tmp_path / "pyproject.toml").read_text())
    needed = [project["project"]["readme"]]
    for patterns in project["tool"]["setuptools"].get("data-files", {}).values():
        needed += patterns
    assert [pattern for pattern in needed if not any(tmp_path.glob(pattern))] == []
