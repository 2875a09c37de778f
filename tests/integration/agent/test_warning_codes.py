"""The commands that set warning exit codes and show their runs, with a real agent."""

from __future__ import annotations

import json
import shlex
from urllib.parse import urlsplit

import pytest
from click.testing import CliRunner

from meshcron.cli.root import root
from tests.integration.agent.real_agent import RealAgent, wait_for
from tests.unit.web.conftest import Browser, hidden

WORDS = "with a warning (exit code 24)"


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    agent = RealAgent(tmp_path_factory.mktemp("warnings") / "data")
    agent.start()
    yield agent
    agent.stop()


@pytest.fixture
def cli(agent):
    def run(line, exit_code=0, **variables):
        env = {"MESHCRON_DATA_DIR": str(agent.directory), **variables}
        result = CliRunner().invoke(root, shlex.split(line), env=env)
        assert result.exit_code == exit_code, result.output
        return result

    return run


def test_each_command_that_saves_a_job_sets_the_codes(cli, tmp_path):
    def codes(name="sync"):
        return json.loads(cli(f"show {name} --json").stdout)["warning_exit_codes"]

    assert "the warning code 1 can hide a failure" in cli("add sync @manually --warning-code 1 -- true").stderr
    assert cli("set sync --warning-code 23 --warning-code 24").stderr == ""
    (tmp_path / "jobs.yaml").write_text(cli("export sync").stdout)
    cli("set sync --clear warning-code")
    assert codes() == []
    cli(f"apply {tmp_path}/jobs.yaml")
    assert codes() == [23, 24]
    cli("monitor add nas '@every 1h' --warning-code 3")
    assert codes("nas") == [3]
    cli("edit nas", VISUAL="sed -i 's/- 3$/- 100/'")
    assert codes("nas") == [100]


def test_a_refusal_names_the_options(cli):
    cli("add dump @manually --on one --warning-code 3 -- true")
    refusals = {
        "set dump --success-code 3": "has 3, which is also a success code",
        "set dump --reboots": "is not possible with --reboots,",
        "set dump --container db --pipe-to cat": "is not possible with --pipe-to,",
        "set dump --http https://example.org/": "is not possible for an HTTP job; use --expect",
        "add other @manually --warning-code 256 -- true": "is not between 0 and 255",
        "monitor add other '@every 1h' --warning-code 0": "has 0, which is also a success code",
    }
    for line, why in refusals.items():
        assert cli(line, 2).stderr.startswith(f"meshcron: --warning-code: {why}")


def test_a_ping_receiver_refuses_the_event(cli):
    error = cli("notify add check https://example.org/check --kind ping --on warning --only-named", 2).stderr
    assert error.startswith('meshcron: on: "warning" is not supported by a ping, which only reports success or failure')
    added = cli("notify add hook https://example.org/hook --on warning --only-named").stdout
    assert added.startswith('Added receiver "hook". Events: warning.')


def test_a_repeated_run_gets_the_variables_of_a_run_with_a_warning_and_no_others(cli, agent):
    """The database stores the warning and the usage in the column of the variables."""

    def names(execution):
        return {line.partition("=")[0] for line in execution["output"].splitlines()}

    cli("add backup @manually --warning-code 24 -- 'env; exit 24'")
    result = cli("run backup --wait --env TARGET=usb --json")
    [first] = json.loads(result.stdout)
    assert (first["warning_exit_code"], "TARGET" in names(first)) == (24, True)
    assert f"  backup: succeeded {WORDS}\n" in cli("status").stdout
    assert f"ok: The last run succeeded {WORDS} on one.\n" in cli("show backup").stdout
    browser, path = Browser(urlsplit(agent.url).port), f"/ui/runs/{first['run_id']}"
    browser.send("/ui/login", token=agent.token)
    browser.send(path, do="run", confirmed=hidden(browser.send(path, do="run"), "confirmed"))
    wait_for(lambda: [one["success"] for one in agent.executions("backup")] == [True, True], "the second run")
    assert [names(one) for one in agent.executions("backup")] == [names(first)] * 2
    for shown in (json.dumps(agent.executions("backup")), browser.get(path).body.decode()):
        assert ("TARGET" in shown, "has_warning" in shown) == (True, False)


def test_the_local_view_of_a_standalone_job_has_the_warning(cli):
    cli("add alone '@every 1s' --standalone --on one --warning-code 24 -- exit 24")
    wait_for(lambda: WORDS in cli("status").stdout.partition("STANDALONE JOB")[2], "the first run")
