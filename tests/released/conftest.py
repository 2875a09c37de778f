"""Fixtures for the data of each release, and for the agents of the last one."""

from __future__ import annotations

import compileall
import fcntl
import json
import os

import pytest

from tests.released.releases import LAST_RELEASE, RELEASES, Release


@pytest.fixture(scope="module", params=RELEASES, ids=str)
def release(request: pytest.FixtureRequest) -> Release:
    """Runs a test once for each release. `parametrize("release", [...], indirect=True)` selects some of them."""
    found: Release = request.param
    return found


@pytest.fixture(scope="session")
def old_build(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The environment variables that make `python -m meshcron` run the last release. Parallel workers share it."""
    base = tmp_path_factory.getbasetemp()
    directory = (base.parent if "PYTEST_XDIST_WORKER" in os.environ else base) / "old-build"
    with directory.with_suffix(".json").open("a+") as record:
        fcntl.flock(record, fcntl.LOCK_EX)
        if not directory.exists():
            variables = LAST_RELEASE.unpack_sources(directory)
            assert compileall.compile_dir(directory / "meshcron", quiet=1)  # or each start may have to compile them
            json.dump(variables, record)
        record.seek(0)
        shared: dict[str, str] = json.load(record)
    return shared
