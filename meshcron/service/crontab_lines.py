"""The mark by which an imported job remembers its crontab line, however the job changes."""

from __future__ import annotations

import hashlib
import json
from typing import NamedTuple

from meshcron.domain.model import HOST_TAG, Job

CRONTAB = "crontab"
"""The source label of imported jobs."""

DIGEST_CHARS = 12


class LineMark(NamedTuple):
    """Identifies a line by the job that it became. Jobs and job files store this, so its digests must never change."""

    line: str
    """The digest of the schedule, command, input and user."""
    variables: str
    """The digest of the variables."""
    machine: str

    @classmethod
    def of(cls, job: Job) -> LineMark:
        """The mark of the line that becomes exactly this job."""
        line = _digest([job.schedule, job.command, job.payload, job.run_as_user])
        return cls(line, _digest(job.env or {}), (job.tags or {}).get(HOST_TAG, ""))

    @classmethod
    def parse(cls, text: str) -> LineMark:
        """Undo `str`. Any other text gives a mark that matches no line."""
        digests, _, machine = text.partition("@")
        line, _, variables = digests.partition(".")
        return cls(line, variables, machine)

    def __str__(self) -> str:
        return f"{self.line}.{self.variables}@{self.machine}"


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:DIGEST_CHARS]
