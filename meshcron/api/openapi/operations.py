"""Describes the handlers that do not use `@operation` yet. Add nothing here."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, NamedTuple

from meshcron.api.access.auth import Need
from meshcron.api.base import operation as declared
from meshcron.api.base.parameters import Parameter
from meshcron.api.cluster.audit import AuditEntry
from meshcron.api.cluster.cluster_key import Fingerprint, KeyStatus
from meshcron.api.openapi import cluster_types as cluster
from meshcron.api.openapi import job_types as job
from meshcron.api.openapi.parameters import ANSWER_HEADERS, QUERY, REQUEST_HEADERS, REQUIRED
from meshcron.api.schema.job_schema import JobInput, JobJson
from meshcron.domain.diagnosis import Diagnosis

JSON = "application/json"
TEXT = "text/plain"
EVENTS = "text/event-stream"


class Operation(NamedTuple):
    """One method of one path. `answer` and `body` are the type of some JSON, or a type for each media type."""

    summary: str
    answer: object
    uses: str = ""
    """Names from parameters.py, separated by spaces."""
    body: object = None
    statuses: tuple[int, ...] = (200,)
    """The statuses of success."""
    needs_body: bool = True


PAGE = "_start _end _sort _order X-Total-Count"
EXECUTIONS = f"{PAGE} output_size_limit"
WRITE = "Idempotency-Key"
EDIT = f"{WRITE} If-Match If-None-Match ETag X-Meshcron-From X-Meshcron-Open"
RUN = f"wait {WRITE} ETag X-Meshcron-Run"

_STORE = Operation("Create or replace a job", JobJson, f"runoncreate {EDIT} Location X-Meshcron-Run", JobInput, (201,))
_RUN = Operation("Run a job now", JobJson, f"{RUN} If-Match", job.RunInput, needs_body=False)
_CLEAR = Operation("Clear the history and the counters of a job", JobJson, f"{WRITE} ETag")
_EXECUTION = Operation("Show an execution with up to 1 MiB of output", job.Execution, "output_size_limit")
_OUTPUT = Operation(
    "Read or follow an output",
    {TEXT: str, EVENTS: Any},
    "offset follow piece Last-Event-ID X-Meshcron-Over X-Meshcron-Offset",
    statuses=(200, 204),
)
_OF_JOB = f"{EXECUTIONS} status"
_KILL = Operation("Kill an execution", job.KilledRun, WRITE)

SECTIONS: dict[str, dict[str, Operation]] = {
    "Jobs": {
        "GET /v1/jobs": Operation(
            "List the jobs", list[JobJson], f"q id status:job state disabled no_agent tags metadata recent {PAGE}"
        ),
        "POST /v1/jobs": _STORE,
        "PATCH /v1/jobs": _STORE,
        "GET /v1/jobs/{name}": Operation("Show a job", JobJson, "If-Match If-None-Match ETag", statuses=(200, 304)),
        "PUT /v1/jobs/{name}": _STORE,
        "PATCH /v1/jobs/{name}": Operation("Change some fields of a job", JobJson, EDIT, JobInput),
        "DELETE /v1/jobs/{name}": Operation("Delete a job with its history", JobJson, EDIT),
        "POST /v1/jobs/{name}/toggle": Operation("Disable or enable a job", JobJson, EDIT),
        "POST /v1/jobs/{name}/seen": Operation(
            "Let the last failure wait", JobJson, EDIT, job.SeenInput, needs_body=False
        ),
    },
    "Sets of jobs": {
        "GET /v1/export": Operation("List the jobs without their defaults", list[JobInput], "name source"),
        "POST /v1/apply": Operation("Store several jobs, or none", job.Applied, body=job.ApplyInput),
        "POST /v1/import": Operation("Add the jobs of a crontab", job.Imported, "dry_run", job.ImportInput),
        "POST /v1/restore": Operation(
            "Store the jobs of a saved list",
            Annotated[str, job.about("The text of a JSON array, with success create NAME for each job.")],
            body={"multipart/form-data": job.Backup, JSON: list[JobInput]},
        ),
    },
    "Runs": {
        "POST /v1/jobs/{name}/run": _RUN,
        "POST /v1/jobs/{name}": _RUN,
        "POST /v1/jobs/{name}/run-on": Operation("Run a job on the named agents", JobJson, _RUN.uses, job.RunOnInput),
        "POST /v1/exec": Operation("Run a command once", JobJson, RUN, job.Command),
        "GET /v1/jobs/{name}/runs": Operation("List the open runs of a job", list[job.OpenRun], PAGE),
        "GET /v1/runs/{id}": Operation(
            "List the executions of a run", list[job.Execution], f"{EXECUTIONS} X-Meshcron-Over"
        ),
        "POST /v1/runs/{id}/kill": Operation("Kill a run", job.KilledRun, WRITE),
        "GET /v1/busy": Operation("List what runs now", list[job.Execution], EXECUTIONS),
    },
    "Executions": {
        "GET /v1/jobs/{name}/executions": Operation("List executions, newest first", list[job.Execution], _OF_JOB),
        "DELETE /v1/jobs/{name}/executions": _CLEAR,
        "GET /v1/jobs/{name}/executions/{id}": _EXECUTION,
        "GET /v1/jobs/{name}/executions/{id}/output": _OUTPUT,
        "POST /v1/jobs/{name}/executions/{id}/kill": _KILL,
        "GET /v1/executions/{name}": Operation("List executions, oldest first", list[job.Execution], _OF_JOB),
        "DELETE /v1/executions/{name}": _CLEAR,
        "GET /v1/executions/{name}/{id}": _EXECUTION,
        "GET /v1/executions/{name}/{id}/output": _OUTPUT,
        "POST /v1/executions/{name}/{id}/kill": _KILL,
        "GET /v1/history": Operation(
            "List the executions of all jobs",
            list[job.Execution],
            "job agent status since until _start _end output_size_limit",
        ),
        "GET /v1/history/counts": Operation("Count executions by outcome", list[job.Count], "step since until"),
        "GET /v1/day": Operation("Show what ran and what comes", list[job.JobDay], "from to _start _end X-Total-Count"),
    },
    "Schedules": {
        "GET /v1/explain": Operation(
            "Explain a schedule", job.Explanation, "schedule timezone name:explain count:explain"
        ),
        "GET /v1/jobs/{name}/next": Operation("List the next ticks of a job", list[job.Tick], "count"),
        "GET /v1/upcoming": Operation("List the next ticks of all jobs", list[job.JobTick], "hours _start _end"),
        "GET /v1/pause": Operation("Show what is paused", cluster.Pauses),
        "POST /v1/pause": Operation("Pause schedules", cluster.Pauses, WRITE, cluster.PauseInput, needs_body=False),
        "POST /v1/unpause": Operation("Resume schedules", cluster.Pauses, WRITE, cluster.PauseTarget, needs_body=False),
        "GET /v1/calendars": Operation("List the calendars", list[cluster.Calendar], PAGE),
        "GET /v1/calendars/{name}": Operation("Show a calendar", cluster.Calendar),
        "PUT /v1/calendars/{name}": Operation(
            "Store a calendar", cluster.Calendar, WRITE, cluster.CalendarInput, (201,)
        ),
        "DELETE /v1/calendars/{name}": Operation("Delete a calendar", cluster.Calendar, WRITE),
    },
    "Notifications": {
        "GET /v1/notify": Operation("List the receivers", list[cluster.Receiver], PAGE),
        "POST /v1/notify": Operation(
            "Add a receiver", cluster.Receiver, f"{WRITE} Location", cluster.ReceiverInput, (201,)
        ),
        "GET /v1/notify/{name}": Operation("Show a receiver", cluster.Receiver),
        "PUT /v1/notify/{name}": Operation(
            "Add or replace a receiver", cluster.Receiver, WRITE, cluster.ReceiverInput, (200, 201)
        ),
        "DELETE /v1/notify/{name}": Operation("Remove a receiver", cluster.Receiver, WRITE),
        "POST /v1/notify/{name}/test": Operation(
            "Send a test message", cluster.Trials, body=cluster.TrialInput, needs_body=False
        ),
    },
    "Secrets and tokens": {
        "GET /v1/secrets": Operation("List the secrets", list[cluster.Secret], PAGE),
        "PUT /v1/secrets/{name}": Operation("Store a secret", cluster.Secret, WRITE, cluster.SecretInput, (201,)),
        "DELETE /v1/secrets/{name}": Operation("Delete a secret", cluster.Secret, WRITE),
        "POST /v1/secrets-key": Operation("Prepare for a new cluster key", cluster.DataKeys, body=cluster.KeyInput),
        "GET /v1/cluster-key": Operation("Show which cluster key each machine uses", KeyStatus),
        "POST /v1/cluster-key/rotate": Operation("Rotate the cluster key", Fingerprint, body=Fingerprint),
        "POST /v1/login-links": Operation("Make a link that signs in once", cluster.LoginLink, statuses=(201,)),
    },
    "Cluster": {
        "GET /v1": Operation("Show this agent", cluster.Status),
        "GET /v1/members": Operation("List the members", list[cluster.Member], PAGE),
        "DELETE /v1/members/{name}": Operation("Remove a member for good", cluster.Leaving, WRITE, statuses=(202,)),
        "GET /v1/invitations": Operation("List the invitations", list[cluster.Invitation], PAGE),
        "POST /v1/invitations": Operation(
            "Invite a machine", cluster.Invitation, f"{WRITE} Location", cluster.InvitationInput, (201,), False
        ),
        "DELETE /v1/invitations/{id}": Operation("Revoke an invitation", cluster.Invitation, WRITE),
        "PATCH /v1/members/{name}/tags": Operation(
            "Assign tags to a member", cluster.Member, WRITE, cluster.TagChanges
        ),
        "POST /v1/leave": Operation("Remove this agent for good", cluster.Leaving, WRITE, statuses=(202,)),
        "GET /v1/leader": Operation("Show the leader", cluster.Member),
        "GET /v1/isleader": Operation("Answer 200 on the leader, 404 elsewhere", cluster.Leading),
        "GET /v1/diagnosis": Operation("Probe the connections of this agent", Diagnosis),
        "GET /v1/backup": Operation("Download an encrypted backup", {"application/octet-stream": str}),
        "PUT /v1/backup/last": Operation("Record a complete backup", cluster.LastBackup, WRITE, cluster.LastBackup),
        "GET /v1/match": Operation("Find the agents that have some tags", job.Match, "tags"),
        "GET /v1/openapi.json": Operation("Describe this API", dict[str, Any]),
    },
    "Monitoring": {
        "GET /v1/stats": Operation("Show the cluster in a few numbers", cluster.Stats, "days"),
        "GET /v1/events": Operation("Follow changes of jobs, runs, members and the leader", {EVENTS: Any}),
        "GET /v1/audit": Operation(
            "List who changed what", list[AuditEntry], "name:audit who action before count:audit"
        ),
        "GET /metrics": Operation("Show metrics for Prometheus", {TEXT: str}, "jobs"),
        "GET /debug/vars": Operation("Show this agent as Go's expvar does", cluster.Variables),
        "GET /health": Operation("Check that the process answers", cluster.Health),
        "GET /ready": Operation("Check that this agent can take writes", cluster.Health),
    },
}


def undeclared(path: str, needs: Mapping[str, Need]) -> dict[str, declared.Operation]:
    """The entries of a path, as declarations."""
    return {
        method: declared.Operation(
            declared.Section(section),
            need,
            one.summary,
            tuple(map(_parameter, one.uses.split())),
            one.body,
            one.needs_body,
            one.statuses,
            one.answer if isinstance(one.answer, dict) else {JSON: one.answer},
            undeclared,
        )
        for section, operations in SECTIONS.items()
        for method, need in needs.items()
        if (one := operations.get(f"{method} {path}"))
    }


def _parameter(key: str) -> Parameter:
    if key in ANSWER_HEADERS:
        return Parameter(key, ANSWER_HEADERS[key], "response")
    if key in REQUEST_HEADERS:
        return Parameter(key, REQUEST_HEADERS[key], "header")
    return Parameter(key.partition(":")[0], QUERY[key], is_required=key in REQUIRED)
