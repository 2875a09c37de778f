"""Reads and writes marks: meshcron's own entries in the metadata of a job.

Marks are metadata because agents of every version store and pass on metadata. Answers and edit forms hide them there.
"""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.domain.model import Job

SEEN = "meshcron.seen"
"""Who marked the last failure as seen (seen.py)."""

SOURCE = "meshcron.source"
"""Which source of files made the job (job_sets.py)."""

MARKS = frozenset({SEEN, SOURCE})
"""The keys of all marks."""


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
