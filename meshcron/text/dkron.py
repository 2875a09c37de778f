"""Converts a job as Dkron stores it into a job body with the same meaning. Used by restore and by `import dkron`."""

from __future__ import annotations

from typing import Any


def converted(job: dict[str, Any]) -> dict[str, Any]:
    """Return a Dkron job with Dkron's defaults made explicit. A job exported by meshcron is returned unchanged."""
    if job.get("parent_job") and "parent_jobs" not in job:
        job = as_child(job)
    config = job.get("executor_config")
    if job.get("command") or not isinstance(config, dict) or not config.get("command"):
        return job
    if job.get("shell") is None and config.get("shell") in (None, ""):
        return job | {"shell": False}
    return job


def as_child(job: dict[str, Any]) -> dict[str, Any]:
    """Clear the schedule of a job that has a parent. Dkron ignores that schedule, while meshcron would obey both."""
    return job | {"schedule": ""}
