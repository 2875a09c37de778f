"""Clients that edit and read the same few jobs. `guarantees.py` judges their operations."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from itertools import count
from pathlib import Path
from typing import Any

from tests.histories.clients import Client, Outcome, Request
from tests.histories.linearizability import FIELDS, Job, Operation
from tests.histories.workloads.base import Workload, definition

STEPS_PER_JOB = 150
"""The clients then move on to a new job, because each write with an unknown outcome can double the checker's search."""


class Edits(Workload):
    """Records the operations on jobs, whose fields are keys of their `metadata`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.operations: dict[str, list[Operation]] = defaultdict(list)
        self._steps = count()
        self._last_seen: dict[str, tuple[int, Job]] = {}
        """For each job, the revision in the last response to any client, and its content."""

    def finish(self, client: Client) -> None:
        """Read each job once more, so that the loss of its last write would show."""
        for name in list(self.operations):
            request = client.read_until_ok(f"/v1/jobs/{name}")
            self._record(name, "read", request)

    def _get(self, client: Client, name: str) -> None:
        is_local = client.choices.choice([True, False])
        request = client.read("get", f"/v1/jobs/{name}", is_consistent=not is_local)
        self._record(name, "read", request, is_local=is_local)

    def _put(self, client: Client, name: str, action: str, headers: Mapping[str, str], expected: str = "") -> None:
        value = client.new_value()
        job = definition(name, metadata={"field0": value})
        request = client.write(action, "PUT", f"/v1/jobs/{name}", job, headers, client.key_or_none())
        self._record(name, action, request, value=value, expected=expected)

    def _create(self, client: Client, name: str) -> None:
        self._put(client, name, "create", {"If-None-Match": "*"})

    def _patch(self, client: Client, name: str, field: int) -> None:
        value = client.new_value()
        patch = {"metadata": {f"field{field}": value}}
        request = client.write("patch", "PATCH", f"/v1/jobs/{name}", patch, key=client.key_or_none())
        self._record(name, "patch", request, field=field, value=value)

    def _record(self, name: str, action: str, request: Request, **details: Any) -> None:
        """Record a request whose response, if it is a success, is that job."""
        if request.outcome is Outcome.OK:
            details["shown"] = _job_in(request.response.json)
            if action != "delete":
                details["revision"] = int(request.response.headers["etag"].strip('"'))
                self._last_seen[name] = details["revision"], details["shown"]
        self.operations[name].append(_operation(action, request.outcome, request, **details))


class Registers(Edits):
    """Each job is a register: every write replaces its first field, or deletes it."""

    CLIENTS = 6
    PAUSE_SECONDS = 0.04
    KINDS = (
        *("put", "create", "put if unchanged", "patch", "delete"),
        *("local get", "consistent get", "local list", "consistent list"),
    )

    JOBS = 3
    """How many jobs are in use at a time."""

    WEIGHTS = (("get", 5), ("list", 2), ("put", 2), ("create", 1), ("put if unchanged", 2), ("patch", 2), ("delete", 1))

    def step(self, client: Client) -> None:
        prefix = f"register-{next(self._steps) // (self.JOBS * STEPS_PER_JOB)}-"
        names = [f"{prefix}{number}" for number in range(self.JOBS)]
        name = client.choices.choice(names)
        match client.choices.choice([action for action, weight in self.WEIGHTS for _ in range(weight)]):
            case "get":
                self._get(client, name)
            case "list":
                self._list(client, prefix, names)
            case "put":
                self._put(client, name, "put", {})
            case "create":
                self._create(client, name)
            case "put if unchanged" if name in self._last_seen:
                revision, job = self._last_seen[name]
                self._put(client, name, "put if unchanged", {"If-Match": f'"{revision}"'}, expected=job.fields[0])
            case "patch":
                self._patch(client, name, field=0)
            case "delete":
                request = client.write("delete", "DELETE", f"/v1/jobs/{name}", key=client.key_or_none())
                self._record(name, "delete", request)

    def _list(self, client: Client, prefix: str, names: list[str]) -> None:
        """A list is a read of each of the jobs."""
        is_local = client.choices.choice([True, False])
        request = client.read("list", f"/v1/jobs?q={prefix}", is_consistent=not is_local)
        if request.outcome is Outcome.OK:
            listed = {job["name"]: _job_in(job) for job in request.response.json}
            for name in names:
                outcome = Outcome.OK if name in listed else Outcome.NOT_FOUND
                self.operations[name].append(
                    _operation("read", outcome, request, shown=listed.get(name), is_local=is_local)
                )


class Merges(Edits):
    """The clients patch different fields of one job, and toggle it. No change may be lost, or applied twice."""

    CLIENTS = 3
    PAUSE_SECONDS = 0.06
    KINDS = ("patch", "toggle")

    def step(self, client: Client) -> None:
        name = f"merge-{next(self._steps) // STEPS_PER_JOB}"
        match client.choices.choice(["patch", "patch", "toggle", "get"]):
            case _ if name not in self._last_seen:
                self._create(client, name)
                self._get(client, name)
            case "patch":
                self._patch(client, name, field=client.choices.randrange(FIELDS))
            case "toggle":
                request = client.write("toggle", "POST", f"/v1/jobs/{name}/toggle", key=client.key_or_none())
                self._record(name, "toggle", request)
            case "get":
                self._get(client, name)


def _job_in(body: dict[str, Any]) -> Job:
    metadata = body["metadata"] or {}
    return Job(tuple(metadata.get(f"field{field}", "") for field in range(FIELDS)), body["disabled"])


def _operation(action: str, outcome: Outcome, request: Request, **details: Any) -> Operation:
    return Operation(action, outcome, request.call_ns, request.return_ns, request.agent, **details)
