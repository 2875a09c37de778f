"""Clients that start runs. Each process logs the unique value of the request that has started it."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from tests.histories.clients import Client, Outcome, Request
from tests.histories.cluster import ONE_MACHINE
from tests.histories.faults import Injection
from tests.histories.workloads.base import Workload, definition, store

JOBS = ("run-0", "run-1", "run-2")

RETAINED_RUNS = 1000

START_NS = 3_000_000_000
"""How long after the response an agent on a busy machine may still be starting the process."""


class Record(NamedTuple):
    """An execution in the cluster's history."""

    machine: str
    status: str
    reason: str


class Runs(Workload):
    """An accepted request starts one process, a rejected request none, and a request without an outcome at most one."""

    CLIENTS = 3
    PAUSE_SECONDS = 0.5
    KINDS = ("run", "run twice with one key", "exec", "run on create")

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.requests: dict[str, list[Request]] = defaultdict(list)
        """The requests by their value. Two requests with the same key have the same value."""

    def prepare(self, client: Client) -> None:
        for name in JOBS:
            store(client, definition(name, f"echo $VALUE >> {self.process_log}", history={"runs": RETAINED_RUNS}))

    def step(self, client: Client) -> None:
        value, kind = client.new_value(), client.choices.choice(self.KINDS)
        command = f"echo {value} >> {self.process_log}"
        if kind == "exec":
            path, body = "/v1/exec", {"command": command, "shell": True, "tags": ONE_MACHINE}
        elif kind == "run on create":
            path, body = "/v1/jobs?runoncreate", definition(f"created-{value}", command)
        else:
            path, body = f"/v1/jobs/{client.choices.choice(JOBS)}/run", {"env": {"VALUE": value}}
        if kind == "run twice with one key":
            with ThreadPoolExecutor(2) as pool:
                senders = client, client.twin()
                self.requests[value] += pool.map(
                    lambda sender: sender.write(kind, "POST", path, body, key=value), senders
                )
        else:
            self.requests[value].append(client.write(kind, "POST", path, body, key=client.key_or_none()))

    def violations(self, client: Client, injections: Sequence[Injection]) -> list[str]:
        processes = Counter(value for (value,) in self.logged_lines())
        table = Counter((outcome_of(requests).value, processes[value]) for value, requests in self.requests.items())
        for (outcome, started), total in sorted(table.items()):
            print(f"{total} requests for a run were {outcome}, and started {started} processes each")
        found = []
        for value, requests in self.requests.items():
            if is_explained(requests, processes[value]):
                continue
            records = _records(client, value, requests)
            if processes[value] == 0 and was_killed_at_its_start(requests, records, injections):
                print(f"{value} started no process, because its agent was killed at that moment: {records}")
            else:
                found.append(f"{processes[value]} processes for {requests}; recorded: {records}")
        return found


def outcome_of(requests: Sequence[Request]) -> Outcome:
    """The combined outcome of the requests that have the same key."""
    outcomes = {request.outcome for request in requests}
    return next((outcome for outcome in (Outcome.OK, Outcome.UNKNOWN) if outcome in outcomes), Outcome.REJECTED)


def is_explained(requests: Sequence[Request], processes: int) -> bool:
    """Whether requests with the same key may have had these responses, and have started that many processes."""
    allowed = {Outcome.OK: (1,), Outcome.UNKNOWN: (0, 1), Outcome.REJECTED: (0,)}[outcome_of(requests)]
    return processes in allowed and len(_run_ids(requests)) <= 1


def was_killed_at_its_start(
    requests: Sequence[Request], records: Sequence[Record], injections: Sequence[Injection]
) -> bool:
    """Whether a run is recorded as `lost` on an agent that was killed while it started that run.

    An agent stores its decision before it spawns the process. After a crash in between, it looks for the process,
    but never starts it again (P1 and P4 in docs/reference/how-it-works.md).
    """
    earliest_ns = min(request.call_ns for request in requests)
    latest_ns = max(request.return_ns for request in requests) + START_NS
    return any(
        [(record.machine, record.status) for record in records] == [(injection.victim, "lost")]
        for injection in injections
        if injection.is_kill and earliest_ns < injection.begin_ns < latest_ns
    )


def _run_ids(requests: Sequence[Request]) -> set[str]:
    """The runs that the responses name."""
    return {run_id for request in requests if (run_id := request.response.headers.get("x-meshcron-run"))}


def _records(client: Client, value: str, requests: Sequence[Request]) -> list[Record]:
    """The executions that the cluster has recorded for the requests with this value."""
    paths = [f"/v1/runs/{run_id}" for run_id in _run_ids(requests)] or [f"/v1/executions/created-{value}"]
    reads = [client.read_until_ok(path) for path in paths]
    executions = [execution for read in reads if read.outcome is Outcome.OK for execution in read.response.json]
    return [Record(execution["node_name"], execution["status"], execution["reason"]) for execution in executions]
