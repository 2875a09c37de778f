"""Marks that meshcron itself keeps in the metadata of a job: agents of every version store and pass on metadata.

Answers do not show them there, and whoever edits a job does not see them.
"""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.model import Job

SEEN = "meshcron.seen"
"""What somebody said of the last failure (seen.py)."""

SOURCE = "meshcron.source"
"""Which source of files made the job (job_sets.py)."""

MARKS = frozenset({SEEN, SOURCE})
"""All of them."""


def own_metadata(job: Job) -> dict[str, str]:
    """The metadata that people gave the job."""
    return {key: value for key, value in (job.metadata or {}).items() if key not in MARKS}


def keep_marks(job: Job, stored: Job | None) -> Job:
    """A new definition of a job with the marks of the stored one."""
    kept = {key: value for key, value in ((stored and stored.metadata) or {}).items() if key in MARKS}
    return replace(job, metadata=(own_metadata(job) | kept) or None)


def source_of(job: Job) -> str:
    """The source of files that made the job, "" = none."""
    return (job.metadata or {}).get(SOURCE, "")


def with_source(job: Job, source: str) -> Job:
    """The job with the mark of its source."""
    return replace(job, metadata=(job.metadata or {}) | {SOURCE: source})
