"""An agent that contains errors as the daemon does, and the functions into which tests inject them."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.domain.commands import PutJob
from meshcron.domain.notices import SUSPENDED
from tests.faults.injection import MARKED
from tests.unit.core.disk import second
from tests.unit.core.lab import Lab
from tests.unit.core.samples import receiver

SCHEDULE = "core/due_ticks.py:DueTicks.schedule_of"
WAITING = "core/leader/waiting/obstacles.py:Obstacles.review"
OVERDUE = "core/leader/scheduling/overdue.py:OverdueWatch._earliest"
DISPATCH = "core/runner/specs.py:spec_of"
"""Functions in the decision about a tick, about a waiting run and about an overdue job, and outside any decision."""

EVERY_10_S = "*/10 * * * * *"
NEVER = "@manually"

ALERT = ("missed", MARKED, SUSPENDED)
RECOVERY = ("recovery", MARKED, "success")


def started() -> Lab:
    """An agent at second 2 that contains errors, and has a receiver."""
    lab = Lab()
    lab.contains_errors = True
    lab.start().advance(2)
    receiver(lab)
    return lab


def run_until(lab: Lab, end_second: int) -> None:
    """Let every process succeed within a second."""
    while lab.now().wall_us < second(end_second):
        lab.advance(1)
        lab.end_all()


def edit(lab: Lab, **fields) -> None:
    response = lab.ask(PutJob(replace(lab.view(MARKED).job, **fields)))
    assert not isinstance(response, Exception), response


def suspension(lab: Lab):
    found = lab.agent.state.health.suspensions.get(lab.view(MARKED).uid)
    return found and (found.kind, found.machine, found.cause)


def notices(lab: Lab) -> list[tuple[str, str, str]]:
    return [(notice.event, notice.job, notice.status) for _, message in lab.notified for notice in message.notices]
