"""`meshcron import dkron` against the real API.

Dkron's behaviour is taken from its source: dkron/scheduler.go (children and disabled jobs are not scheduled),
dkron/agent.go (built-in tags) and builtin/bins/dkron-executor-http/http.go.
"""

from __future__ import annotations

import json
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.integration.cli.real_api import Cli, api, cli, data  # noqa: F401


def job(name: str, **more: Any) -> dict[str, Any]:
    """Returns a job in the format that Dkron 3 lists."""
    unset = {"timezone": "", "disabled": False, "tags": None, "parent_job": "", "processors": {}, "expires_at": None}
    usual = {"schedule": "@every 1h", "executor": "shell", "executor_config": {"command": "true"}}
    return {"id": name, "name": name, "dependent_jobs": None, "status": "success"} | unset | usual | more


class Cluster:
    def __init__(self, run: Cli, file: Path) -> None:
        self.run = run
        self.file = file

    def import_(self, jobs: object, *options: str, code: int = 0) -> str:
        self.file.write_text(json.dumps(jobs))
        return self.run("import", "dkron", str(self.file), *options, code=code).output

    def jobs(self) -> dict[str, dict[str, Any]]:
        """Returns all jobs except `bench_job`, which the test API starts with."""
        exported = data(self.run("export", "--json"))["jobs"]
        return {each["name"]: each for each in exported if each["name"] != "bench_job"}

    def enabled_by(self, output: str) -> set[str]:
        """Runs the `meshcron enable` command that an import printed, and returns the names of the enabled jobs."""
        [command] = [line.partition("then run: meshcron ")[2] for line in output.splitlines() if "then run: " in line]
        self.run(*shlex.split(command))
        return {name for name, each in self.jobs().items() if not each.get("disabled")}


@pytest.fixture
def cluster(cli: Cli, tmp_path: Path) -> Iterator[Cluster]:  # noqa: F811
    yield Cluster(cli, tmp_path / "jobs.json")
    (tmp_path / "none.yaml").write_text("jobs: []")
    for source in ("dkron", "files"):
        cli("apply", str(tmp_path / "none.yaml"), "--prune", "--yes", "--source", source)


def add_existing_job(cluster: Cluster, name: str) -> None:
    cluster.file.write_text(json.dumps({"name": name, "schedule": "@daily", "command": "own", "disabled": True}))
    cluster.run("apply", str(cluster.file))


@pytest.mark.parametrize("parent", [{"parent_job": "a"}, {"parent_jobs": ["a"]}])
def test_an_imported_child_job_keeps_its_parent_and_loses_its_schedule(
    cluster: Cluster, parent: dict[str, Any]
) -> None:
    cluster.import_([job("b", **parent), job("a")])
    child = cluster.jobs()["b"]
    assert (child["parent_jobs"], child.get("schedule")) == (["a"], None)


@pytest.mark.parametrize("count", [2, 25])
def test_the_printed_command_enables_only_jobs_that_were_enabled_in_dkron(cluster: Cluster, count: int) -> None:
    """The command that the import prints enables neither a job that was disabled in Dkron nor a job that the cluster
    already had."""
    add_existing_job(cluster, "own")
    names = {"-dash", *(f"job{number}" for number in range(count))}
    output = cluster.import_([job("off", disabled=True), job("own"), *map(job, names)], code=2)
    assert cluster.enabled_by(output) == names


def test_a_second_import_prints_the_enable_command_again(cluster: Cluster) -> None:
    """An import prints a command that enables the imported jobs. A second import includes the jobs of the first in that
    command, because the first may have been interrupted, or its output lost."""
    cluster.import_([job("a")])
    assert cluster.enabled_by(cluster.import_([job("a"), job("b")])) == {"a", "b"}


def test_no_enable_command_is_printed_if_all_jobs_were_disabled_in_dkron(cluster: Cluster) -> None:
    assert "meshcron enable" not in cluster.import_([job("off", disabled=True)])


NIGHTLY = "0 0 3 * * *"
REQUEST = {"url": "http://127.0.0.1:9/", "method": "GET"}


