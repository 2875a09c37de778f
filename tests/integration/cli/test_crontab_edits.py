"""An imported job keeps its crontab's shell and remembers its line, however it is edited."""

from __future__ import annotations

import json
import shlex
import subprocess

import pytest

from meshcron.text.cron.crontab import TAKEN_OVER
from tests.integration.cli.real_api import api, cli, data  # noqa: F401
from tests.integration.cli.test_give_back import Machine

TEXT = "SHELL=/bin/bash\nDIR=/srv\n0 3 * * * tidy $DIR\n0 4 * * * report\n"


@pytest.fixture
def machine(cli, tmp_path):  # noqa: F811
    """A machine whose crontab was imported, but not taken over."""
    found = Machine(cli, tmp_path / "tab")
    found.file.write_text(TEXT)
    import_(found)
    yield found
    cli("rm", *jobs(found))


def import_(machine, *options):
    return machine.import_(str(machine.file), "--user", "root", "--dialect", "debian", *options)


def jobs(machine):
    return {job["name"]: job for job in data(machine.run("ls", "--json")) if job["name"] != "bench_job"}


def states(machine):
    return {name: "disabled" if job["disabled"] else "enabled" for name, job in jobs(machine).items()}


def assert_round_trip(machine, *names):
    """Exactly these jobs replace the lines of the crontab, and are given back."""
    text = machine.file.read_text()
    import_(machine, "--take-over")
    assert (states(machine), machine.file.read_text().count(TAKEN_OVER)) == (dict.fromkeys(names, "enabled"), 2)
    import_(machine, "--give-back")
    assert (states(machine), machine.file.read_text()) == (dict.fromkeys(names, "disabled"), text)


@pytest.mark.parametrize(
    ("typed", "remaining"),
    [
        (["rm -f $DIR/*.old"], ["c.new"]),
        (["cd $DIR && [[ -e c.new ]] && rm -- 'b b.old' {a.old,c.new} # it's bash"], []),
        (["cd $DIR\nrm a.old"], ["b b.old", "c.new"]),
        (["rm", "-f", "b b.old", "*.old"], ["a.old", "c.new"]),
        (["/bin/bash", "-c", "rm $DIR/c.*"], ["a.old", "b b.old"]),
        (["/bin/bash -c rm a.old"], ["b b.old", "c.new"]),
        (["/bin/bash -c 'rm $DIR/a.*' c.new"], ["b b.old"]),
        (["/bin/bash -c 'rm $1' rm c.new"], ["a.old", "b b.old"]),
        (['/bin/bash -c "rm a.old" && rm c.new'], ["b b.old"]),
    ],
)
def test_a_new_command_means_what_it_means_to_add_in_the_shell_of_the_crontab(machine, tmp_path, typed, remaining):
    (directory := tmp_path / "files").mkdir()
    for name in ("a.old", "b b.old", "c.new"):
        (directory / name).touch()
    machine.run("set", "tidy-agent1", "--", *typed)
    job = jobs(machine)["tidy-agent1"]
    arguments = shlex.split(job["command"])
    assert (job["shell"], arguments[:2], len(arguments)) == (False, ["/bin/bash", "-c"], 3)
    subprocess.run(arguments, env={"DIR": str(directory), "PATH": "/usr/bin:/bin"}, cwd=directory, check=True)
    assert sorted(file.name for file in directory.iterdir()) == remaining


@pytest.mark.parametrize(
    ("earlier", "stored_then", "stored_now"),
    [
        (["--", "a | b"], ("/bin/bash -c 'a | b'", False), ("/bin/bash -c 'ls *'", False)),
        (["--", "#!/bin/dash\ntrue"], ("#!/bin/dash\ntrue", True), ("/bin/bash -c 'ls *'", False)),
        (["--no-shell", "--", "rm *"], ("rm *", False), ("/bin/bash -c 'ls *'", False)),
        (["--shell", "--", "rm *"], ("rm *", True), ("ls *", True)),
    ],
    ids=["command", "script", "no shell", "sh"],
)
def test_the_shell_of_the_crontab_outlasts_an_edit_unless_that_chose_sh(machine, earlier, stored_then, stored_now):
    for arguments, stored in ((earlier, stored_then), (["--", "ls *"], stored_now)):
        machine.run("set", "tidy-agent1", *arguments)
        job = jobs(machine)["tidy-agent1"]
        assert (job["command"], job["shell"]) == stored


def test_a_job_that_was_added_without_a_shell_gets_none(machine):
    machine.run("add", "own", "@daily", "--all", "--no-shell", "--env", "SHELL=/bin/bash", "--", "true")
    machine.run("set", "own", "--", "ls *")
    assert jobs(machine)["own"]["command"] == "ls *"


@pytest.mark.parametrize(
    "edit",
    [
        "--schedule '30 2 * * *'",
        "-- 'rm -f $DIR/*.old'",
        "--env DIR=/data",
        "--clear env --clear meta",
        "--on agent2",
        "--schedule '0 4 * * *' -- report",
    ],
)
def test_the_corrected_job_is_taken_over_and_given_back(machine, edit):
    machine.run("set", "tidy-agent1", *shlex.split(edit))
    corrected = jobs(machine)["tidy-agent1"]
    assert_round_trip(machine, "report-agent1", "tidy-agent1")
    keys = ("schedule", "command", "env", "tags", "metadata")
    assert [jobs(machine)["tidy-agent1"][key] for key in keys] == [corrected[key] for key in keys]


