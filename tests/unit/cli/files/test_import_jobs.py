"""Failures while `import crontab` takes over a crontab, and the conversion of Dkron jobs."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from meshcron.cli.base.client import Client
from meshcron.cli.base.failures import NO_AGENT, Failure
from meshcron.cli.files import crontabs, take_over
from meshcron.cli.files.crontabs import Crontab, on_this_machine
from meshcron.cli.files.import_dkron import _from_dkron
from meshcron.cli.files.take_over import Plan, give_back_lines, take_over_lines
from meshcron.formats.api_constants import OVER
from meshcron.text.cron.crontab import TAKEN_OVER
from tests.unit.cli.conftest import Reply

PLAN = [{"line": number, "kind": "job", "job": {"name": f"job{number}", "disabled": False}} for number in (1, 2)]


def saved(file: Path, data: bytes = b"@daily a\n@daily b\n") -> Crontab:
    file.write_bytes(data)
    return on_this_machine(str(file), "root", system=False, agent="one", zone="UTC")[0]


def agent_that_toggles(*outcomes):
    """A client whose agent plans PLAN, and has these outcomes for the changes of its disabled jobs."""
    planned = Mock(value={"lines": PLAN, "header": ["Note"]})
    return Mock(call=Mock(side_effect=[planned, *outcomes]))


def toggles(client):
    return [(call.kwargs["body"]["jobs"], call.kwargs["body"]["disabled"]) for call in client.call.mock_calls[1:]]


DONE = Mock(value={})
UNDONE = [(["job1", "job2"], False), (["job1", "job2"], True)]


def test_a_failed_takeover_leaves_all_lines_to_cron(tmp_path):
    client = agent_that_toggles(Failure("gone", NO_AGENT), DONE)
    with pytest.raises(Failure, match="gone"):
        take_over_lines(client, [saved(tmp_path / "tab")])
    assert ((tmp_path / "tab").read_text(), toggles(client)) == ("@daily a\n@daily b\n", UNDONE)


def test_a_takeover_says_if_the_machine_has_not_received_a_job(tmp_path, capsys):
    """Its line is commented out, so nothing runs the command until then."""
    client = agent_that_toggles(Mock(value={"warnings": ["one is offline, and has not received job2 yet"]}), DONE)
    take_over_lines(client, [saved(tmp_path / "tab")])
    assert "warning: one is offline, and has not received job2 yet\n" in capsys.readouterr().err


@pytest.mark.parametrize(("second", "waited"), [(55.9, []), (56.5, [6.5]), (0, [3]), (2.5, [0.5]), (3.5, []), (30, [])])
@pytest.mark.parametrize("is_given_back", [False, True])
def test_no_line_changes_hands_while_cron_starts_a_minute(tmp_path, monkeypatch, second, waited, is_given_back):
    """A take-over at second 1 lost that minute's run, and a give-back doubled it."""
    file, client, sleeps = tmp_path / "tab", agent_that_toggles(DONE, DONE), []
    crontab = saved(file, f"{TAKEN_OVER * is_given_back}@daily a\n{TAKEN_OVER * is_given_back}@daily b\n".encode())

    def sleep(seconds):
        assert (file.read_text(), client.mock_calls) == (crontab.text, [])
        sleeps.append(seconds)

    clock = Mock(time=lambda: 600 + second + sum(sleeps), sleep=sleep)
    monkeypatch.setattr(crontabs, "CRON_D", str(tmp_path))
    monkeypatch.setattr(crontabs, "time", clock)
    monkeypatch.setattr(take_over, "time", clock)
    if is_given_back:
        lines = [line | {"kind": "off"} for line in PLAN]
        give_back_lines(client, Mock(), [Plan(crontab, lines, ["Note"])], dry_run=False, yes=True)
    else:
        take_over_lines(client, [crontab])
    assert (sleeps, file.read_text() != crontab.text) == (waited, True)


def test_a_crontab_edited_during_the_confirmation_is_not_taken_over(tmp_path):
    client, old = agent_that_toggles(*[DONE] * 4), saved(tmp_path / "tab")
    (tmp_path / "tab").write_text("@daily c\n")
    with pytest.raises(Failure, match="modified in the meantime"):
        take_over_lines(client, [old])
    assert ((tmp_path / "tab").read_text(), toggles(client)) == ("@daily c\n", UNDONE)


@pytest.mark.parametrize(("encoding", "line"), [("latin-1", 2), ("utf-16-le", 1)])
def test_a_crontab_that_is_not_utf_8_and_has_no_byte_order_mark_is_refused(tmp_path, encoding, line):
    with pytest.raises(Failure, match=f"is not UTF-8 in line {line}"):
        saved(tmp_path / "tab", "# für\n@daily für\n".encode(encoding))


def test_an_import_from_all_machines_fails_if_it_cannot_read_every_crontab(cli, agent, monkeypatch):
    """One machine hides a crontab from its agent, the run fails on another, and a third is offline."""
    executions = [
        {"node_name": "one", "id": "1", "status": "success"},
        {"node_name": "two", "id": "2", "status": "lost", "reason": "no response"},
    ]
    agent.will_respond("POST", "/v1/exec", Reply(200, {"name": "exec"}, {"X-Meshcron-Run": "run"}))
    agent.will_respond("GET", "/v1/runs/run", Reply(200, executions, {OVER: "true"}))
    agent.will_respond("GET", "/v1/members", Reply(200, [{"Name": "three", "statusText": "failed"}]))
    monkeypatch.setattr(Client, "output", lambda *_: [b"debian UTC\n     /etc/cron.d/private\n"])
    agent.will_respond("DELETE", "/v1/jobs/exec", Reply(200, {}))
    done = cli("import", "crontab", "--all-agents", "--yes")
    assert [request.path for request in agent.requests if request.method == "DELETE"] == ["/v1/jobs/exec"]
    assert done.exit_code == 2
    assert "/etc/cron.d/private on one is skipped: only root can read it. Import it there with sudo" in done.stderr
    assert "every crontab on two is skipped: lost: no response" in done.stderr
    assert "every crontab on three is skipped: its status is failed" in done.stderr


def test_an_imported_dkron_http_job_gets_no_shell_setting() -> None:
    job = {"name": "a", "executor": "http", "executor_config": {"url": "http://127.0.0.1:9/"}}
    assert _from_dkron(job) == job | {"disabled": True}
