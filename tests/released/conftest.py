"""Fixtures for the data of each release, and for the agents of the last one."""

from __future__ import annotations

import compileall

import pytest

from tests.released.releases import LAST_RELEASE, RELEASES, Release


@pytest.fixture(scope="module", params=RELEASES, ids=str)
def release(request: pytest.FixtureRequest) -> Release:
    """Runs a test once for each release. `parametrize("release", [...], indirect=True)` selects some of them."""
    found: Release = request.param
    return found


@pytest.fixture(scope="session")
def old_build(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The environment variables that make `python -m meshcron` run the last release."""
    directory = tmp_path_factory.mktemp("old-build")
    variables = LAST_RELEASE.unpack_sources(directory)
    assert compileall.compile_dir(directory / "meshcron", quiet=1)  # or each start may have to compile the sources
    return variables
