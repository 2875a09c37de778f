"""Late imports of libraries after an upgrade. tests/integration/agent/test_replaced_files.py replaces our own files."""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from meshcron.domain.model import Launch, Limits
from meshcron.errors import RestartNeeded
from meshcron.runtime import installation
from meshcron.runtime.processes.container import command


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The packages of an agent that has not imported `late_library` and `this`, a standard module."""
    (tmp_path / "late_library.py").touch()
    (tmp_path / "late_library-1.0.dist-info").mkdir()
    (tmp_path / "meshcron-1.0.dist-info").mkdir()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(msgspec, "__file__", str(tmp_path / "msgspec/__init__.py"))
    with installation.guarded_imports():
        yield tmp_path
    for name in ("late_library", "this"):
        sys.modules.pop(name, None)


def test_an_added_library_and_an_upgrade_of_meshcron_alone_refuse_no_library(site: Path) -> None:
    (site / "meshcron-1.0.dist-info").rename(site / "meshcron-2.0.dist-info")
    (site / "apprise-2.0.dist-info").mkdir()
    assert importlib.import_module("late_library")


def test_an_upgraded_library_is_refused_but_the_standard_library_is_not(site: Path) -> None:
    (site / "late_library-1.0.dist-info").rename(site / "late_library-2.0.dist-info")
    with pytest.raises(RestartNeeded):
        importlib.import_module("late_library")
    assert "late_library" not in sys.modules
    assert importlib.import_module("this")


def test_a_standard_module_is_refused_after_python_was_removed(site: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "__file__", str(site / "removed/os.py"))
    with pytest.raises(RestartNeeded):
        importlib.import_module("this")


def test_a_container_job_does_not_start_another_version_of_its_program(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unused = {"cwd": "", "run_as_user": "", "payload": "", "env": {}, "nice": 0, "limits": Limits()}
    launch = Launch(execution_id="1", command="true", shell=True, container="web", **unused)
    assert command.arguments(launch, ["true"], "/run", None)
    monkeypatch.setattr(installation, "PACKAGE", tmp_path)
    with pytest.raises(OSError, match="restart the agent"):
        command.arguments(launch, ["true"], "/run", None)
