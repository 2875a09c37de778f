"""The option `--standalone` of `import crontab`."""

from __future__ import annotations

import pytest

from tests.unit.cli.conftest import Reply


@pytest.fixture
def run(cli, agent, tmp_path):
    """Returns a function that imports a crontab. Its keyword arguments become fields of the leader's response."""
    (tmp_path / "tab").write_text("@daily backup\n")

    def imported(*options, **fields):
        agent.will_respond("POST", "/v1/import", Reply(200, {"lines": [], **fields}))
        return cli("import", "crontab", str(tmp_path / "tab"), "--agent", "one", "--tz", "UTC", "--yes", *options)

    return imported


@pytest.mark.parametrize("is_recommended", [True, False])
def test_the_advice_to_import_jobs_as_standalone_is_printed_only_on_stderr(run, is_recommended):
    done = run(recommends_standalone=is_recommended)
    assert ("add --standalone" in done.stderr, "--standalone" in done.stdout) == (is_recommended, False)


def test_the_plan_of_a_standalone_import_is_requested_with_that_option(run, agent):
    assert run("--standalone", recommends_standalone=False).exit_code == 0
    [sent] = [one for one in agent.requests if one.path == "/v1/import"]
    assert (sent.query, sent.body["standalone"]) == ({"dry_run": ["true"]}, True)
