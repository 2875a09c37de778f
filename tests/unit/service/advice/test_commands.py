"""The advice for commands that cannot be stopped, hide a failure, or lock nothing."""

import shlex
import subprocess

import pytest
from msgspec.structs import replace

from meshcron.service.advice.commands import COMMAND_CHARS_MAX, hidden_failures, ineffective_lock, pipe_mistakes
from meshcron.service.advice.engine_exec import unstoppable
from tests.unit.service.advice.reviewed import command as remedy_of
from tests.unit.service.advice.reviewed import job, messages


@pytest.mark.parametrize(
    ("command", "fields", "is_advised"),
    [
        ("docker exec db pg_dumpall", {"timeout": "1h"}, True),
        (" /usr/bin/podman exec -i db psql", {"lock": "db"}, True),
        ("docker container exec db true", {"concurrency": "replace"}, True),
        ("docker exec db true", {"timeout": "0s", "concurrency": "forbid", "lock": ""}, False),
        ("docker exec db true", {"timeout": "1h", "container": "tools"}, False),
        ("docker run --rm db true", {"timeout": "1h"}, False),
        ("echo docker exec db", {"timeout": "1h"}, False),
    ],
)
def test_docker_exec_gets_advice_only_if_the_job_must_be_stoppable(command, fields, is_advised):
    found = [remedy_of(one).split()[:5] for one in unstoppable(job(command=command, **fields))]
    assert found == [["meshcron", "set", "dump", "--container", "NAME"]] * is_advised


@pytest.mark.parametrize(
    ("command", "source"),
    [
        ("pg_dumpall | gzip > /srv/backup.gz", "pg_dumpall"),
        ("cd /srv && TZ=UTC tar -c . 2>&1|ssh nas 'cat >a.tar'", "tar"),
        ('/opt/dump "a|b" $(date +%F) | logger', "/opt/dump"),
        ("echo select | psql | gzip >a", "psql"),
        ("bash -c 'zfs send tank | zstd'", "zfs"),
        ("#!/bin/bash\nset -e\nmysqldump shop \\\n  | gzip >a\n", "mysqldump"),
        ("for db in a b; do pg_dump $db |\n gzip >$db; done", "pg_dump"),
        ("backup || alert", ""),
        ("grep -E 'a|b' log \"c|d\" e\\|f >|out # a | b", ""),
        ("echo report | mail me", ""),
        ("ls -t | head -1", ""),
        ("mount | grep -q nas && backup", ""),
        ("if ps ax | grep restic; then exit 1; fi", ""),
        ("bash -o pipefail -c 'pg_dumpall | gzip >a'", ""),
        ("#!/bin/bash\nset -eo pipefail\npg_dumpall | gzip >a", ""),
        ("#!/bin/sh\ncase $1 in a|b) true;; esac\ncat <<END\na | b\nEND\n", ""),
        ("#!/usr/bin/python3\nprint(1 | 2)", ""),
    ],
)
def test_advice_names_the_command_whose_failure_a_pipe_would_hide(command, source):
    found = [one.text.partition(" fails,")[0] for one in hidden_failures(job(command=command))]
    assert found == [f"if {source}"] * bool(source)


def test_command_without_a_shell_gets_no_pipe_advice():
    assert list(hidden_failures(job(command="grep a|b log", shell=False))) == []


def test_very_long_command_is_not_checked_for_pipes():
    assert list(hidden_failures(job(command="dump | gzip " + "a" * COMMAND_CHARS_MAX))) == []


def test_following_the_advice_to_use_pipefail_makes_a_failing_pipeline_fail():
    [warning] = messages([], command="false 'a b' | cat")
    args = shlex.split(warning.partition("use pipefail. Try: ")[2])
    assert args[:4] == ["meshcron", "set", "dump", "--"]
    assert subprocess.run(args[4:], check=False).returncode == 1
    assert messages([], {"timeout": "1h"}, command="false | cat") == []
    assert messages([], command=shlex.join(args[4:])) == []