@pytest.mark.parametrize(
    ("fields", "warning"),
    [
        ({"schedule": NIGHTLY}, "--tz"),
        ({"schedule": "@daily"}, "--tz"),
        ({"executor": "http", "executor_config": REQUEST | {"expectCode": ""}}, "any HTTP status"),
        ({"tags": {"dc": "dc1"}}, "--tag dc=dc1"),
        ({"tags": {"region": "global"}}, "--tag region=global"),
        ({"tags": {"server": "true:1"}}, "--tag server=true"),
        ({"tags": {"role": "dkron:1"}}, "--tag role=dkron"),
        ({"schedule": "0 ~ * * * *", "timezone": "UTC"}, "another value for ~"),
        ({"tags": {"team": "none"}}, "no agent has team=none"),
        ({"executor_config": {"command": "true", "allowed_exitcodes": "1"}}, "allowed_exitcodes has no effect"),
        ({"processors": {"files": {"log_dir": "/var/log"}}}, "processors"),
    ],
)
def test_a_dry_run_warns_about_each_difference_from_dkron(
    cluster: Cluster, fields: dict[str, Any], warning: str
) -> None:
    output = cluster.import_([job("differs", **fields), job("same")], "--dry-run")
    [line] = [line for line in output.splitlines() if warning in line]
    assert line.startswith("warning: differs: ")
    assert cluster.jobs() == {}


def test_a_single_run_with_a_grace_period_gets_that_start_deadline(cluster: Cluster) -> None:
    assert "warning" not in cluster.import_([job("a", schedule="@after 2090-03-01T09:00:00Z <PT30M")])
    imported = cluster.jobs()["a"]
    assert (imported["schedule"], imported["start_deadline"]) == ("@at 2090-03-01T09:00:00Z", "30m")


def test_the_tz_option_applies_only_to_jobs_without_a_time_zone(cluster: Cluster) -> None:
    jobs = [job("a", schedule=NIGHTLY), job("b", schedule=NIGHTLY, timezone="Asia/Tokyo")]
    jobs.append(job("c", schedule=f"CRON_TZ=Asia/Tokyo {NIGHTLY}"))
    assert "--tz: " in cluster.import_(jobs, "--tz", "Europe/Nowhere", code=2)
    assert "warning" not in cluster.import_(jobs, "--tz", "Europe/Berlin")
    assert [each.get("timezone") for each in cluster.jobs().values()] == ["Europe/Berlin", "Asia/Tokyo", None]


def test_the_tz_option_is_required_if_dkron_has_planned_a_run_outside_utc(cluster: Cluster) -> None:
    jobs = [job("a", schedule="0 0 3 * * *", next="2030-01-31T02:00:00Z"), job("b")]
    assert "not a time of its schedule in UTC" in cluster.import_(jobs, code=2)
    assert cluster.jobs() == {}
    cluster.import_(jobs, "--tz", "Europe/Berlin")
    assert cluster.jobs()["a"]["timezone"] == "Europe/Berlin"
    assert "Already imported" in cluster.import_(jobs)


def test_a_planned_run_that_says_nothing_against_utc_needs_no_tz_option(cluster: Cluster) -> None:
    planned = {"schedule": "0 0 3 * * *", "next": "2030-01-31T02:00:00Z"}
    variants: list[dict[str, Any]] = [
        {"next": "2030-01-31T03:00:00Z"},
        {"next": "0001-01-01T00:00:00Z"},
        {"timezone": "Europe/Berlin"},
        {"schedule": "@every 1h"},
        {"schedule": "0 ~ 3 * * *"},
        {"parent_job": "job0"},
    ]
    cluster.import_([job(f"job{number}", **planned | variant) for number, variant in enumerate(variants)])
    assert len(cluster.jobs()) == len(variants)


def test_an_unsupported_job_is_skipped_with_its_descendants(cluster: Cluster) -> None:
    jobs = [job("queue", executor="kafka"), job("child", parent_job="queue"), job("last", parent_job="child")]
    output = cluster.import_([*jobs, job("good")], code=2)
    assert cluster.enabled_by(output) == cluster.jobs().keys() == {"good"}
    assert "queue: executor: 'kafka' is not known" in output
    assert "not imported: child, last, queue" in output


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"Tags": {"role": "db"}}, "Tags: is not a key of a job and has no effect; did you mean tags?"),
        ({"Disabled": True}, "did you mean disabled?"),
        ({"environment_variables": ["A=1"]}, "environment_variables: is not a key"),
        ({"tags": {"role": None}}, "tags.role: has no value"),
        ({"disabled": "false"}, "disabled: must be true or false"),
    ],
)
def test_a_job_with_a_key_that_would_be_lost_is_skipped(cluster: Cluster, fields: dict[str, Any], error: str) -> None:
    assert error in cluster.import_([job("bad", **fields), job("good")], code=2)
    assert cluster.jobs().keys() == {"good"}


