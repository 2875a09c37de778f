"""The start deadline that `add` and `set` choose for a job of a machine that is sometimes offline."""

from __future__ import annotations

import shlex

import pytest

from meshcron.cli.jobs.jobs import LEFT
from meshcron.domain.notices import SOMETIMES_OFFLINE
from tests.unit.cli.conftest import make_job, make_member

SLEEPS = {"meshcron.os": "linux", SOMETIMES_OFFLINE: "true"}


@pytest.fixture
def sent_deadline(cli, agent):
    """Runs a command line, and returns the deadline in its request. The machine `one` is a server."""
    agent.members[0]["facts"] |= {"meshcron.host": "one"}
    agent.members[0]["Tags"] |= {"os": "debian"}
    agent.members += [
        make_member("desktop", Tags={"room": "lab", "os": "debian"}, facts=SLEEPS | {"meshcron.host": "desktop"}),
        make_member("gone", Tags={"room": "lab"}, Status=LEFT),
    ]

    def run(line):
        result = cli(*shlex.split(line), env={"TZ": "UTC"})
        assert result.exit_code == 0, result.stderr
        [body] = [request.body for request in agent.requests if request.method in {"POST", "PATCH"}]
        deadline = body.get("start_deadline")
        assert (f"starts up to {deadline} late" in result.stdout) == bool(deadline and "--start-deadline" not in line)
        return deadline

    return run


@pytest.mark.parametrize(
    ("args", "deadline"),
    [
        ("@daily --on desktop", "24h"),
        ("@Weekly --tag room=lab", "168h"),
        ("@monthly --tag room=lab --one", "744h"),
        ("@yearly --on desktop --standalone", "8784h"),
        ("'CRON_TZ=Asia/Tokyo @daily' --on desktop", "24h"),
        ("@daily --on desktop --start-deadline 1h", "1h"),
        ("'0 18 * * *' --on desktop", None),
        ("@midnight --on desktop", None),
        ("@daily --on desktop --reboots", None),
        ("@daily --on desktop --catch-up skip", None),
        ("@daily --on one --needs desktop", None),
        ("@daily --all", "24h"),
        ("@daily --tag os=debian", "24h"),
        ("@daily --tag os=debian:2", "24h"),
        ("@daily --tag os=debian --one", None),
        ("@daily --parent first --on-parent", None),
        ("@daily --on one", None),
        ("'0 18 * * *' --all", None),
        ("@daily --on unknown", None),
    ],
)
def test_add_sends_the_period_only_if_a_run_needs_a_machine_that_is_sometimes_offline(sent_deadline, args, deadline):
    assert sent_deadline(f"add a {args} -- true") == deadline


@pytest.mark.parametrize(
    ("machine", "stored", "options", "deadline"),
    [
        ("desktop", "24h0m0s", "--schedule '0 18 * * *'", "1h"),
        ("desktop", "24h0m0s", "--schedule @weekly", "168h"),
        ("desktop", "24h0m0s", "--on one", "1h"),
        ("desktop", "24h0m0s", "--reboots", "1h"),
        ("desktop", "24h0m0s", "--schedule '0 18 * * *' --start-deadline 24h", "24h"),
        ("desktop", "24h0m0s", "--tag room=lab", None),
        ("desktop", "24h0m0s", "--all", None),
        ("desktop", "12h0m0s", "--schedule @weekly", None),
        ("desktop", "1h0m0s", "--schedule @weekly", None),
        ("one", "24h0m0s", "--schedule '0 18 * * *'", None),
    ],
)
def test_set_changes_only_a_deadline_that_add_would_choose(sent_deadline, agent, machine, stored, options, deadline):
    agent.jobs["a"] = make_job("a", schedule="@daily", tags={"meshcron.host": machine}, start_deadline=stored)
    assert sent_deadline(f"set a {options}") == deadline
