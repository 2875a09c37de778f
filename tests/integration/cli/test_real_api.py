"""Checks that the CLI and the real API follow the same contract. The API runs in its own process, backed by an
in-memory cluster. test_real_agent.py tests the CLI with a real agent."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.cli.real_api import Cli, api, cli, data

__all__ = ["api", "cli"]


def test_the_job_commands_work_from_add_to_rm(cli: Cli) -> None:
    """The commands for jobs and runs understand the responses of the API, and print them as text or as JSON."""
    cli("add", "life", "@every 10s", "--env", "A=1", "--timeout", "90s", "--all", "--", "echo", "a b")
    assert data(cli("show", "life", "--json"))["command"] == "echo 'a b'"
    assert data(cli("show", "life", "--json"))["timeout"] == "1m30s"
    assert "life" in cli("ls", "li").stdout
    assert "timeout" in cli("show", "life").stdout
    assert "already exists" in cli("add", "life", "@daily", "--all", "--", "true", code=2).stderr
    assert "takes effect at" in cli("add", "life", "@daily", "--replace", "--", "true").stdout
    cli("run", "life", "--wait")
    assert "success" in cli("history", "life", "--since", "90000h").stdout
    assert cli("output", "life").stdout == cli("output", "life", "--follow").stdout != ""
    assert "is not running" in cli("kill", "life", code=3).stderr
    cli("disable", "life")
    assert data(cli("toggle", "life", "--json"))["disabled"] is False
    cli("rm", "life")
    cli("show", "life", code=3)


def test_ls_selects_jobs_by_owner_and_keeps_its_columns(cli: Cli) -> None:
    owners = {"owned-a": "billing", "owned-b": "billing-eu", "owned-c": ""}
    for name, owner in owners.items():
        cli("add", name, "@manually", "--owner", owner, "--all", "--", "true")
    assert [job["name"] for job in data(cli("ls", "--owner", "billing", "--json"))] == ["owned-a"]
    assert cli("ls", "--owner", "billing").stdout == cli("ls", "owned-a").stdout
    assert cli("ls", "owned", "--owner", "").stdout == cli("ls", "owned-c").stdout
    assert data(cli("ls", "--owner", "bill", "--json")) == []
    cli("rm", *owners)


def test_the_api_stores_the_options_of_add(cli: Cli) -> None:
    cli(
        *("add", "full", "0 3 * * *", "--tag", "role=web:2", "--tz", "Europe/Berlin", "--concurrency", "forbid"),
        *("--retries", "2", "--retry-delay", "5s", "--retry-backoff", "1.5", "--retry-on", "other", "--user", "nobody"),
        *("--cwd", "/tmp", "--catch-up", "all", "--start-deadline", "2h", "--on-lost", "rerun", "--owner", "Ann"),
        *("--owner-email", "ann@example.org", "--display-name", "Full", "--meta", "team=ops", "--when", "always"),
        *("--success-code", "3", "--nice", "5", "--starts-at", "2030-01-01T00:00:00Z", "--ephemeral", "--disabled"),
        *("--expires-at", "2031-01-01T00:00:00Z", "--no-shell", "--run-now", "--", "true"),
    )
    job = data(cli("show", "full", "--json"))
    expected = {
        "tags": {"role": "web:2"}, "timezone": "Europe/Berlin", "concurrency": "forbid", "retries": 2,
        "retry_delay": "5s", "retry_backoff": 1.5, "retry_on": "other", "run_as_user": "nobody", "cwd": "/tmp",
        "catch_up": "all", "start_deadline": "2h0m0s", "on_lost": "rerun", "owner": "Ann",
        "owner_email": "ann@example.org", "displayname": "Full", "metadata": {"team": "ops"}, "when": "always",
        "success_exit_codes": [3], "nice": 5, "starts_at": "2030-01-01T00:00:00Z",
        "expires_at": "2031-01-01T00:00:00Z", "ephemeral": True, "disabled": True, "shell": False,
    }  # fmt: skip
    assert {key: job[key] for key in expected} == expected


@pytest.mark.parametrize(
    ("args", "line"),
    [
        (
            ["add", "a/b", "@daily", "--all", "--", "true"],
            (
                "name: contains '/', which is not allowed; "
                "use letters, digits, underscores, hyphens and dots, such as nightly-backup"
            ),
        ),
        (
            ["add", "x", "@daily", "--tag", "role=web:0", "--", "true"],
            "tags.role: 'web:0' has no valid count after the colon; use a count from 1 to 1000000, such as \"web:2\"",
        ),
        (
            ["add", "x", "@daily", "--env", "MESHCRON_JOB=x", "--all", "--", "true"],
            "env.MESHCRON_JOB: names that start with MESHCRON_ are set by the agent; rename it",
        ),
        (
            ["history", "--since", "soon"],
            '--since: "soon" is not a time. Try: 2h, yesterday, 2030-01-31 or "2030-01-31 20:00"',
        ),
        (
            ["add", "x", "60 * * * *", "--all", "--", "true"],
            "schedule: minute 60 is above 59 (column 3); use a value from 0 to 59",
        ),
    ],
)
def test_validation_errors_name_the_invalid_field(cli: Cli, args: list[str], line: str) -> None:
    """Invalid input gives exit code 2 and a one-line error that names the field once, whether the API or the CLI
    detects it."""
    assert cli(*args, code=2).stderr == f"meshcron: {line}\n"


def test_a_viewer_token_is_read_only_and_a_removed_token_is_refused(cli: Cli) -> None:
    secret = cli("token", "add", "looker", "--expires", "1d").stdout.strip()
    cli("ls", token=secret)
    assert "editor" in cli("add", "x", "@daily", "--all", "--", "true", token=secret, code=5).stderr
    assert "looker" in cli("token", "list").stdout
    cli("token", "rm", "looker")
    cli("ls", token=secret, code=5)


def test_status_and_members_print_text_and_json(cli: Cli) -> None:
    assert "ready" in cli("status").stdout
    assert data(cli("status", "--json"))["ready"] is True
    assert "leader" in cli("members").stdout
    assert len(data(cli("members", "--json"))) == 2


# ---- jobs as files

JOBS = """\
jobs:
- name: backup
  schedule: 0 3 * * *
  command: pg_dumpall
  timeout: 2h