@pytest.mark.parametrize(
    ("command", "remedy"),
    [
        ("systemctl start backup.service", "systemctl start --wait backup.service"),
        ("/bin/systemctl --user start backup && echo done", "/bin/systemctl --user start --wait backup && echo done"),
        ("systemctl start --wait backup", ""),
        ("systemctl start --no-block nginx", ""),
        ("systemctl restart nginx", ""),
        ("systemctl start suspend.target", ""),
        ("systemctl stop db && backup; systemctl start db", ""),
    ],
)
def test_systemctl_start_without_wait_gets_advice(command, remedy):
    found = [remedy_of(one) for one in hidden_failures(job(command=command)) if one.level == "warning"]
    assert found == [f"meshcron set dump -- '{remedy}'"] * bool(remedy)


@pytest.mark.parametrize(
    ("arguments", "levels"),
    [("backup", ["warning"]), ("--wait backup", ["hint"]), ("--no-block nginx", []), ("--wait a.target", [])],
)
def test_systemctl_start_is_advised_to_use_a_oneshot_service_because_of_shutdowns(arguments, levels):
    found = hidden_failures(job(command=f"systemctl start {arguments}"))
    assert [(one.level, "Type=oneshot" in one.text, "shutdown" in one.text) for one in found] == [
        (level, True, True) for level in levels
    ]


@pytest.mark.parametrize(
    ("line", "is_advised"),
    [
        ('[ "$FLOCKER" != "$0" ] && exec env FLOCKER="$0" flock -en "$0" "$0" "$@"', True),
        ('exec 9<"${BASH_SOURCE[0]}"; flock -n 9 || exit', True),
        ("flock -w 5 $0 backup", True),
        ('exec flock /run/backup.lock "$0" locked', False),
    ],
)
def test_script_that_flocks_its_own_file_is_advised_to_forbid_concurrency(line, is_advised):
    script = job(command=f"#!/bin/bash\n{line}\n")
    assert [remedy_of(one) for one in ineffective_lock(script)] == [
        "meshcron set dump --concurrency forbid"
    ] * is_advised
    assert list(ineffective_lock(replace(script, concurrency="forbid"))) == []


@pytest.mark.parametrize(
    ("pipe_to", "fields", "message_starts"),
    [
        ("gzip >/backups/new && mv /backups/new /backups/all.gz", {}, []),
        ("gzpi | cat >/backups/all", {}, ["if gzpi fails,"]),
        ("bash -o pipefail -c 'gzip | ssh nas tee all.gz'", {}, []),
        ("cat >$DIR/all.sql", {"env": {"DIR": "/backups"}}, ["pipe_to does not"]),
        ("gpg --passphrase ${KEY} -c", {"secrets": {"KEY": "variable"}}, ["pipe_to does not"]),
        ("cat >$HOME/$MESHCRON_JOB", {"env": {"DIR": "/backups"}}, []),
    ],
)
def test_mistakes_in_the_command_of_the_pipe_to_option_cause_advice(pipe_to, fields, message_starts):
    found = pipe_mistakes(replace(job(**fields), pipe_to=pipe_to))
    assert [" ".join(one.text.split()[:3]) for one in found] == message_starts


@pytest.mark.parametrize(
    ("command", "count"),
    [
        ("https://example.org/cron.php", 1),
        ("'https://example.org/?token=sesame&a=1'", 1),
        (" HTTP://nas:8080/scan >/dev/null", 1),
        ("curl -fsS https://example.org/", 0),
        ("http example.org", 0),
    ],
)
def test_url_given_as_a_command_gets_advice(command, count):
    problem = 'the command of "dump" is a URL, not a program, so no request is sent'
    remedy = "make it an HTTP job (--http URL), or put curl -fsS before the URL"
    assert messages(None, command=command) == [f"{problem}; {remedy}"] * count


def test_http_job_gets_no_advice_about_its_url():
    assert messages(None, command="", executor="http", executor_config={"url": "https://example.org/"}) == []
