"""An import turns the passwords of a crontab into secrets, and a repeated import still finds their jobs."""

from __future__ import annotations

import os
import subprocess

import pytest

from meshcron.domain.model import Job
from meshcron.service.crontab_lines import LineMark
from meshcron.text.secret_variables import assigned, hidden, is_secret
from tests.unit.api.samples import imported

TEXT = "PGUSER=app\nPGPASSWORD=hunter2\n0 3 * * * dump\n"
CHANGED = TEXT.replace("hunter2", "swordfish")
EARLIER = {"schedule": "0 3 * * *", "tags": {"meshcron.host": "agent1"}, "metadata": {"meshcron.source": "crontab"}}


def plan(admin, text=TEXT, **more):
    return [line for line in imported(admin, text, **{"user": "root"} | more) if line["kind"] != "setting"]


def matches(admin, text=TEXT, **more):
    return [(line["kind"], line["job"].get("name")) for line in plan(admin, text, **more)]


def secrets(admin):
    return {secret["name"]: secret["jobs"] for secret in admin("GET", "/v1/secrets").json}


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        *((name, "abcd", True) for name in ("PGPASSWORD", "MYSQL_PWD", "SSHPASS", "BORG_PASSPHRASE", "api_token")),
        ("AWS_SECRET_ACCESS_KEY", "/JalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", True),
        ("DATABASE_URL", "postgres://app:hunter2@db/app", True),
        ("DATABASE_URL", "postgres://app@db:5432/app", False),
        *(("SSH_KEY", value, False) for value in ("/root/.ssh/id_ed25519", "~/key", "./key", "abc", "  a  ")),
        ("USE_SSH_KEY", "True", False),
        ("RESTIC_PASSWORD_FILE", "password.txt", False),
    ],
)
def test_a_password_is_recognized_by_its_name_and_value(name, value, expected):
    assert is_secret(name, value) == expected


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("cd /x && DB_PASS='a b;'c\\$~ dump | gzip", [("DB_PASS", "a b;c$~")]),
        ('export TOKEN="abcd"; docker exec -e MYSQL_PWD=efgh db dump', [("TOKEN", "abcd"), ("MYSQL_PWD", "efgh")]),
        ("ssh db 'cd; DB_PASS=abcd dump'", []),
        ('DB_PASS=$(cat file) TOKEN="$OTHER" KEY=`cat file` PASS=abcd$X dump', []),
    ],
)
def test_only_literal_passwords_of_the_command_itself_are_found(command, expected):
    assert assigned(command) == expected


def test_a_displayed_line_has_no_password():
    lines = ["export DB_PASS = 'a b", "* * * * * curl https://a:hunter2@b/c", "DIR=/srv"]
    assert list(map(hidden, lines)) == ["export DB_PASS =***", "* * * * * curl https://a:***@b/c", "DIR=/srv"]


def test_no_response_has_a_password_and_a_dry_run_stores_none(admin):
    text = TEXT + "@daily DB_PASS='x hunter2' report\n"
    body = {"crontab": text, "agent": "agent1", "user": "root", "environment": {"API_TOKEN": "hunter22"}}
    responses = [admin("POST", "/v1/import?dry_run=true", body).json]
    assert "PGPASSWORD becomes the secret PGPASSWORD" in responses[0]["lines"][2]["remarks"]
    assert secrets(admin) == {}
    responses += [admin("POST", "/v1/import", body).json for _ in range(2)]
    assert [line["kind"] for line in responses[-1]["lines"][2:]] == ["same", "same"]
    both = ["dump-agent1", "report-agent1"]
    assert secrets(admin) == {"API_TOKEN": both, "DB_PASS_AGENT1": both[1:], "PGPASSWORD": both}
    responses += [admin("GET", path).json for path in ("/v1/export", "/v1/jobs")]
    assert responses[-2][0]["env"] == {"PGUSER": "app"}
    assert "hunter2" not in str(responses)


@pytest.mark.parametrize("shell", ["/bin/sh", "/bin/bash"])
def test_a_mark_does_not_depend_on_a_password(shell):
    def mark(password):
        command = f"KEY={password} x" if shell == "/bin/sh" else f"{shell} -c 'KEY={password} x'"
        env = {"SHELL": shell, "PASS": password}
        return LineMark.of(Job(name="a", schedule="@daily", command=command, shell=shell == "/bin/sh", env=env))

    assert mark("hunter2") == mark("swordfish")