def test_a_field_that_only_meshcron_has_is_imported(cluster: Cluster) -> None:
    cluster.import_({"name": "a", "schedule": "@every 1h", "command": "x", "lock": "db"})
    assert cluster.jobs()["a"]["lock"] == "db"


def test_a_name_or_a_key_that_appears_twice_is_refused(cluster: Cluster) -> None:
    assert "the job 'a' is also defined" in cluster.import_([job("a"), job("a", schedule="@daily")], code=2)
    cluster.file.write_text('{"name": "a", "schedule": "@daily", "command": "x", "command": "y"}')
    assert "'command' appears twice" in cluster.run("import", "dkron", str(cluster.file), code=2).output
    assert cluster.jobs() == {}


def test_a_child_job_is_not_imported_if_an_unrelated_job_has_the_name_of_its_parent(cluster: Cluster) -> None:
    add_existing_job(cluster, "own")
    output = cluster.import_([job("own"), job("child", parent_job="own")], code=2)
    assert "own: skipped" in output
    assert cluster.jobs().keys() == {"own"}


def test_a_file_with_a_single_job_instead_of_a_list_is_imported(cluster: Cluster) -> None:
    assert cluster.enabled_by(cluster.import_(job("a"))) == {"a"}


def test_a_job_in_the_early_dkron_format_without_an_executor_is_imported(cluster: Cluster) -> None:
    cluster.import_([{"name": "a", "schedule": "@every 1h", "command": "a; b", "shell": False}])
    assert [(each["command"], each["shell"]) for each in cluster.jobs().values()] == [("a", False)]


def test_the_import_drops_what_dkron_ignored_and_prints_how_to_restore_it(cluster: Cluster) -> None:
    written = "rm -f old && ls keep"
    jobs = [job("a", executor_config={"command": written})]
    [warning] = [line for line in cluster.import_(jobs, "--dry-run").splitlines() if line.startswith("warning")]
    assert warning.startswith('warning: a: without a shell, Dkron ignores "&& ls keep"')
    cluster.import_(jobs)
    assert [(each["command"], each["shell"]) for each in cluster.jobs().values()] == [("rm -f old", False)]
    cluster.run(*shlex.split(warning.partition("as written: meshcron ")[2].replace("JOB", "a")))
    assert "warning" not in cluster.import_(jobs)
    assert [(each["command"], each.get("shell", True)) for each in cluster.jobs().values()] == [(written, True)]


@pytest.mark.parametrize(
    ("written", "output"),
    [
        ("echo http://h/?a=1&b=2", "http://h/?a=1&b=2"),
        ("echo http://h/?a=1&b=2 | cat", "http://h/?a=1&b=2"),
        (r"""echo 'a&b=1' "c&d=2" e\&f=3 | cat""", "a&b=1 c&d=2 e&f=3"),
        ("echo http://h/?a=1&force&ids[]=2", "http://h/?a=1&force&ids[]=2"),
        ("echo http://h/?a&b&&echo done", "http://h/?a&b\ndone"),
        ("echo http://h/?a=1&$top=2&%24skip=3", "http://h/?a=1&$top=2&%24skip=3"),
        ("echo http://h/?$skip=1&$top=2 | cat", "http://h/?$skip=1&$top=2"),
        ("true; n=2; echo http://h/$n?a=$n&$n", "http://h/2?a=2&2"),
        ("echo http://h/?a=1;b=2", "http://h/?a=1;b=2"),
        ("echo http://h/?a=1;echo done", "http://h/?a=1\ndone"),
        ("echo http://h/;LANG=C echo done", "http://h/\ndone"),
        ("echo http://h/;code=$?; echo $code", "http://h/\n0"),
        ("find /dev/null -name * -exec echo {} ;", "/dev/null"),
        ("find /dev/null -exec echo {} ; && echo done", "/dev/null\ndone"),
    ],
)
def test_the_restored_command_passes_on_the_separators_of_a_url_and_of_find(cluster, written, output):
    lines = cluster.import_([job("a", executor_config={"command": written})]).splitlines()
    [remedy] = [line.partition("as written: meshcron ")[2] for line in lines if line.startswith("warning")]
    cluster.run(*shlex.split(remedy.replace("JOB", "a")))
    stored = cluster.jobs()["a"]
    args = ["sh", "-c", stored["command"]] if stored.get("shell", True) else shlex.split(stored["command"])
    assert subprocess.check_output(args, text=True).strip() == output


