"""The passwords of an imported crontab reach its jobs on a real agent, and nothing that a user can read."""

from __future__ import annotations

import getpass
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.agent.commands import cli

pytestmark = pytest.mark.slow


def test_imported_passwords_reach_only_the_processes_of_their_jobs(agent, tmp_path):
    file, local = tmp_path / "tab", ("--data-dir", agent.directory)
    text = (
        f'PGPASSWORD="hunter2 $x \u00e4"\n@yearly printenv PGPASSWORD >{tmp_path}/1\n'
        f"PGPASSWORD=hunter2b\n@yearly printenv PGPASSWORD >{tmp_path}/2\n"
        f"@yearly PGPASSWORD='hunter2 c' printenv PGPASSWORD >{tmp_path}/3; printenv PGPASSWORD >>{tmp_path}/3\n"
        "# @yearly PGPASSWORD=hunter2d old\n"
    )
    file.write_text(text)

    def import_(*options):
        return cli("import", "crontab", file, "--tz", "UTC", "--dialect", "debian", "--yes", *options, *local)

    def enabled():
        return [job["name"] for job in agent.call("GET", "/v1/jobs") if not job["disabled"]]

    printed = [import_("--dry-run"), import_("--standalone"), import_("--json"), import_("--take-over")]
    assert [job["standalone"] for job in agent.call("GET", "/v1/export")] == [True] * 3
    printed += [cli("run", name, "--wait", *local) for name in enabled()]
    assert [(tmp_path / name).read_text() for name in "123"] == [
        "hunter2 $x \u00e4\n",
        "hunter2b\n",
        "hunter2 c\nhunter2b\n",
    ]
    printed += [import_(), import_("--give-back")]
    assert (file.read_text(), enabled(), len(agent.jobs())) == (text, [], 3)
    printed += [cli("export", *local), cli("changes", *local), str(agent.call("GET", "/v1/audit")), agent.log]
    assert "hunter2" not in "".join(printed)
    assert [path for path in agent.directory.rglob("*") if path.is_file() and b"hunter2" in path.read_bytes()] == []


def test_simultaneous_imports_do_not_overwrite_each_others_secrets(agent):
    def import_(number):
        body = {"crontab": f"TOKEN=value{number}\n@yearly dump\n", "agent": f"db{number}", "user": getpass.getuser()}
        return agent.call("POST", "/v1/import", body)["lines"][-1]["job"]["secrets"]

    with ThreadPoolExecutor(4) as pool:
        assert len({name for names in pool.map(import_, range(4)) for name in names}) == 4
