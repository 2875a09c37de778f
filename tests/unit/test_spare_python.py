"""What a process on the spare Python reports."""

import sys

import pytest

from meshcron import spare_python


def test_only_a_process_on_the_spare_python_asks_for_the_reinstall(monkeypatch):
    monkeypatch.setattr(sys, "prefix", "/opt/meshcron")
    assert str(spare_python.warning()) == ""
    monkeypatch.setattr(sys, "executable", str(spare_python.PROGRAM))
    assert 'no security updates. Try: run "sudo scripts/install"' in str(spare_python.warning())


@pytest.mark.parametrize(
    ("marker", "command"), [("pipx_metadata.json", "pipx reinstall meshcron"), ("uv-receipt.toml", "--reinstall")]
)
def test_the_warning_names_the_command_of_the_tool_that_has_installed_meshcron(monkeypatch, tmp_path, marker, command):
    environment = tmp_path / "venvs/meshcron"
    environment.mkdir(parents=True)
    (environment / marker).touch()
    monkeypatch.setattr(sys, "prefix", str(environment))
    monkeypatch.setattr(sys, "executable", str(spare_python.PROGRAM))
    assert command in str(spare_python.warning())
