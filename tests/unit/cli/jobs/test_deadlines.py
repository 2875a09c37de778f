"""The warning about a start deadline that is too short for a machine that is sometimes offline."""

from __future__ import annotations

import shlex

import pytest

from tests.unit.cli.conftest import make_member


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
