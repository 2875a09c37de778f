"""The warning about a start deadline that is too short for a machine that is sometimes offline."""

from __future__ import annotations

import re
import shlex

import pytest

from tests.unit.cli.conftest import make_job, make_member


@pytest.fixture(autouse=True)
def home(agent, now_us):
    sleeps = {"meshcron.sometimes_offline": "true"}
    agent.mesh["ledger"] = "embedded"
    agent.members = [
        make_member("server", facts={"meshcron.host": "server"}, Tags={"disk": "big"}),
        make_member("laptop", facts={"meshcron.host": "laptop"} | sleeps),
        make_member("nas", facts={"meshcron.host": "nas"} | sleeps, Tags={"disk": "big"}, Status=4),
    ]


def test_a_daily_job_on_a_laptop(cli):
    """What a user of anacron types. The suggested command ends the warning."""
    added = cli("add", "tidy", "@daily", "--agent", "laptop", "--", "true")
    assert added.stderr.splitlines()[-1] == (
        'warning: "tidy" depends on laptop, which is sometimes offline. A run that cannot start within 1h '
        "(the default start deadline) is skipped. Try: meshcron set tidy --start-deadline 24h"
    )
    assert cli("set", "tidy", "--start-deadline", "24h").stderr == ""


@pytest.mark.parametrize(
    ("options", "deadline"),
    [
        ("@weekly --agent laptop", "168h"),
        ("'0 2 * * MON-FRI' --tz Europe/Berlin --agent laptop", "24h"),
        ("'@every 6h' --agent laptop", "6h"),
        ("'0 0 29 2 *' --agent laptop", "8784h"),
        ("@daily --agent server --needs nas", "24h"),
        ("@hourly --agent laptop", ""),
        ("'*/5 9-17 * * *' --agent laptop", ""),
        ("@manually --agent laptop", ""),
        ("@daily --agent server", ""),
        ("@daily --tag disk=big:1", ""),
        ("@daily --agent nas --wake", ""),
        ("@daily --agent laptop --catch-up skip", ""),
        ("@daily --agent laptop --start-deadline 30m", ""),
    ],
)
def test_which_jobs_get_the_warning(cli, options, deadline):
    added = cli("add", "tidy", *shlex.split(options), "--", "true")
    assert (added.exit_code, added.stderr.partition("--start-deadline ")[2].strip()) == (0, deadline)


def test_a_laptop_that_is_the_whole_cluster(cli, agent):
    """The job needs no tag to depend on it."""
    agent.members = agent.members[1:2]
    assert "--start-deadline 24h" in cli("add", "tidy", "@daily", "--", "true").stderr


def test_one_warning_proposes_the_deadline_and_overdue_after(cli, agent):
    agent.mesh["protocol"] = 6
    added = cli("add", "tidy", "@daily", "--on", "laptop", "--", "true")
    assert added.stderr.splitlines()[1:] == [
        (
            'warning: "tidy" depends on laptop, which is sometimes offline. A run that cannot start within 1h (the '
            "default start deadline) is skipped, and reported as missed. Try: meshcron set tidy --start-deadline 24h "
            "--overdue-after 7d (to be notified only after 7 days without a success)"
        )
    ]
    assert cli("set", "tidy", "--start-deadline", "24h").stderr == ""


@pytest.mark.parametrize(
    ("options", "days"),
    [
        ("@hourly --on laptop", ["7"]),
        ("@daily --on laptop --start-deadline 24h", ["7"]),
        ("@daily --all", ["7"]),
        ("@daily --on server --needs nas", ["7"]),
        ("@weekly --on laptop", ["14"]),
        ("'0 2 1-10 * *' --on laptop", ["44"]),
        ("@weekly --on laptop --weeks 2 --starts-at 2030-01-01", ["28"]),
        ("@yearly --on laptop", []),
        ("@daily --on nas --wake", []),
        ("@daily --on server", []),
        ("@daily --tag disk=big:1", []),
        ("@manually --on laptop", []),
    ],
)
def test_which_jobs_get_the_proposal_of_overdue_after(cli, agent, options, days):
    agent.mesh["protocol"] = 6
    added = cli("add", "tidy", *shlex.split(options), "--", "true")
    assert (added.exit_code, re.findall(r"--overdue-after (\d+)d", added.stderr)) == (0, days)


@pytest.mark.parametrize("value", ["72h0m0s", "never"])
def test_a_job_with_overdue_after_gets_no_proposal(cli, agent, value):
    agent.mesh["protocol"], agent.jobs["tidy"] = 6, make_job("tidy", overdue_after=value)
    assert cli("set", "tidy", "--on", "laptop").stderr == ""
