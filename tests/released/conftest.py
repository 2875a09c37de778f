"""Runs a test once for each release. `parametrize("release", [...], indirect=True)` selects some of them."""

from __future__ import annotations

import pytest

from tests.released.releases import RELEASES, Release


@pytest.fixture(scope="module", params=RELEASES, ids=str)
def release(request: pytest.FixtureRequest) -> Release:
    found: Release = request.param
    return found


@pytest.fixture(scope="module")
def old_build(release: Release, tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The environment variables that make `python -m meshcron` run the release."""
    return release.unpack_sources(tmp_path_factory.mktemp("old-build"))
