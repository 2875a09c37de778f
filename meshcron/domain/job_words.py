"""Describes a job, as the API returns it, for both the command line and the API's short responses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from meshcron.domain.tag_words import machines_column


def what_it_runs(job: Mapping[str, Any]) -> str:
    """The command of a job, or the request of an HTTP job. A monitor has neither."""
    if job.get("executor") == "monitor":
        return "(monitor)"
    if job.get("executor") == "http":
        request = job["executor_config"]
        return f"{request.get('method') or 'GET'} {request['url']}" if request else "?"  # null after an internal error
    return str(job["command"])


def where_it_runs(job: Mapping[str, Any]) -> str:
    """The machines of a job, in the words of the web UI."""
    return machines_column(
        job["tags"] or {},
        is_monitor=job.get("executor") == "monitor",
        on_parent=job["parent_jobs"][0] if job.get("on_parent") else "",
        container=job.get("container", ""),
    )
