"""Finds when the machine or the leader was absent that a missed run needed.

No record has the beginning and the end of an outage. The successful runs before and after it are its bounds, so these
widen as the history is pruned.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Execution, Job, Status
from meshcron.domain.reasons import Reason, reason_of
from meshcron.pacing import paced
from meshcron.service.cluster_views import FAILED
from meshcron.service.service import Service

MACHINES_MAX = 3
"""How many machines of one run are explained."""

READ_MAX = 10
"""How many executions one query reads."""

STEPS_MAX = 25
"""Halving a year this often leaves a second."""

OFFLINE = frozenset({Reason.AGENT_DOWN, Reason.AGENT_DOWN_SUPERSEDED})
UNSCHEDULED = frozenset({Reason.MISSED, Reason.MISSED_SUPERSEDED})


class Absence(NamedTuple):
    """What is known about an outage. A time is 0 if it is unknown."""

    machine: str
    """Empty if no leader scheduled the run."""
    since_us: int = 0
    """The last heartbeat of a machine that is still offline. The other times are then 0."""
    after_us: int = 0
    """The outage began after this time."""
    back_us: int = 0
    """It had ended by this time."""
    started_us: int = 0
    """When the agent of the machine, or of the leader, started, if that is between the run and `back_us`."""


async def absences(service: Service, job: Job, reason: str, machines: Sequence[str], due_us: int) -> list[Absence]:
    """The outages behind a run that was skipped on `machines` with this stored reason. Empty for other reasons."""
    if job.standalone:  # it needs no leader, and runs while its machine is offline
        return []
    if reason_of(reason) in UNSCHEDULED:
        return [await _absence(service, "", due_us, due_us)]
    if reason_of(reason) not in OFFLINE:
        return []
    last_us = due_us + (job.start_deadline_us if job.has_conditions else 0)  # it may have gone while the run waited
    return [await _absence(service, machine, due_us, last_us) for machine in machines[:MACHINES_MAX]]


async def _absence(service: Service, machine: str, due_us: int, last_us: int) -> Absence:
    """The outage that included a moment from `due_us` to `last_us`."""
    now_us, members = service.cluster.cluster_wall_us(), service.cluster.member_views()
    member = next((member for member in members if (member.name == machine if machine else member.leader)), None)
    is_offline = member is not None and member.status == FAILED
    if member and is_offline and member.silent_us and now_us - member.silent_us <= last_us:
        return Absence(machine, since_us=now_us - member.silent_us)
    earlier = [execution.started_wall_us for execution in _ordered_runs(service, machine, 0, due_us)]
    caught_up = [at_us for at_us in earlier if at_us > last_us]
    later = await _first_starts(service, machine, last_us, now_us)
    back_us = min([*caught_up, *later], default=0)
    started_us = now_us - member.uptime_us(now_us) if member and not is_offline else 0
    return Absence(
        machine,
        after_us=max((at_us for at_us in earlier if at_us < due_us), default=0),
        back_us=back_us,
        started_us=started_us if last_us < started_us < (back_us or now_us) else 0,
    )


async def _first_starts(service: Service, machine: str, low_us: int, high_us: int) -> list[int]:
    """The starts of the first runs between two times. The history is sorted newest first, so this bisects it."""
    starts, until_us = list[int](), high_us
    async for _ in paced(range(STEPS_MAX)):
        found = _ordered_runs(service, machine, low_us + 1, until_us)
        starts += [execution.started_wall_us for execution in found]
        if found:
            high_us = min(execution.scheduled_wall_us for execution in found)
        else:
            low_us = until_us
        if high_us - low_us <= SECOND_US:
            break
        until_us = (low_us + high_us) // 2
    return starts


def _ordered_runs(service: Service, machine: str, since_us: int, until_us: int) -> list[Execution]:
    """The latest successes in a period that a leader has ordered: each proves a leader, and a machine that heard it."""
    filters: dict[str, object] = {"status": Status.SUCCESS, "since_wall_us": since_us, "until_wall_us": until_us}
    found = service.history(filters=filters | ({"agent": machine} if machine else {}), limit=READ_MAX)
    jobs = (
        service.catalog.definition(execution.uid, execution.revision) or _current(service, execution.uid)
        for execution in found
    )
    return [
        execution
        for execution, job in zip(found, jobs, strict=True)
        if execution.started_wall_us and job and not job.standalone
    ]


def _current(service: Service, uid: int) -> Job | None:
    attrs = service.catalog.named(service.job_name(uid))
    return attrs.job if attrs else None
