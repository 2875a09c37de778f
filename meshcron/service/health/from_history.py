"""Derives the health of a job from its counters and its history, for a cluster that has no health records yet.

That is a cluster with agents of protocol 5 or older. After the upgrade, the leader commits these problems once.
"""

from __future__ import annotations

from functools import partial

from meshcron.domain.health import Health, Problem
from meshcron.domain.model import Status
from meshcron.domain.results import FAILURES
from meshcron.service.health.status import Statuses
from meshcron.service.last_run import LastRuns
from meshcron.service.service import Service
from meshcron.service.sources import JobAttributes
from meshcron.service.standalone import MachineNotes


def statuses_of(service: Service, last_runs: LastRuns, now_us: int) -> Statuses:
    """Finds the status of a cluster's jobs, whatever its protocol. The result serves one request."""
    from_history = partial(health_from_history, service, last_runs)
    members, notes = service.cluster.member_views(), MachineNotes(service).of
    return Statuses(service.catalog, members, now_us, notes, from_history, service.schedules.is_blacked_out)


def health_from_history(service: Service, last_runs: LastRuns, attrs: JobAttributes) -> Health:
    """The record of a job as a whole. It reads the disk only for a job that has ever failed or missed a run."""
    last = last_runs.of(attrs)
    problems: list[Problem] = []  # `list[Problem]()` takes ten times as long, and this runs for every job
    if last.status in FAILURES:
        problems += (_failure(service, attrs, last.status, machine) for machine in last.agents or ("",))
    if missed := last_runs.missed.of(attrs):
        problems += (
            Problem(
                kind="missed",
                status=Status.SKIPPED.value,
                run_id=missed.run_id,
                machine=machine,
                reason=missed.reason,
                due_wall_us=missed.due_us,
            )
            for machine in missed.agents or ("",)
        )
    result = attrs.last_status if attrs.last_status == "skipped" else last.status
    return Health(uid=attrs.uid, result=result, problems=tuple(problems))


def _failure(service: Service, attrs: JobAttributes, status: str, machine: str) -> Problem:
    """The newest failure of a job on a machine. If its record was pruned, only the counters describe it."""
    filters = {"uid": attrs.uid, "status": Status(status)} | ({"agent": machine} if machine else {})
    found = next(iter(service.history(filters=filters, limit=1)), None)
    return Problem(
        kind="failure",
        status=status,
        run_id=found.run_id if found else "",
        execution_id=found.id if found else "",
        machine=machine,
        reason=found.reason if found else "",
        due_wall_us=found.scheduled_wall_us if found else attrs.last_error_wall_us,
        ended_wall_us=(found and found.finished_wall_us) or attrs.last_error_wall_us,
    )
