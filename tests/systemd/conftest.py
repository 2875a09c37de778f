"""Fixtures for machines with a real systemd. The tests are skipped without root."""

import os
import shutil

import pytest

from tests.systemd import layers
from tests.systemd.machines import Machines


@pytest.fixture(scope="session")
def disk_layers(tmp_path_factory):
    """The layers of a fresh Debian machine, and those that add the installed package."""
    if os.geteuid() != 0 or not shutil.which("mmdebstrap") or not shutil.which("micromamba"):
        pytest.skip("needs root, mmdebstrap and micromamba")
    bare = [layers.sources(tmp_path_factory.mktemp("sources")), *layers.fresh_machine()]
    return bare, [layers.package(tmp_path_factory.mktemp("package")), layers.dependencies()]


@pytest.fixture
def machines(disk_layers, tmp_path):
    with Machines(tmp_path, *disk_layers) as made:
        yield made
