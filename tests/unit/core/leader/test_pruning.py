"""Commands that somebody ran by hand leave the history after a time; seen from outside the whole agent."""

from __future__ import annotations

import pytest

from meshcron.core.leader import pruning
from meshcron.domain import commands
from meshcron.domain.constants import MINUTE_US
from meshcron.domain.model import History
from tests.unit.core.lab import Lab


@pytest.fixture
def lab() -> Lab:
    """A leading agent on which three commands were run; the second one still runs."""
    lab = Lab().start()
    for number in range(3):
        lab.put(f"exec-{number}", "@manually", listed=False, history=History(days=2))
        run_id = lab.run(f"exec-{number}")
        if number != 1:
            lab.end(next(one.id for one in lab.executions(f"exec-{number}") if one.run_id == run_id))
    return lab


def test_no_list_has_them(lab: Lab) -> None:
    """They are found by name, also after a restart."""
    lab.put("job")
    lab.crash()
    assert list(lab.agent.state.uids) == ["job"]
    assert lab.view("exec-0").job.listed is False


def test_too_many_commands(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    """The oldest go with their records. One that runs stays."""
    monkeypatch.setattr(pruning, "COMMANDS_KEPT", 3)
    lab.put("exec-3", "@manually", listed=False)
    assert list(lab.agent.state.unlisted) == ["exec-1", "exec-2", "exec-3"]
    lab.put("exec-4", "@manually", listed=False)
    assert list(lab.agent.state.unlisted) == ["exec-1", "exec-3", "exec-4"]


def test_old_commands(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    """They go after the days of their history; a job that is listed stays. Here a day has a minute."""
    monkeypatch.setattr(pruning, "DAY_US", MINUTE_US)
    monkeypatch.setattr(pruning, "PRUNE_EVERY_US", MINUTE_US)
    lab.put("job", "@manually")
    lab.advance(200)
    assert list(lab.agent.state.unlisted) == ["exec-1"]
    assert list(lab.agent.state.uids) == ["job"]
    assert isinstance(lab.ask(commands.DeleteJob("exec-1")), commands.JobResponse)
