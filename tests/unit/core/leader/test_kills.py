"""Killing all runs of a job starts none of those that wait."""

from __future__ import annotations

from collections import Counter

import pytest

from meshcron.core.leader import dispatch, kills
from meshcron.domain.commands import StopJob, StopResponse
from meshcron.errors import UnknownExecution, UnknownJob
from meshcron.formats.messages import Stop
from tests.unit.core.lab import Lab


def busy_lab(runs: int, **fields: object) -> Lab:
    lab = Lab(slots=2).start()
    lab.put(schedule="@manually", **fields)
    for _ in range(runs):
        lab.run()
    lab.advance(1)
    return lab


def end_signalled(lab: Lab, seconds: int) -> None:
    """Each process exits as soon as it gets a signal."""
    for _ in range(100 * seconds):
        while lab.signals:
            lab.end(lab.signals.pop()[0], None, signal=15)
        lab.advance(0.01)


def outcomes(lab: Lab) -> Counter[tuple[str, str]]:
    return Counter((status, reason) for _, status, reason in lab.records())


@pytest.mark.parametrize(
    ("fields", "running"),
    [({}, 2), ({"lock": "db"}, 1), ({"retries": 1}, 2), ({"concurrency": "allow", "needs": ("one",)}, 2)],
)
@pytest.mark.parametrize("stops_max", [1000, 2])
def test_no_waiting_run_starts_when_a_job_is_killed(monkeypatch, fields, running, stops_max):
    monkeypatch.setattr(kills, "STOPS_MAX", stops_max)
    lab = busy_lab(7, **fields)
    assert isinstance(lab.ask(StopJob("job")), StopResponse)
    end_signalled(lab, 2)
    assert outcomes(lab) == {("killed", ""): running, ("skipped", "stopped"): 7 - running}
    assert isinstance(lab.ask(StopJob("job")), UnknownExecution)
    assert isinstance(lab.ask(StopJob("other")), UnknownJob)


@pytest.mark.parametrize("lost", [1, 2, 3])
def test_a_kill_does_not_overtake_a_lost_message_that_cancels_waiting_runs(monkeypatch, lost):
    monkeypatch.setattr(dispatch, "SLICE", 2)
    lab = busy_lab(8)
    lab.sent.clear()
    lab.loses = lambda message: isinstance(message, Stop) and sum(isinstance(sent, Stop) for sent in lab.sent) == lost
    lab.ask(StopJob("job"))
    end_signalled(lab, 2)
    assert outcomes(lab) == {("killed", ""): 2, ("skipped", "stopped"): 6}