def test_the_plan_shows_the_corrected_job_and_says_if_it_has_moved(machine):
    machine.run("set", "tidy-agent1", "--on", "agent2", "--", "better")
    plan = import_(machine, "--dry-run")
    assert ("/bin/bash -c better" in plan, "tidy-agent1 is no longer bound to agent1" in plan) == (True, True)


def test_a_job_remembers_a_line_that_got_the_same_correction(machine):
    machine.run("set", "tidy-agent1", "--schedule", "0 5 * * *")
    machine.file.write_text(TEXT.replace("0 3", "0 5"))
    import_(machine, "--take-over")
    machine.run("set", "tidy-agent1", "--schedule", "0 6 * * *")
    import_(machine, "--give-back")
    assert states(machine) == {"report-agent1": "disabled", "tidy-agent1": "disabled"}


def test_a_job_remembers_its_line_through_export_and_apply(machine):
    """The job is renamed and corrected in a file, which creates another job. The file is applied twice."""
    file = machine.file.with_name("jobs.yaml")
    file.write_text(machine.run("export").stdout.replace("tidy-agent1", "cleanup").replace("0 3 *", "0 5 *"))
    machine.run("rm", "tidy-agent1")
    for _ in range(2):
        machine.run("apply", "-f", str(file))
    assert "a job file defines cleanup" in import_(machine, "--dry-run")
    assert_round_trip(machine, "cleanup", "report-agent1")


def test_a_job_remembers_its_line_if_a_file_without_the_mark_replaces_it(machine):
    file = machine.file.with_name("jobs.json")
    file.write_text(json.dumps([{"name": "tidy-agent1", "schedule": "@hourly", "command": "x", "disabled": True}]))
    machine.run("apply", "-f", str(file))
    assert_round_trip(machine, "report-agent1", "tidy-agent1")


def test_take_over_leaves_an_ordinary_job_ordinary(machine):
    machine.run("set", "tidy-agent1", "--no-standalone")
    assert "meshcron set tidy-agent1 --standalone" in import_(machine, "--take-over")
    assert {name: job.get("standalone", False) for name, job in jobs(machine).items()} == {
        "report-agent1": True,
        "tidy-agent1": False,
    }


@pytest.mark.parametrize(
    ("options", "field"),
    [
        (("--lock", "disk", "--env", "A=b c", "--", "echo 'a b'"), "lock"),
        (("--parent", "report-agent1"), "parent_jobs"),
        (("--concurrency", "queue"), "concurrency"),
    ],
)
def test_the_refusal_of_an_option_that_needs_the_leader_has_a_command_that_works(machine, options, field):
    refused = machine.run("set", "tidy-agent1", *options, code=2)
    pasted = shlex.split(refused.stderr.partition("start the job: meshcron ")[2])
    assert [arg for arg in pasted if arg != "--no-standalone"] == ["set", "tidy-agent1", *options]
    before = jobs(machine)["tidy-agent1"].get(field)
    machine.run(*pasted)
    assert jobs(machine)["tidy-agent1"][field] != before


def test_a_refusal_does_not_print_a_command_that_it_would_change(machine):
    refused = machine.run("set", "tidy-agent1", "--lock", "disk", "--", "one\ntwo", code=2)
    assert refused.stderr.endswith("meshcron set tidy-agent1 --no-standalone, and repeat this command\n")


@pytest.mark.parametrize("edit", [("DIR=/srv", "DIR=/data"), ("0 3 *", "0 5 *")])
def test_a_line_that_was_edited_after_its_take_over_is_given_back_with_its_job(machine, edit):
    import_(machine, "--take-over")
    machine.file.write_text(machine.file.read_text().replace(*edit))
    import_(machine, "--give-back")
    assert [states(machine)[name] for name in ("report-agent1", "tidy-agent1")] == ["disabled", "disabled"]


def test_apply_refuses_an_export_that_undoes_a_take_over(machine, tmp_path):
    (file := tmp_path / "jobs.yaml").write_text(machine.run("export", *jobs(machine)).stdout)
    assert "from a crontab" not in machine.run("apply", str(file), "--dry-run").output
    import_(machine, "--take-over")
    assert "nothing runs the command" in machine.run("apply", str(file), code=2).output
    assert set(states(machine).values()) == {"enabled"}
    file.write_text(machine.run("export", *jobs(machine)).stdout)
    import_(machine, "--give-back")
    assert "the command runs twice" in machine.run("apply", str(file), code=2).output
    assert set(states(machine).values()) == {"disabled"}
    file.write_text(file.read_text().replace("meshcron.line", "note"))
    assert "the command runs twice" in machine.run("apply", str(file), code=2).output


@pytest.mark.parametrize(
    ("command", "warning"),
    [("/bin/bash -c report --full", "'report --full'"), ("report && tidy", "the command runs without a shell")],
)
def test_apply_warns_if_an_edit_of_an_export_leaves_the_shell(machine, tmp_path, command, warning):
    text = machine.run("export", "report-agent1").stdout
    (file := tmp_path / "jobs.yaml").write_text(text.replace("/bin/bash -c report", command))
    assert warning in machine.run("apply", str(file), "--dry-run").output
