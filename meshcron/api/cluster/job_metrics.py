"""The metrics of each job: how its runs ended, how long they took, how late they began, what was skipped."""

from __future__ import annotations

from collections.abc import Iterator

from meshcron.api.base.job_list import JobLists
from meshcron.domain.commands import JobView, RunCounts
from meshcron.domain.model import SECOND_US, Status
from meshcron.domain.results import FAILURES
from meshcron.service.service import Service

SLICE = 50
"""Jobs that are looked at in one turn of the loop, which also schedules."""

FAMILIES = {
    "runs_total": ("counter", "Runs that ended, one for each machine, by the status of the last attempt."),
    "skipped_ticks_total": ("counter", "Ticks that did not start, by reason."),
    "run_duration_seconds": ("summary", "How long the last attempts of runs took."),
    "run_lateness_seconds": ("summary", "How long after their time runs without a retry started."),
    "job_failed": ("gauge", "1: the job is enabled, and its last run failed on some machine."),
    "job_last_success_timestamp_seconds": ("gauge", "When the job last ended well; 0 = never."),
    "job_last_missed_timestamp_seconds": ("gauge", "When the job last missed a tick."),
    "job_next_tick_timestamp_seconds": ("gauge", "The first tick that no leader has decided yet."),
}
"""Name without `meshcron_` -> type and help."""

FROM_ZERO = {Status.SUCCESS: 0, Status.FAILED: 0}
"""These counters exist before the first run, because `increase()` does not see the step from nothing to 1."""


async def job_metrics(service: Service, lists: JobLists) -> bytes:
    """The metrics of all jobs in Prometheus's text format.

    This avoids prometheus_client, which would write thousands of jobs in one turn of the loop. Job names need no
    escaping. The label is `job_name`, because Prometheus sets `job` itself.
    """
    texts = {
        name: bytearray(f"# HELP meshcron_{name} {text}\n# TYPE meshcron_{name} {kind}\n".encode())
        for name, (kind, text) in FAMILIES.items()
    }
    names = service.job_names()
    for at in range(0, len(names), SLICE):
        for view in service.jobs(names[at : at + SLICE]):
            failed = not view.job.disabled and lists.last_status(view.job.name) in FAILURES
            for name, labels, value in _samples(view, service.run_counts(view.uid), failed=failed):
                family = name.removesuffix("_sum").removesuffix("_count")
                texts[family] += f'meshcron_{name}{{job_name="{view.job.name}"{labels}}} {value}\n'.encode()
        await lists.turnstile.wait()
    return b"".join(texts.values())


def _samples(view: JobView, counts: RunCounts, *, failed: bool) -> Iterator[tuple[str, str, float]]:
    """Name, further labels and value of each sample of a job."""
    for status, count in (FROM_ZERO | counts.ended).items():
        yield "runs_total", f',status="{status}"', count
    for reason, count in counts.skipped.items():
        yield "skipped_ticks_total", f',reason="{reason}"', count
    yield "run_duration_seconds_sum", "", counts.took_us / SECOND_US
    yield "run_duration_seconds_count", "", counts.timed
    yield "run_lateness_seconds_sum", "", counts.late_us / SECOND_US
    yield "run_lateness_seconds_count", "", counts.started
    yield "job_failed", "", int(failed)
    yield "job_last_success_timestamp_seconds", "", view.last_success_wall_us // SECOND_US
    if counts.missed_wall_us:
        yield "job_last_missed_timestamp_seconds", "", counts.missed_wall_us // SECOND_US
    if view.next_wall_us and not view.job.disabled and not view.job.paused_until:
        yield "job_next_tick_timestamp_seconds", "", view.next_wall_us // SECOND_US