@pytest.mark.parametrize("shell", ["/bin/sh", "/bin/bash", "/usr/bin/perl"])
def test_the_command_assigns_a_secret_that_has_the_name_of_its_machine(admin, shell, tmp_path):
    if shell.endswith("perl"):  # any program that is no POSIX shell
        shell = tmp_path / "other"
        shell.write_text('#!/bin/sh\neval "$2"\n')
        shell.chmod(0o755)
    plan(admin)
    [line] = plan(admin, f"SHELL={shell}\nPGPASSWORD=swordfish\n@daily printenv PGPASSWORD\n", agent="db-2.lan")
    assert secrets(admin) == {"PGPASSWORD": ["dump-agent1"], "PGPASSWORD_DB_2_LAN": ["printenv-db-2-lan"]}
    env = {"PATH": os.defpath, "PGPASSWORD_DB_2_LAN": "it's $x"}
    assert subprocess.check_output(["/bin/sh", "-c", line["job"]["command"]], env=env) == b"it's $x\n"


def test_machines_share_a_secret_with_the_same_value_and_are_not_advised_to_change_it(admin):
    plan(admin)
    plan(admin, agent="agent2")
    assert secrets(admin) == {"PGPASSWORD": ["dump-agent1", "dump-agent2"]}
    assert "If the crontab is right: delete the job and import again" in str(plan(admin, CHANGED))


def test_the_remedy_for_a_changed_password_names_no_secret_that_is_still_right(admin):
    text = TEXT.replace("dump", "dump; PGPASSWORD=another restore")
    plan(admin, text)
    [line] = plan(admin, text.replace("hunter2", "swordfish"))
    assert line["remarks"][0].endswith("If the crontab is right: meshcron secret set PGPASSWORD")


def test_a_line_with_a_changed_password_stays_with_cron_until_its_job_has_it(admin):
    plan(admin)
    assert matches(admin, CHANGED) == [("same", "dump-agent1")]
    [line] = plan(admin, CHANGED, take_over=True)
    remedy = "dump-agent1 has another value for PGPASSWORD. If the crontab is right: meshcron secret set PGPASSWORD"
    assert (line["kind"], line["remarks"]) == ("left", [f"stays with cron: {remedy}"])
    admin("PUT", "/v1/secrets/PGPASSWORD", {"value": "swordfish"})
    assert matches(admin, CHANGED, take_over=True) == [("same", "dump-agent1")]


def test_lines_that_differ_only_in_a_password_keep_their_own_jobs(admin):
    plan(admin)
    assert matches(admin, CHANGED + TEXT) == [("job", "dump-agent1-2"), ("same", "dump-agent1")]
    assert matches(admin, CHANGED + TEXT, take_over=True) == [("same", "dump-agent1-2"), ("same", "dump-agent1")]


@pytest.mark.parametrize(
    ("text", "stored"),
    [
        (TEXT, {"command": "dump", "env": {"PGUSER": "app", "PGPASSWORD": "hunter2"}}),
        ("0 3 * * * PGPASSWORD=hunter2 dump\n", {"command": "PGPASSWORD=hunter2 dump"}),
    ],
)
def test_a_job_that_an_earlier_release_imported_with_its_password_is_found(admin, cluster, text, stored):
    cluster.add_job("old", **EARLIER, **stored)
    [line] = plan(admin, text, take_over=True)
    assert (line["kind"], line["job"]["name"], secrets(admin)) == ("same", "old", {})
    assert ("every viewer can read PGPASSWORD" in str(line), "hunter2" in str(line)) == (True, False)
    assert matches(admin, text.replace("hunter2", "swordfish"), take_over=True) == [("left", "old")]


def test_a_job_is_found_whose_password_the_user_has_made_a_secret(admin, cluster):
    admin("PUT", "/v1/secrets/PGPASSWORD", {"value": "hunter2"})
    cluster.add_job("old", **EARLIER, command="dump", env={"PGUSER": "app"}, secrets={"PGPASSWORD": "variable"})
    assert matches(admin, take_over=True) == [("same", "old")]
