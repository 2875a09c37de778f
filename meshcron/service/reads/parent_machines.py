"""Finds the machines for a manual run of a job that follows its parent's machines."""

from __future__ import annotations

from meshcron.domain.model import Execution, Job, Status, is_named_run, lowest_count
from meshcron.service.service import Service

ENDED = (Status.SUCCESS, Status.FAILED, Status.TIMEOUT, Status.KILLED, Status.LOST)

SEARCHED_MAX = 20
"""How many records of each status are searched for one whose command has started."""


def parent_machines(service: Service, job: Job) -> tuple[str, ...]:
    """The members on which the parent's newest run has ended. Empty if there is none, or the job's tags choose."""
    parent = service.find_job(job.parent_jobs[0]) if job.on_parent and job.parent_jobs and not job.tags else None
    if parent is None:
        return ()
    pages = (service.history(filters={"uid": parent.uid, "status": status}, limit=SEARCHED_MAX) for status in ENDED)
    newest = max((record for page in pages for record in page if _has_run(record)), key=_position, default=None)
    if newest is None:
        return ()
    members = {member.node_id: member.name for member in service.cluster.member_views()}
    if newest.is_local:  # each machine of a standalone job has a run of its own
        at_us = newest.scheduled_wall_us
        same_time = {"uid": parent.uid, "since_wall_us": at_us, "until_wall_us": at_us}
        records = service.history(filters=same_time, limit=len(members) * (parent.job.retries + 1))
    else:
        records = service.tables.run_executions(newest.run_id)
    node_ids = dict.fromkeys(record.node_id for record in sorted(filter(_has_run, records), key=_position)[::-1])
    count = 0 if is_named_run(newest.run_id) else lowest_count(parent.job.tags)
    last = list(node_ids)[: count or None]  # a retry may have left its first machine
    return tuple(sorted(members[node_id] for node_id in last if node_id in members))


def _has_run(record: Execution) -> bool:
    return record.status in ENDED and record.started_wall_us > 0


def _position(record: Execution) -> int:
    return record.index
