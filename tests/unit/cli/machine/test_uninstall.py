"""When `uninstall` refuses, what it reports, and what `--purge` does with the program."""

import sys
from types import SimpleNamespace

import pytest

from meshcron.cli.base.failures import Failure
from meshcron.cli.base.screen import Screen
from meshcron.cli.machine import layout, uninstall
from meshcron.files import LOCAL_FILE
from tests.unit.cli.conftest import make_job, make_member


@pytest.mark.parametrize("from_package", [True, False])
def test_uninstall_does_not_delete_a_program_that_the_debian_package_installed(tmp_path, monkeypatch, from_package):
    """The Debian package and `scripts/install` put the program into the same directory. `uninstall` deletes that
    directory only if it does not belong to the package."""
    environment = tmp_path / "opt"
    environment.mkdir()
    monkeypatch.setattr(sys, "prefix", str(environment))
    monkeypatch.setattr(layout, "ENVIRONMENT", environment)
    monkeypatch.setattr(layout, "LINK", tmp_path / "link")
    monkeypatch.setattr(layout, "from_package", lambda: from_package)
    uninstall._remove_program(Screen(as_json=False, utc=True, now_us=0), None, purge=True)
    assert environment.exists() == from_package


def test_uninstall_names_the_jobs_that_depend_on_this_machine(monkeypatch, capsys):
    """The jobs are read before the agent leaves the cluster, because it is disconnected afterwards."""
    responses = {
        "/v1/": {"agent": {"name": "nas"}},
        "/v1/members": [make_member("nas", facts={"meshcron.host": "nas"}), make_member("server")],
        "/v1/jobs": [make_job("scrub", tags={"meshcron.host": "nas"}), make_job("tidy", tags={})],
    }
    monkeypatch.setattr(uninstall, "why_not_ready", lambda _: "")
    monkeypatch.setattr(uninstall.returned_lines.crontabs, "taken_over", lambda _: [])
    monkeypatch.setattr(uninstall.leaving, "leave", lambda *_: responses.clear())
    client = SimpleNamespace(get=lambda path, **_: responses[path])
    assert uninstall._withdraw(client, Screen(as_json=False, utc=True, now_us=0))
    assert capsys.readouterr().err.startswith("warning: these jobs cannot run without nas: scrub. Change")


@pytest.mark.parametrize(("is_running", "message"), [(False, "is stopped"), (True, "is not ready")])
def test_uninstall_refuses_while_the_agent_cannot_leave_its_cluster(tmp_path, monkeypatch, is_running, message):
    """Otherwise the other machines would keep counting on this one's vote."""
    (tmp_path / LOCAL_FILE).touch()
    monkeypatch.setattr(uninstall.service, "running", lambda: is_running)
    monkeypatch.setattr(uninstall.service, "client", object)
    monkeypatch.setattr(uninstall, "why_not_ready", lambda _: "no leader")
    with pytest.raises(Failure, match=f"the agent {message}, so it cannot leave its cluster.*--force"):
        uninstall._client(tmp_path)


def test_uninstall_needs_no_cluster_if_the_agent_has_never_run(tmp_path, monkeypatch):
    monkeypatch.setattr(uninstall.service, "running", lambda: False)
    assert uninstall._client(tmp_path) is None
