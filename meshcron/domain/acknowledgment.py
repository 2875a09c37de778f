"""The mark with which a user has acknowledged the problems of a job. It is stored in the job's metadata."""

from __future__ import annotations

import msgspec

from meshcron.domain.model import Job

SEEN = "meshcron.seen"
"""The key of the mark."""


class Acknowledgment(msgspec.Struct, frozen=True, omit_defaults=True):
    """Who acknowledged which failure and which missed run."""

    run_id: str
    by: str
    at_us: int
    failed_us: int
    """The time of the acknowledged failure. A different time means a new failure."""
    succeeded_us: int = 0
    """The job's last success at that time. It is after `failed_us` if the run failed on only some machines."""
    missed_us: int = 0
    """The scheduled time of the acknowledged missed run; 0 = none."""
    index: int = 0
    """The last log entry whose problems are acknowledged. The other fields cover those derived from history."""


def mark_of(job: Job) -> Acknowledgment | None:
    """The last acknowledgment of a job, whether or not it covers a current problem."""
    text = (job.metadata or {}).get(SEEN)
    try:
        return None if text is None else msgspec.json.decode(text, type=Acknowledgment)
    except msgspec.MsgspecError:  # a stored job may have a user's value under this key
        return None


def is_acknowledged(job: Job, index: int) -> bool:
    """Whether a user has acknowledged the problem that the log entry `index` has recorded."""
    found = mark_of(job)
    return found is not None and index <= found.index
