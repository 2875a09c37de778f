"""When an agent restarts because the system's Python was replaced."""

import asyncio
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from meshcron import spare_python, systemd
from meshcron.daemon import python_watch
from meshcron.runtime.installation import Sources


class StillRunning(Exception):
    """Ends the watch."""


@pytest.fixture(autouse=True)
def python(tmp_path, monkeypatch):
    """The Python of a service that has a spare, and whose launcher works."""
    (tmp_path / "python3.11").touch()
    (tmp_path / "spare").touch(0o700)
    (tmp_path / "python3").symlink_to("python3.11")
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python3"))
    monkeypatch.setattr(sys, "argv", ["true"])
    (tmp_path / "pyvenv.cfg").write_text("executable = python3.11")
    monkeypatch.setattr(python_watch, "ENVIRONMENT", Sources(str(tmp_path / "pyvenv.cfg")))
    monkeypatch.setattr(python_watch, "INTERPRETER", (tmp_path / "python3").resolve())
    monkeypatch.setattr(spare_python, "PROGRAM", tmp_path / "spare")
    monkeypatch.setenv("NOTIFY_SOCKET", "/none")
    return tmp_path / "python3"


def restarts(monkeypatch):
    checks, requests = [], []

    async def next_check(seconds):
        checks.append(seconds)
        if len(checks) > 2:
            raise StillRunning

    monkeypatch.setattr(python_watch, "next_check", next_check)
    with suppress(StillRunning):
        asyncio.run(python_watch.watch_python(lambda: requests.append("restart")))
    return bool(requests)


def test_the_agent_restarts_when_its_python_becomes_another_version(python, monkeypatch):
    assert not restarts(monkeypatch)
    python.unlink()
    python.symlink_to("python3.13")
    assert restarts(monkeypatch)


def test_an_installation_for_another_python_does_not_restart_the_agent_while_its_own_exists(python, monkeypatch):
    """The installation may have the option --no-start."""
    python.unlink()
    python.symlink_to("python3.13")
    python.with_name("pyvenv.cfg").write_text("executable = python3.13")
    assert not restarts(monkeypatch)
    python.with_name("python3.11").unlink()
    assert restarts(monkeypatch)


def test_the_agent_restarts_when_its_python_is_removed_but_not_when_it_is_updated(python, monkeypatch):
    python.resolve().unlink()
    assert restarts(monkeypatch)
    python.resolve().write_text("updated")
    assert not restarts(monkeypatch)


@pytest.mark.parametrize("launcher", ["false", "/missing"])
def test_the_agent_keeps_running_if_its_program_no_longer_starts(python, monkeypatch, launcher):
    python.unlink()
    monkeypatch.setattr(sys, "argv", [launcher])
    assert not restarts(monkeypatch)


def test_without_systemd_only_an_agent_of_the_supervisor_restarts(python, monkeypatch):
    python.unlink()
    monkeypatch.delenv("NOTIFY_SOCKET")
    assert not restarts(monkeypatch)
    monkeypatch.setattr(systemd, "BOOT_LOG", Path("/proc/self/fd/2"))
    assert restarts(monkeypatch)
