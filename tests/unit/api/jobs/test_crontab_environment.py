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
    """An imported job gets the variables of /etc/environment, except HOME. The crontab's own variables take
    precedence. A variable whose name is invalid or reserved is skipped, and the response says so."""
    machine = {
        "LANG": "de_DE.UTF-8",
        "A": "1",
        "B": "",
        "HOME": "/x",
        "PATH": "/snap/bin",
        "MESHCRON_URL": "x",
        "1B": "2",
    }
    assert remarks(admin, 'MAILTO=""\nA=2\n@daily x\n', environment=machine) == [
        "copied once from the machine's settings, and visible to viewers: B",
        "not copied, because a job cannot have such a variable: 1B, MESHCRON_URL",
    ]
    job = cluster.views["x-agent1"].job
    env = {"A": "2", "B": "", "LANG": "de_DE.UTF-8", "MAILTO": "", "PATH": "/snap/bin"}
    assert (job.env, job.umask, job.cwd) == (env, "022", "")


def test_each_line_gets_the_session_of_its_user(admin, cluster):
    sessions = {
        "root": {"umask": "027", "env": {"PATH": "/bin", "LANG": "C"}},
        "anna": {"umask": "002", "env": {"PATH": "/bin"}, "limits": ["nofile"]},
        "bob": None,
    }
    text = "@daily root a\n@daily anna b\n@daily bob c\nPATH=/opt\n@daily root d\n"
    lines = [line for line in imported(admin, text, sessions=sessions) if line["job"]]
    assert [(line["job"]["umask"], line["job"].get("env")) for line in lines] == [
        ("027", {"PATH": "/bin", "LANG": "C"}),
        ("002", {"PATH": "/bin"}),
        ("022", None),
        ("027", {"PATH": "/opt", "LANG": "C"}),
    ]
    found = [("nofile of limits.conf" in str(line), "copied" in str(line)) for line in lines]
    assert found == [(False, False), (True, False), (False, True), (False, False)]


@pytest.mark.parametrize(
    ("cron", "text", "user", "owner"),
    [
        ("cronie", "MAILTO=$USER@example.org\n@daily x", "anna", "anna@example.org"),
        ("cronie", "MAILTO=${LOGNAME}@example.org,a@example.org\n@daily anna x", "", "anna@example.org,a@example.org"),
        ("cronie", "MAILTO=$NOBODY@example.org\n@daily x", "anna", "refused"),
        ("debian", "MAILTO=$USER@example.org\n@daily x", "anna", "$USER@example.org"),
        ("debian", "MAILTO=\n@daily x", "anna", None),
    ],
)
def test_the_owner_of_a_job_is_the_address_that_cron_uses(admin, cron, text, user, owner):
    line = imported(admin, f"{text}\n", cron=cron, user=user)[-1]
    assert (line["job"].get("owner_email") if line["job"] else "refused") == owner


def test_a_repeated_import_prints_the_command_that_gives_a_job_the_umask_and_path_of_cron(admin):
    imported(admin, "@daily x\n", user="root")
    found = remarks(admin, "@daily x\n", sessions={"root": {"umask": "027", "env": {"PATH": "/bin"}}})
    assert "Try: meshcron set x-agent1 --umask 027 --env PATH=/bin" in str(found)


def test_a_variable_of_the_machine_that_is_not_text_stops_the_import_of_a_line(admin):
    [line] = imported(admin, "@daily x\n", user="root", sessions={"root": {"env": {"C": "\ufffd"}}})
    assert (line["kind"], "variable C is not UTF-8" in line["remarks"][0]) == ("error", True)


@pytest.mark.parametrize("session", [1, {"umask": 22}, {"umask": "8"}, {"env": []}, {"limits": "a"}, {"limits": [{}]}])
def test_an_invalid_session_is_refused(admin, session):
    assert admin("POST", "/v1/import", {"crontab": "", "sessions": {"root": session}}).status == 400


def test_import_does_not_copy_machine_variables_that_are_unknown_or_that_cron_does_not_use(
    admin: Client, cluster: FakeCluster
) -> None:
    assert "variables are not copied" in remarks(admin, "@daily x\n", environment=None)[0]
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
