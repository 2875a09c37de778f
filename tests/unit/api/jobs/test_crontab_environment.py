"""The umask, variables and mails of imported jobs. tests/netns/test_cron_environment.py compares them with cron's."""

from __future__ import annotations

from typing import Any

import pytest

from meshcron.service.actions.crontab_environment import with_umask_in_command
from meshcron.text.cron.crontab import TAKEN_OVER
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster
from tests.unit.api.samples import imported


def remarks(client: Client, text: str, **more: Any) -> list[str]:
    """Import the text as root's crontab, and return the import plan's remarks on its last line."""
    found: list[str] = imported(client, text, **{"user": "root", "environment": {}} | more)[-1]["remarks"]
    return found


def test_import_copies_the_environment_variables_of_the_machine(admin: Client, cluster: FakeCluster) -> None:
    """An imported job gets the variables of /etc/environment, except HOME and PATH. The crontab's own variables take
    precedence. A variable whose name is invalid or reserved is skipped, and the response says so."""
    machine = {"LANG": "de_DE.UTF-8", "A": "1", "HOME": "/x", "PATH": "/snap/bin", "MESHCRON_URL": "x", "1B": "2"}
    assert remarks(admin, 'MAILTO=""\nA=2\n@daily x\n', environment=machine) == [
        "copied once from /etc/environment and /etc/default/locale, and visible to viewers: LANG",
        "not copied, because a job cannot have such a variable: 1B, MESHCRON_URL",
        "the machine's PATH is not copied. If cron uses it, as on Ubuntu: meshcron set NAME --env PATH=/snap/bin",
    ]
    job = cluster.views["x-agent1"].job
    assert (job.env, job.umask, job.cwd) == ({"A": "2", "LANG": "de_DE.UTF-8", "MAILTO": ""}, "022", "")


def test_import_does_not_copy_machine_variables_that_are_unknown_or_that_cron_does_not_use(
    admin: Client, cluster: FakeCluster
) -> None:
    assert "/etc/default/locale are not copied" in remarks(admin, "@daily x\n", environment=None)[0]
    remarks(admin, "@daily y\n", environment={"A": "1"}, cron="busybox")
    assert cluster.views["y-agent1"].job.env is None
    assert admin("POST", "/v1/import", {"crontab": "", "environment": "A=1"}).status == 400


@pytest.mark.parametrize(("prefix", "kind"), [("", "same"), (TAKEN_OVER, "off")])
def test_job_imported_by_an_older_version_is_kept_and_gets_a_repair_hint(
    admin: Client, cluster: FakeCluster, prefix: str, kind: str
) -> None:
    """An older version imported a crontab line without cron's umask and variables. A second import leaves that job
    unchanged, and suggests the `meshcron set` command that adds them."""
    imported(admin, "A=1\n@daily x\n", user="root")
    admin("PATCH", "/v1/jobs/x-agent1", {"umask": None, "disabled": False})
    text = f'A=1\nMAILTO=""\n{prefix}@daily x\n'
    line = imported(admin, text, user="root", environment={"LANG": "a b"})[-1]
    assert (line["kind"], list(cluster.views), cluster.views["x-agent1"].job.umask) == (kind, ["x-agent1"], "")
    assert line["remarks"][-1] == (
        "the stored job creates files with umask 077 (cron: 022) and does not have cron's LANG, MAILTO. "
        "Try: meshcron set x-agent1 --umask 022 --env 'LANG=a b' --env MAILTO="
    )
    admin("PATCH", "/v1/jobs/x-agent1", {"umask": "077", "env": {"LANG": "a b", "MAILTO": ""}})
    assert "stored job" not in str(remarks(admin, text, environment={"LANG": "a b"}))


@pytest.mark.parametrize(
    ("shell", "command"),
    [("/bin/sh", "umask 022; x 'a'"), ("/bin/bash", "/bin/bash -c 'umask 022; x '\"'\"'a'\"'\"''")],
)
def test_import_recognizes_a_job_whose_command_sets_the_umask(
    admin: Client, cluster: FakeCluster, shell: str, command: str
) -> None:
    """An import of an old version has stored the umask in the job's command. A later import must
    recognize that job as the same crontab line."""
    text = f"SHELL={shell}\nMAILTO=\"\"\n@daily x 'a'\n"
    imported(admin, text, user="root")
    assert with_umask_in_command(cluster.views["x-agent1"].job).command == command
    admin("PATCH", "/v1/jobs/x-agent1", {"umask": None, "command": command})
    line = imported(admin, text, user="root", environment={})[-1]
    assert (line["kind"], line["remarks"]) == ("same", [])
