"""The option `--standalone` of `import crontab`."""

from __future__ import annotations

import pytest

from tests.unit.cli.conftest import Reply


@pytest.mark.parametrize(("options", "wanted"), [((), True), (("--standalone",), True), (("--no-standalone",), False)])
def test_the_request_always_says_whether_the_jobs_are_standalone(cli, agent, tmp_path, options, wanted):
    """A leader of the last release has another default."""
    (tmp_path / "tab").write_text("@daily backup\n")
    agent.will_respond("POST", "/v1/import", Reply(200, {"lines": []}))
    assert cli("import", "crontab", str(tmp_path / "tab"), "--on", "one", "--tz", "UTC", *options).exit_code == 0
    [sent] = [one for one in agent.requests if one.path == "/v1/import"]
    assert sent.body["standalone"] is wanted
