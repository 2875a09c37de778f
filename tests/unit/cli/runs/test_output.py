"""`output --on` selects one machine of a run."""

from __future__ import annotations

import pytest

from meshcron.domain.reasons import WAITING_FOR_LOCK
from tests.unit.cli.conftest import make_execution, make_job


@pytest.fixture(autouse=True)
def two_runs(agent):
    """The newer run has left out the machine `three`."""
    agent.jobs["a"] = make_job("a")
    for run, machine in [(2, "one"), (2, "two"), (1, "one"), (1, "two"), (1, "three")]:
        ident = f"180000000{run}000000000-{machine}"
        agent.executions.append(make_execution("a", ident, run_id=f"7-m{run}", node_name=machine))
        agent.outputs[ident] = f"{run} on {machine}".encode()


@pytest.mark.parametrize(("asked", "expected"), [("a", "2 on two"), ("7-m1", "1 on one")])
def test_the_hint_leads_to_another_machine_of_the_same_run(cli, asked, expected):
    hint = cli("output", asked).stderr.partition("Try: meshcron ")[2]
    result = cli(*hint.split())
    assert (result.stdout, result.stderr) == (expected, "")


def test_a_note_says_that_the_output_is_from_an_earlier_run(cli):
    result = cli("output", "a", "--on", "three")
    assert result.stdout == "1 on three"
    assert "The last run has no output on three" in result.stderr


@pytest.mark.parametrize(
    ("line", "code", "error"),
    [
        ("a --on tow", 3, 'no output on "tow". Its machines: one, three, two'),
        ("7-m2 --on three", 3, 'no output on "three". Its machines: one, two'),
        ("a 1800000002000000000-one --on two", 2, "leave out --on or the ID"),
    ],
)
def test_the_output_of_another_machine_is_never_printed(cli, line, code, error):
    result = cli("output", *line.split())
    assert (result.exit_code, result.stdout) == (code, "")
    assert error in result.stderr


def test_a_waiting_run_is_followed_only_on_that_machine(cli, agent):
    agent.executions[1].update(status="waiting", reason=WAITING_FOR_LOCK)
    agent.on_look = lambda _: agent.executions[1].update(status="success", reason="")
    assert cli("output", "a", "-f", "--on", "two").stdout == "2 on two"


@pytest.mark.parametrize(("trigger", "expected"), [("manual", "3 on one"), ("schedule", "2 on one")])
def test_follow_waits_for_a_requested_run_but_not_for_the_next_scheduled_one(cli, agent, trigger, expected):
    ident = "1800000003000000000-one"
    armed = make_execution("a", ident, run_id="7-m3", node_name="one", status="armed", trigger=trigger)
    agent.executions.insert(0, armed)
    agent.outputs[ident] = b"3 on one"
    agent.on_look = lambda _: armed.update(status="success")
    assert cli("output", "a", "-f", "--on", "one").stdout == expected
