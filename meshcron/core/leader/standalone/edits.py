"""Checks the edits of jobs that are standalone, or were."""

from __future__ import annotations

from collections.abc import Callable

from meshcron.core.catalog.secrets import sealed_for
from meshcron.core.catalog.standalone.holders import should_hold
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.chunks import json_bytes
from meshcron.core.leader.standalone.exchange import DEFINITION_BYTES_MAX
from meshcron.core.standalone.definitions import calendars_for
from meshcron.domain.model import Job
from meshcron.domain.standalone import JOBS_MAX, check_standalone
from meshcron.errors import Conflict, InvalidRequest


def check_edit(state: State, job: Job, old: JobState | None, is_online: Callable[[str], bool]) -> None:
    """Raise InvalidRequest or Conflict if `job` cannot be stored. `is_online` takes a node id."""
    holders = state.holders.of(old.uid) if old else []
    leaving = (holder for holder in holders if holder.stage == "active" and not should_hold(state, job, holder.member))
    if names := ", ".join(sorted(holder.name for holder in leaving if not is_online(holder.node_id))):
        why = f"{names} cannot be reached, and would keep running {job.name!r} by itself"
        gone = "if a machine is permanently gone: meshcron members rm NAME"
        raise Conflict("standalone", why, f"try again when it is back, or {gone}; nothing was changed")
    if not job.standalone:
        return
    check_standalone(job)
    known = state.holders.jobs | state.holders.by_job.keys()
    if len(known) >= JOBS_MAX and not (old and old.uid in known):
        raise Conflict("standalone", f"the cluster has {JOBS_MAX:,} standalone jobs", "turn it off for some of them")
    if json_bytes((job, sealed_for(job, state.resources), calendars_for(job, state))) > DEFINITION_BYTES_MAX * 0.9:
        why = "the job is too large to be stored on its machines, with its secrets and calendars"
        raise InvalidRequest("standalone", why, "use fewer of them, or turn standalone off")
