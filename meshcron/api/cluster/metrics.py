"""Serves `/metrics` in the Prometheus text format."""

from __future__ import annotations

from collections import Counter
from itertools import starmap
from typing import Annotated, ClassVar

from meshcron.api.base.context import Context
from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import TEXT, Section, operation
from meshcron.api.base.parameters import Parameter
from meshcron.containment import attempt
from meshcron.domain.commands import JobView, RunCounts
from meshcron.domain.constants import SECOND_US
from meshcron.domain.diagnosis import EtcdHealth
from meshcron.domain.health import has_age_limit
from meshcron.domain.model import Status
from meshcron.domain.notices import failing_receivers
from meshcron.domain.results import FAILURES
from meshcron.formats.api_constants import MEMBER_STATUS
from meshcron.pacing import batches
from meshcron.service.schema.json_types import about

MEDIA_TYPE = "text/plain; version=1.0.0; charset=utf-8"

JOB_FAMILIES = {
    "runs_total": ("counter", "Finished runs, one for each machine, by the status of the last attempt."),
    "skipped_ticks_total": ("counter", "Scheduled runs that did not start, by reason."),
    "run_duration_seconds": ("summary", "Duration of the last attempt of each run."),
    "run_lateness_seconds": ("summary", "Start delay of runs without a retry."),
    "job_status": ("gauge", "1 for the current status of the job, as in the command line and the web UI."),
    "job_failed": ("gauge", "1 if the job is enabled and its last run on any one machine failed."),
    "job_warning_exit_code": ("gauge", "The exit code, while the job's last success on a machine had a warning."),
    "job_last_success_timestamp_seconds": ("gauge", "Unix time of the job's last success; 0 means never."),
    "job_last_missed_timestamp_seconds": ("gauge", "Unix time of the job's last missed run."),
    "job_unreported_machines": ("gauge", "Machines that have not reported a standalone job within its start deadline."),
    "job_next_tick_timestamp_seconds": ("gauge", "Unix time of the next tick that no leader has scheduled yet."),
}
"""Name without `meshcron_` -> type and help."""

FROM_ZERO = {Status.SUCCESS: 0, Status.FAILED: 0}
"""These counters exist before the first run, because `increase()` ignores the step from no sample to 1."""


class Exposition:
    """Writes metrics, one sample at a time and in any order. prometheus_client can only write all samples at once,
    which would block the event loop with thousands of jobs."""

    def __init__(self) -> None:
        self._families: list[bytearray] = []
        self._by_sample_name: dict[str, bytearray] = {}

    def declare(self, name: str, kind: str, description: str) -> None:
        """Starts a metric family. All names get the prefix `meshcron_`."""
        family = bytearray(f"# HELP meshcron_{name} {description}\n# TYPE meshcron_{name} {kind}\n".encode())
        self._families.append(family)
        for suffix in ("_sum", "_count") if kind == "summary" else ("",):
            self._by_sample_name[name + suffix] = family

    def add(self, name: str, value: float, labels: str = "") -> None:
        """Adds a sample to its family. `labels` are results of `label`, separated by commas."""
        line = f"meshcron_{name}{{{labels}}} {value}\n" if labels else f"meshcron_{name} {value}\n"
        self._by_sample_name[name] += line.encode()

    def __bytes__(self) -> bytes:
        return b"".join(self._families)


def label(name: str, value: str) -> str:
    """Formats a label, and escapes its value."""
    escaped = value.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")
    return f'{name}="{escaped}"'


class MetricsHandler(Handler):
    LOCAL: ClassVar = True
    NEEDS_HEALTH: ClassVar = True

    @operation(
        Section.MONITORING,
        "local",
        "Show metrics for Prometheus",
        Parameter("jobs", Annotated[bool, about("false omits the metrics of individual jobs.")]),
        produces={TEXT: str},
    )
    async def get(self) -> None:
        metrics, caller = Exposition(), self.auth_result.caller
        _add_agent(metrics, self.context)
        if self.auth_result.is_verified and caller and caller.may("viewer"):
            _add_receivers(metrics, self.context)
            if self.query.flag("jobs") is not False:
                await _add_jobs(metrics, self.context)
        self.set_header("Content-Type", MEDIA_TYPE)
        self.finish(bytes(metrics))