- name: check
  command: |
    set -e
    check-backup
  parent_jobs:
  - backup
"""


@pytest.fixture
def jobs(cli: Cli, tmp_path: Path) -> Iterator[Path]:
    """A job file that has been applied. Its jobs are removed after the test."""
    file = tmp_path / "jobs.yaml"
    file.write_text(JOBS)
    assert cli("apply", "-f", str(file)).stdout.splitlines()[-1] == "2 created"
    yield file
    cli("rm", "check", "backup")


def test_export_reproduces_the_applied_file(cli: Cli, jobs: Path) -> None:
    """After its checksums, `export` prints the applied file byte for byte, and a second apply changes nothing."""
    assert cli("export", "backup", "check").stdout.partition("\n")[2] == JOBS
    assert cli("apply", str(jobs)).stdout == "2 unchanged\n"


def test_apply_previews_changes_and_changes_nothing_if_a_job_is_invalid(cli: Cli, jobs: Path) -> None:
    """`apply --dry-run` shows the changed field. One invalid job rejects the whole file, with an error that names the
    line."""
    jobs.write_text(JOBS.replace("2h", "3h"))
    assert cli("apply", str(jobs), "--dry-run").stdout == "change backup\n  timeout: 2h -> 3h\n"
    jobs.write_text(JOBS.replace("2h", "3h").replace("parent_jobs", "parents"))
    refused = cli("apply", str(jobs), code=2)
    assert f"{jobs}:11: check: parents: is not a key of a job" in refused.stderr
    assert cli("export", "backup", "check").stdout.partition("\n")[2] == JOBS


def test_prune_deletes_jobs_that_were_removed_from_the_file(cli: Cli, jobs: Path) -> None:
    """`apply --prune` deletes jobs that are no longer in the file. It needs `--yes` if the file has no jobs at all,
    which is probably a mistake."""
    jobs.write_text("jobs: []\n")
    assert "add --yes" in cli("apply", str(jobs), "--prune", code=2).stderr
    jobs.write_text(JOBS[: JOBS.index("\n- name: check")])
    assert "warning" not in cli("apply", str(jobs), "--prune", "--dry-run").stderr
    pruned = cli("apply", str(jobs), "--prune")
    assert pruned.stdout == "delete check\n1 deleted, 1 unchanged\n"
    assert "--prune deleted these jobs and their history without confirmation: check. Add --yes" in pruned.stderr
    cli("show", "check", code=3)
    jobs.write_text(JOBS)
    cli("apply", str(jobs))
    jobs.write_text(JOBS[: JOBS.index("\n- name: check")])
    assert "--prune" not in cli("apply", str(jobs), "--prune", "--yes").stderr
    jobs.write_text(JOBS)
    cli("apply", str(jobs))


def test_a_job_is_changed_in_an_editor(cli: Cli, jobs: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(jobs.parent)
    monkeypatch.setenv("EDITOR", "sed -i s/2h/4h/")
    assert cli("edit", "backup").stdout == 'Updated job "backup".\n'
    assert "timeout: 4h" in cli("export", "backup").stdout
    monkeypatch.setenv("EDITOR", "sed -i s/schedule:.*/schedule:x/")
    monkeypatch.setattr("tempfile.tempdir", str(jobs.parent))
    kept = {Path(cli("edit", "backup", code=2).stderr.split("Your text is in ")[1].strip()) for _ in range(2)}
    assert [("schedule:x" in file.read_text(), file.stat().st_mode & 0o777) for file in kept] == [(True, 0o600)] * 2


def test_a_crontab_is_imported_as_disabled_jobs_and_then_taken_over(cli: Cli, tmp_path: Path) -> None:
    """The import creates disabled jobs. `--take-over` then comments out the crontab lines, and enables the jobs."""
    crontab = tmp_path / "crontab"
    crontab.write_bytes(b"\xef\xbb\xbfSHELL=/bin/sh\r\n0 3 * * * /usr/bin/tidy --all\r\n")
    import_ = ("import", "crontab", str(crontab), "--agent", "agent1", "--user", "root")  # the user of that agent
    result = cli(*import_, "--tz", "Europe/Berlin", "--yes")
    assert "tidy-agent1" in result.stdout
    assert "--take-over" in result.stderr
    assert "disabled" in cli("ls", "tidy-agent1").stdout
    cli(*import_, "--take-over", "--yes")
    first, *_, last = crontab.read_text().splitlines()
    assert (first, last) == ("\ufeffSHELL=/bin/sh", "# taken over by meshcron: 0 3 * * * /usr/bin/tidy --all")
    assert "disabled" not in cli("ls", "tidy-agent1").stdout
    cli("rm", "tidy-agent1")


def test_dkron_jobs_are_imported_disabled_and_without_a_shell(cli: Cli, tmp_path: Path) -> None:
    """An imported command runs without a shell, as it did in Dkron."""
    file = tmp_path / "jobs.json"
    job = {"name": "old", "schedule": "@every 1m", "executor": "shell", "executor_config": {"command": "a; b"}}
    file.write_text(json.dumps([job | {"success_count": 3, "next": "2026-01-01T00:00:00Z", "tags": None}]))
    assert "1 created" in cli("import", "dkron", str(file)).stdout
    stored = json.loads(cli("show", "old", "--json").stdout)
    assert (stored["shell"], stored["disabled"]) == (False, True)
    assert "no jobs" in cli("import", "dkron", str(file)).stdout
    cli("rm", "old")


def test_the_prune_option_of_apply_keeps_and_lists_jobs_that_were_created_in_other_ways(
    cli: Cli, tmp_path: Path
) -> None:
    """Two jobs are not in the applied file: one was created by `add`, and one by an import. `apply --prune` says that
    it keeps both."""
    file = tmp_path / "all.yaml"
    # The job that was applied with another `--source` is not mentioned.
    for name, source in (("p-imported", "dkron"), ("p-other", "other")):
        file.write_text(f"name: {name}\nschedule: '@daily'\ncommand: {name}\n")
        cli("apply", str(file), "--source", source)
    for name in ("p-added", "p-stays"):
        cli("add", name, "@manually", "--all", "--", "true")
    file.write_text(cli("export", "p-stays").stdout)
    warnings = cli("apply", str(file), "--prune", "--dry-run", "--source", "exported").stderr
    quiet = cli("apply", str(file), "--dry-run").stderr
    cli("rm", "p-added", "p-stays", "p-imported", "p-other")
    kept = warnings.partition("apply does not own them: ")[2].partition(". ")[0].split(", ")
    assert ([name for name in kept if name.startswith("p-")], "keeps" in quiet) == (["p-added", "p-imported"], False)


def test_the_import_of_a_piped_crontab_asks_no_question(cli):
    args, crontab = ("import", "crontab", "-", "--tz", "UTC"), "@daily piped-task\n"
    refused = cli(*args, typed=crontab, code=130).stderr
    assert ("[Y/n]" in refused, "confirm the plan with --yes" in refused) == (False, True)
    assert data(cli("ls", "piped-task", "--json")) == []
    assert "--take-over with the crontab's file" in cli(*args, "--yes", typed=crontab).stderr
    (job,) = data(cli("ls", "piped-task", "--json"))
    cli("rm", job["name"])
