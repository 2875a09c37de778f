"""The line of an export that says which jobs it had, so that `apply --prune` notices those that were removed from it.

It has checksums instead of names. They survive a search and replace, and do not match a job that was changed or added
after the export.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping

EXPORTED = "x-exported"
"""The key of that line. Its value is the checksums, separated by spaces."""

CHECKSUM_DIGITS = 10
"""Among 5,000 checksums, another job matches one with a chance of 1 in 200 million."""


def checksum(job: Mapping[str, object]) -> str:
    """Identifies a job as `GET /v1/export` returns it."""
    return hashlib.sha256(json.dumps(job, sort_keys=True).encode()).hexdigest()[:CHECKSUM_DIGITS]
