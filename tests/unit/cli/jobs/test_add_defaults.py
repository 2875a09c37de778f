"""The time zone and the machines that `add` gives a job, and how it reads the job's first and last day."""

from __future__ import annotations

import shlex

import pytest

from meshcron.cli.jobs.jobs import LEFT
from tests.unit.cli.conftest import make_job, make_member

BERLIN = {"TZ": "Europe/Berlin"}


@pytest.fixture
def saved(cli, agent):
    """Runs a command line in Berlin, and returns the job that it has saved."""

    def run(line, **env):
        result = cli(*shlex.split(line), env=BERLIN | env)
        assert result.exit_code == 0, result.stderr
        return agent.jobs["a"]

    return run


@pytest.mark.parametrize(
    ("line", "env", "zone"),
    [
        ("add a '0 3 * * *' true", {}, "Europe/Berlin"),
        ("add a '@every 1h' true", {}, "Europe/Berlin"),  # for a schedule that is set later
        ("add a '0 3 * * *' true", {"TZ": ":/usr/share/zoneinfo/Asia/Tokyo"}, "Asia/Tokyo"),
        ("add a '0 3 * * *' true", {"TZ": "Etc/UTC"}, ""),
        ("add a '0 3 * * *' true", {"MESHCRON_JOB_TIMEZONE": "UTC"}, "UTC"),
        ("add a '0 3 * * *' --utc true", {}, ""),
    ],
)
def test_a_new_job_gets_the_time_zone_of_the_machine(saved, line, env, zone):
    assert saved(line, **env)["timezone"] == zone


@pytest.mark.parametrize("here", ["CET-1"], indirect=True)
@pytest.mark.parametrize(
    ("args", "is_refused"),
    [("@daily", True), ("'@at tomorrow'", True), ("@hourly --expires-at 2030-01-31", True), ("'@every 1h'", False)],
)
def test_a_local_zone_without_a_name_is_refused_if_the_job_needs_it(cli, agent, here, args, is_refused):
    """TZ may hold a rule instead of a name, which other agents could not look up."""
    result = cli("add", "a", *shlex.split(args), "--", "true", env={"TZ": here})
    assert (result.exit_code, list(agent.jobs)) == ((2, []) if is_refused else (0, ["a"]))
    assert ("Try: --tz Europe/Berlin" in result.stderr) is is_refused


@pytest.mark.parametrize(
    ("stored", "options", "zone"),
    [
        ({}, "", ""),
        ({"timezone": "Asia/Tokyo"}, "", "Asia/Tokyo"),
        ({"schedule": "CRON_TZ=Asia/Tokyo @daily"}, "", "Asia/Tokyo"),
        ({"timezone": "Asia/Tokyo"}, "--tz local", "Europe/Berlin"),
    ],
)
def test_a_replaced_job_keeps_its_time_zone(saved, agent, stored, options, zone):
    agent.jobs["a"] = make_job("a", **stored)
    assert saved(f"add a '0 3 * * *' --replace {options} -- true")["timezone"] == zone


@pytest.mark.parametrize("args", ["@daily true", "@daily --replace true", "@daily --http http://a.test"])
def test_a_job_stays_on_the_only_machine(saved, agent, args):
    agent.members.append(make_member("gone", Status=LEFT))
    assert saved(f"add a {args}")["tags"] == {"meshcron.host": "one"}


@pytest.mark.parametrize(
    ("options", "tags"),
    [
        ("--all", {}),
        ("--one", {"meshcron.os": "linux:1"}),
        ("--all --tag role=web", {"role": "web"}),
        ("--all --on two", {"meshcron.host": "two"}),
    ],
)
def test_a_job_can_leave_its_first_machine_later(saved, agent, options, tags):
    saved("add a @daily true")
    agent.members.append(make_member("two"))
    assert saved(f"set a {options}")["tags"] == tags


@pytest.mark.parametrize(
    ("args", "options"),
    [
        ("@daily", "--on NAME, --tag KEY=VALUE, --one or --all"),
        ("@daily --replace", "--on NAME, --tag KEY=VALUE, --one or --all"),
        ("@daily --standalone", "--on NAME, --tag KEY=VALUE or --all"),
        ("--parent dump", "--on NAME, --tag KEY=VALUE, --one, --on-parent or --all"),
    ],
)
def test_a_script_must_choose_among_several_machines(cli, agent, args, options):
    agent.members.append(make_member("two"))
    result = cli("add", "a", *args.split(), "--", "true")
    assert (result.exit_code, agent.jobs) == (2, {})
    cause = "the cluster has 2 machines (one, two), so the job must say where it runs"
    assert result.stderr == f"meshcron: {cause}. Try: {options}\n"


@pytest.mark.parametrize(
    ("stored", "args", "tags", "on_parent"),
    [
        ({}, "@daily", {}, None),
        ({"tags": {"role": "db:1"}}, "@daily", {"role": "db:1"}, None),
        ({"tags": {"role": "db:1"}}, "@daily --all", {}, None),
        ({"tags": {"role": "db:1"}}, "@daily --on two", {"meshcron.host": "two"}, None),
        ({"parent_jobs": ["dump"], "on_parent": True}, "--parent dump", {}, True),
    ],
)
def test_a_replaced_job_keeps_its_machines(saved, agent, stored, args, tags, on_parent):
    agent.members.append(make_member("two"))
    agent.jobs["a"] = make_job("a", **stored)
    job = saved(f"add a {args} --replace -- true")
    assert (job["tags"], job.get("on_parent")) == (tags, on_parent)


def test_a_replaced_child_that_loses_its_parent_does_not_spread_to_all_machines(cli, agent):
    agent.members.append(make_member("two"))
    agent.jobs["a"] = make_job("a", parent_jobs=["dump"], on_parent=True)
    assert "must say where it runs" in cli("add", "a", "@daily", "--replace", "--", "true").stderr


@pytest.mark.usefixtures("now_us")  # a Friday, 2027-01-15 03:00 in New York
@pytest.mark.parametrize(
    ("option", "typed", "meant"),
    [
        ("starts", "2027-02-01", "2027-02-01T05:00:00Z"),
        ("expires", "2027-02-03", "2027-02-04T04:59:59Z"),
        ("expires", "2027-03-14", "2027-03-15T03:59:59Z"),  # a day of 23 hours
        ("expires", "'2027-02-03 00:00'", "2027-02-03T05:00:00Z"),
        ("expires", "2027-02-03T00:00+01:00", "2027-02-02T23:00:00Z"),
        ("starts", "tomorrow", "2027-01-16T05:00:00Z"),
        ("expires", "today", "2027-01-16T04:59:59Z"),
        ("expires", "'monday 20:00'", "2027-01-19T01:00:00Z"),
        ("expires", "2h", "2027-01-15T10:00:00Z"),
        ("expires", "9999-12-31", "9999-12-31T23:59:59Z"),
    ],
)
@pytest.mark.parametrize(
    "line", ["add a @daily --tz America/New_York true", "add a 'TZ=America/New_York @daily' --replace true", "set a"]
)
def test_the_first_and_last_day_are_in_the_zone_of_the_job(saved, agent, line, option, typed, meant):
    if line.startswith("set"):
        agent.jobs["a"] = make_job("a", timezone="America/New_York")
    assert saved(f"{line} --{option}-at {typed}")[f"{option}_at"] == meant
