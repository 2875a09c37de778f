"""Manual runs on agents that the user chose by name, tested through a whole agent."""

from __future__ import annotations

import pytest

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import is_named_run, manual_run_id
from meshcron.errors import Conflict, InvalidRequest
from meshcron.formats.messages import Admit
from tests.unit.core.lab import Lab
from tests.unit.core.samples import profile


@pytest.fixture
def lab() -> Lab:
    """A leading agent with a job that does not match its tags and has one retry."""
    lab = Lab().start()
    lab.put(schedule="@manually", tags={"role": "db"}, retries=1, retry_delay_us=SECOND_US)
    return lab


def test_the_id_of_a_manual_run_shows_whether_the_user_named_its_agents() -> None:
    assert is_named_run(manual_run_id(7, 12, named=True))
    assert not any(
        is_named_run(run_id) for run_id in (manual_run_id(7, 12, named=False), "7-0-12", "7-cfe-n12", "7-b1-2")
    )


def test_a_manual_run_on_a_named_agent_ignores_the_tags_of_the_job(lab: Lab) -> None:
    """A user starts a job on a named agent that lacks the job's tags. The run and its retry both start there."""
    lab.run(on=("one", "one"))
    lab.end_all(code=1)
    # The choice of agent survives a restart of the leader.
    lab.crash()
    lab.advance(5)
    assert [(each.agent, each.attempt, each.status) for each in lab.executions()] == [
        ("one", 1, "failed"),
        ("one", 2, "running"),
    ]
    lab.run()
    # A run that names no agent still needs matching tags.
    assert lab.executions()[-1].reason == "no agent matches its tags"


def test_a_queued_manual_run_starts_on_the_agent_that_the_user_named(lab: Lab) -> None:
    """A user starts a job twice on a named agent that lacks the job's tags. The second run is queued, and starts when
    the first has ended."""
    lab.put(schedule="@manually", tags={"role": "db"}, concurrency="queue")
    lab.run(on=("one",))
    waiting = lab.run(on=("one",))
    lab.end_all()
    lab.advance(0.2)
    assert (lab.executions()[-1].run_id, lab.executions()[-1].status) == (waiting, "running")


def test_a_run_on_an_unknown_or_offline_agent_is_refused(lab: Lab) -> None:
    """Nothing starts, not even on the other named agents. The error for an unknown name suggests the existing ones."""
    unknown = lab.ask(commands.RunJob("job", on=("one", "nobody")))
    assert isinstance(unknown, InvalidRequest)
    assert "nobody" in unknown.why
    assert "one" in unknown.hint
    lab.hear(Admit(profile("another", "b" * 32)))
    lab.advance(30)
    down = lab.ask(commands.RunJob("job", on=("one", "another")))
    assert isinstance(down, Conflict)
    assert "'another' is offline" in down.why
    assert not lab.launches
