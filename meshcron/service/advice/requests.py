"""Advice on the request of an HTTP job."""

from __future__ import annotations

from collections.abc import Iterator

from meshcron.domain.model import Job
from meshcron.domain.request_variables import variables_of
from meshcron.service.advice.remedies import Advice

OF_THE_PROCESS = frozenset({"HOME", "LOGNAME", "PATH", "PWD", "SHELL", "USER"})

OF_THE_RUN = frozenset(
    f"MESHCRON_{name}"
    for name in (
        *("AGENT", "ATTEMPT", "EXECUTION", "JOB", "LOGICAL_DATE", "LOGICAL_TIME", "RUN", "SCHEDULED_AT", "WOKEN"),
        *("PARENT", "PARENT_EXIT_CODE", "PARENT_RUN", "PARENT_STATUS"),
    )
)
"""A test compares these with the manual."""


def unknown_variables(job: Job) -> Iterator[Advice]:
    """A warning if the request has a `${NAME}` that nothing sets. A scheduled run gets no value for a parameter."""
    known = OF_THE_PROCESS.union(OF_THE_RUN, job.env or (), job.secrets or ())
    if not job.has_schedule:
        known = known.union(job.parameters or ())
    if unknown := variables_of(job.executor_config or {}) - known:
        names = ", ".join(f"${{{name}}}" for name in sorted(unknown))
        text = f"the request has {names}, which the job does not define, so that text is sent as it is"
        yield Advice("executor_config", f"{text}; correct the name, or add it to the job's variables or secrets")