def test_an_imported_command_prints_the_tab_and_the_newline_that_it_printed_in_dkron(cluster: Cluster) -> None:
    output = cluster.import_([job("a", executor_config={"command": r'printf "%s\t%s\n" a b'})])
    stored = cluster.jobs()["a"]
    assert (stored["shell"], subprocess.check_output(shlex.split(stored["command"]))) == (False, b"a\tb\n")
    assert """imported as "printf '%s<tab>%s<newline>' a b".""" in output


def test_the_import_keeps_commands_that_dkron_ran_as_written(cluster: Cluster) -> None:
    configs = [
        {"command": "rm -f old && ls keep", "shell": "true"},
        {"command": 'sh  -c "a && b"'},
        {"command": r"find $HOME -name *.tmp -exec ls {} \;", "shell": "false"},
        {"command": r"""printf '%s\t' "%s\\n" a"""},
        {"command": r'printf "%s\t%s\n" a b', "shell": "true"},
    ]
    assert "warning" not in cluster.import_([job(f"job{at}", executor_config=one) for at, one in enumerate(configs)])
    assert [each["command"] for each in cluster.jobs().values()] == [one["command"] for one in configs]


def test_an_imported_command_keeps_the_umask_of_dkron(cluster: Cluster) -> None:
    """A job that meshcron itself has listed keeps its own umask, also the default."""
    jobs = [job("a"), job("b", executor="http", executor_config=REQUEST), job("c", umask="027")]
    assert "umask 0" not in cluster.import_([*jobs, job("d", crontab_days=False)])
    umasks = {name: each.get("umask") for name, each in cluster.jobs().items()}
    assert umasks == {"a": "022", "b": None, "c": "027", "d": None}


def test_passwords_that_a_command_assigns_become_secrets(cluster: Cluster) -> None:
    configs = {
        "a": {"command": "API_KEY=hunter2 dump | API_KEY='hunter2 b' send", "shell": "true"},
        "b": {"command": "sh -c 'API_KEY=hunter2c dump'", "env": "A=1"},
    }
    output = cluster.import_([job(name, executor_config=config) for name, config in configs.items()])
    assert [(each["command"], *each["secrets"]) for each in cluster.jobs().values()] == [
        ('API_KEY="$API_KEY_1" dump | API_KEY="$API_KEY_2" send', "API_KEY_1", "API_KEY_2"),
        ("""export API_KEY_1="$API_KEY_1_DKRON"; exec sh -c 'API_KEY="$API_KEY_1" dump'""", "API_KEY_1_DKRON"),
    ]
    assert "hunter2" not in output + str(cluster.jobs())
    cluster.run("rm", *configs)
    for name in ("API_KEY_1", "API_KEY_2", "API_KEY_1_DKRON"):
        cluster.run("secret", "rm", name)


def test_passwords_in_the_variables_become_secrets(cluster: Cluster) -> None:
    configs = {
        "a": {"command": "dump", "env": "A=1,DB_PASS=hunter2"},
        "b": {"command": "dump $x *", "env": "DB_PASS=hunter2=b"},
        "c": {"command": "dump | gzip", "shell": "true", "env": "DB_PASS=hunter2=b"},
        "invalid": {"command": "dump", "env": "DB-PASS=hunter2"},
    }
    jobs = [job(name, executor_config=config) for name, config in configs.items()]
    output = cluster.import_(jobs, "--dry-run", "--json", code=2)
    assert data(cluster.run("secret", "ls", "--json")) == []
    output += cluster.import_(jobs, code=2) + cluster.import_(jobs, code=2)
    assert "a: DB_PASS becomes the secret DB_PASS\n" in output
    stored = [
        (each["command"], each.get("shell"), each.get("env"), *each["secrets"]) for each in cluster.jobs().values()
    ]
    assert stored == [
        ("dump", False, {"A": "1"}, "DB_PASS"),
        ("""export DB_PASS="$DB_PASS_DKRON"; exec dump '$x' '*'""", None, None, "DB_PASS_DKRON"),
        ('export DB_PASS="$DB_PASS_DKRON"; dump | gzip', None, None, "DB_PASS_DKRON"),
    ]
    assert "hunter2" not in output + str(cluster.jobs())