def _add_agent(metrics: Exposition, context: Context) -> None:
    agent, members = context.service.cluster.agent_view(), context.service.cluster.member_views()
    own = next((member for member in members if member.name == agent.name), None)
    metrics.declare("info", "gauge", "The identity of this agent and its cluster.")
    identity = (label(name, getattr(agent, name)) for name in ("cluster", "fingerprint", "name", "version"))
    metrics.add("info", 1.0, ",".join(identity))
    for name, value, description in (
        ("up", 1, "1 if the process responds."),
        ("ready", context.service.cluster.why_not_ready() is None, "1 if this agent can accept writes."),
        ("start_time_seconds", agent.started_wall_us / SECOND_US, "Unix time at which the process started."),
        ("is_leader", agent.leader == agent.name, "1 if this agent is the leader."),
        ("has_leader", bool(agent.leader), "1 if this agent knows a leader."),
        ("term", agent.term, "The highest known election term. Increases with every new leader."),
        ("generation", agent.generation, "The cluster's generation. Increases only with meshcron recover."),
        ("voters", sum(member.voter for member in members), "Number of voting members."),
        (
            "members_asleep",
            sum(member.is_asleep for member in members),
            "Number of failed members with sometimes_offline.",
        ),
        ("commit_index", agent.commit_index, "Index of the last log entry that is known to be committed."),
        ("applied_index", agent.applied_index, "Index of the last applied log entry; 0 unless this is a replica."),
        ("jobs", agent.jobs, "Number of jobs in the cluster; 0 unless this agent is a replica."),
        ("open_executions", agent.open_executions, "Number of unfinished executions in the cluster."),
        ("running", own.running if own else 0, "Number of executions that occupy a slot on this agent."),
        ("paused", agent.paused, "1 if the cluster is paused."),
    ):
        metrics.declare(name, "gauge", description)
        metrics.add(name, float(value))
    metrics.declare("ledger_info", "gauge", "Where the cluster commits its data: embedded or etcd.")
    metrics.add("ledger_info", 1.0, label("ledger", agent.ledger))
    if agent.etcd and agent.etcd.endpoints:
        _add_etcd(metrics, agent.etcd)
    metrics.declare("members", "gauge", "Number of members by status.")
    counts = Counter(member.status for member in members)
    for code, status in MEMBER_STATUS.items():
        metrics.add("members", float(counts[code]), label("status", status))
    metrics.declare("refused_total", "counter", "Connections, messages and requests rejected since the start.")
    refused = {**agent.refused, ("api", "wrong_token"): context.authenticator.wrong_tokens}
    for (at, why), count in sorted(refused.items()):
        metrics.add("refused_total", float(count), f"{label('at', at)},{label('why', why)}")


def _add_etcd(metrics: Exposition, etcd: EtcdHealth) -> None:
    """The label is `address`, because the Prometheus Operator sets `endpoint` itself."""
    metrics.declare("etcd_up", "gauge", "1 if this agent can use etcd.")
    metrics.add("etcd_up", float(not etcd.problem))
    metrics.declare("etcd_endpoint_up", "gauge", "1 if this agent can read from an etcd member.")
    metrics.declare("etcd_size_bytes", "gauge", "Size of an etcd member's database; absent if unknown.")
    metrics.declare("etcd_quota_bytes", "gauge", "Size at which etcd refuses writes; absent if unknown or unlimited.")
    for endpoint in etcd.endpoints:
        address = label("address", endpoint.address)
        metrics.add("etcd_endpoint_up", float(not endpoint.problem), address)
        for name, value in (("etcd_size_bytes", endpoint.size_bytes), ("etcd_quota_bytes", endpoint.quota_bytes)):
            if value:
                metrics.add(name, value, address)


def _add_receivers(metrics: Exposition, context: Context) -> None:
    failing = failing_receivers(context.service.catalog.deliveries())
    metrics.declare("receiver_failing", "gauge", "1 if the last delivery to the receiver failed.")
    for name in context.service.receivers():
        metrics.add("receiver_failing", float(name in failing), label("receiver", name))


async def _add_jobs(metrics: Exposition, context: Context) -> None:
    """The label is `job_name`, because Prometheus sets `job` itself."""
    service, lists = context.service, context.job_lists
    for name, (kind, description) in JOB_FAMILIES.items():
        metrics.declare(name, kind, description)

    statuses = lists.statuses()

    def add_runs(name: str) -> None:
        for view in service.jobs([name]):
            _add_job(metrics, view, service.cluster.run_counts(view.uid))
            if view.job.standalone:
                silent = sum(holder.is_silent for holder in service.catalog.holders.of(view.uid))
                metrics.add("job_unreported_machines", silent, label("job_name", name))

    def add_job(name: str) -> None:
        attempt(statuses.errors, name, add_runs, name)
        if attrs := service.catalog.named(name):
            status = statuses.of(attrs)
            labels = {"job_name": name, "status": status.status, "needs_attention": str(status.needs_attention).lower()}
            metrics.add("job_status", 1, ",".join(starmap(label, labels.items())))
            # An absent series would resolve the alert of a job that has failed.
            may_have_failed = not status.is_known or any(problem.status in FAILURES for problem in status.problems)
            metrics.add("job_failed", int(may_have_failed and not attrs.job.disabled), label("job_name", name))
            if status.warning_code is not None and not attrs.job.disabled:
                metrics.add("job_warning_exit_code", status.warning_code, label("job_name", name))

    for _ in batches(map(add_job, service.job_names())):
        await lists.turnstile.wait()


def _add_job(metrics: Exposition, view: JobView, counts: RunCounts) -> None:
    job = label("job_name", view.job.name)
    for status, count in (FROM_ZERO | counts.ended).items():
        metrics.add("runs_total", count, f"{job},{label('status', status)}")
    for reason, count in counts.skipped.items():
        metrics.add("skipped_ticks_total", count, f"{job},{label('reason', reason)}")
    metrics.add("run_duration_seconds_sum", counts.took_us / SECOND_US, job)
    metrics.add("run_duration_seconds_count", counts.timed, job)
    metrics.add("run_lateness_seconds_sum", counts.late_us / SECOND_US, job)
    metrics.add("run_lateness_seconds_count", counts.started, job)
    metrics.add("job_last_success_timestamp_seconds", view.last_success_wall_us // SECOND_US, job)
    if counts.missed_wall_us and not has_age_limit(view.job):
        metrics.add("job_last_missed_timestamp_seconds", counts.missed_wall_us // SECOND_US, job)
    if view.next_wall_us and not (view.job.disabled or view.job.paused_until or view.job.standalone):
        grace_us = view.job.ping_grace_us if view.job.is_monitor else 0
        metrics.add("job_next_tick_timestamp_seconds", (view.next_wall_us + grace_us) // SECOND_US, job)
