"""What concurrent clients see of a real cluster under faults. README.md describes the method.

MESHCRON_HISTORY_SEED selects other faults and requests, and MESHCRON_HISTORY_REQUESTS changes the number of requests.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path

import pytest

from tests.histories import guarantees
from tests.histories.clients import NO_RESPONSE, NOT_SENT, Outcome, Request
from tests.histories.cluster import VOTERS, WORKER, running_cluster
from tests.histories.faults import FAULTS, Injection
from tests.histories.linearizability import Checker, Operation, Verdict
from tests.histories.recording import Recording
from tests.histories.workloads.base import Workload
from tests.histories.workloads.edits import Merges, Registers
from tests.histories.workloads.exclusion import Exclusion
from tests.histories.workloads.follow_ups import FollowUps
from tests.histories.workloads.job_sets import JobSets
from tests.histories.workloads.runs import Runs
from tests.netns.network import why_not

pytestmark = [pytest.mark.named, pytest.mark.both_ledgers]

SEED = int(os.environ.get("MESHCRON_HISTORY_SEED", "1"))
REQUESTS = int(os.environ.get("MESHCRON_HISTORY_REQUESTS", "20000"))

SUCCESS_SHARE = 0.5
"""The others are rejected during a fault, or get a 404 or a 412."""

SUCCESSES_MIN = 10
"""How often each kind of request must succeed, and how many consistent reads each agent must serve."""

EXPECTED_STATUSES = {
    *(NOT_SENT, NO_RESPONSE, HTTPStatus.OK, HTTPStatus.CREATED, HTTPStatus.ACCEPTED, HTTPStatus.NOT_FOUND),
    *(HTTPStatus.CONFLICT, HTTPStatus.PRECONDITION_FAILED, HTTPStatus.SERVICE_UNAVAILABLE),
}

DOCTORED_SEARCH_SECONDS = 5
"""The timeout for a job whose history was doctored. One rejected history is enough, so a hard one is skipped."""


def print_summary(requests: Sequence[Request]) -> None:
    counts = Counter((request.kind, request.outcome) for request in requests)
    print(f"{'':24}", *(f"{outcome:>20}" for outcome in Outcome))
    for kind in sorted({request.kind for request in requests}):
        print(f"{kind:24}", *(f"{counts[kind, outcome]:20}" for outcome in Outcome))
    totals = Counter(request.outcome for request in requests)
    print(f"{f'all {len(requests)}':24}", *(f"{totals[outcome]:20}" for outcome in Outcome))


def gaps(requests: Sequence[Request], injections: Sequence[Injection], workloads: Sequence[Workload]) -> list[str]:
    """Describe what a history lacks to prove something."""
    successes = [request for request in requests if request.outcome is Outcome.OK]
    by_kind = Counter(request.kind for request in successes)
    by_agent = Counter(request.agent for request in successes if request.kind.startswith("consistent"))
    tried_faults = {
        injection.fault
        for injection in injections
        if any(injection.begin_ns < request.call_ns < injection.end_ns for request in requests)
    }
    kinds = [kind for workload in workloads for kind in workload.KINDS]
    found = [f"`{kind}` succeeded {by_kind[kind]} times" for kind in kinds if by_kind[kind] < SUCCESSES_MIN]
    idle_agents = [agent for agent in (*VOTERS, WORKER) if by_agent[agent] < SUCCESSES_MIN]
    found += [f"{agent} served {by_agent[agent]} consistent reads" for agent in idle_agents]
    found += [f"no request met the fault `{fault.name}`" for fault in FAULTS if fault.name not in tried_faults]
    if len(successes) < SUCCESS_SHARE * max(len(requests), REQUESTS):
        found.append(f"only {len(successes)} of {len(requests)} requests succeeded")
    if not any(len(request.attempts) > 1 for request in successes):
        found.append("no repeated request succeeded")
    return found


def without_an_acknowledged_write(operations: Sequence[Operation]) -> list[Operation]:
    """Doctor a history: remove its first successful write, whose effect the later responses show."""
    write = next((write for write in guarantees.writes(operations) if write.outcome is Outcome.OK), None)
    return [operation for operation in guarantees.writes(operations) if operation is not write]


def with_all_reads_consistent(operations: Sequence[Operation]) -> list[Operation]:
    """Doctor a history: the local reads, some of which were stale, are said to have had the header."""
    return guarantees.writes_and_consistent_reads([replace(operation, is_local=False) for operation in operations])


def accepted_forgeries(checker: Checker, jobs: Mapping[str, Sequence[Operation]]) -> list[str]:
    """The ways of doctoring the real history that the checker notices for none of the jobs."""
    return [
        doctor.__name__
        for doctor in (without_an_acknowledged_write, with_all_reads_consistent)
        if Verdict.ILLEGAL not in (checker.judge(doctor(history), DOCTORED_SEARCH_SECONDS) for history in jobs.values())
    ]


def test_clients_see_one_order_of_writes_and_each_run_once_under_every_fault(
    checker: Checker, ledger: str, tmp_path: Path
) -> None:
    if reason := why_not():
        pytest.skip(reason)
    print(f"\nseed {SEED} on the {ledger} ledger; the history and the logs are in {tmp_path}")
    registers, merges = Registers(tmp_path), Merges(tmp_path)
    workloads = [registers, merges, Runs(tmp_path), Exclusion(tmp_path), JobSets(tmp_path), FollowUps(tmp_path)]
    with running_cluster(tmp_path, ledger) as cluster:
        recording = Recording(cluster, workloads, SEED)
        try:
            recording.run(REQUESTS)
        finally:
            recording.save(tmp_path / "history.jsonl")
        requests = list(recording.history.requests)
        print_summary(requests)
        problems = []
        for workload in workloads:
            problems += workload.violations(recording.admin, recording.injections)

    jobs = registers.operations | merges.operations
    print(f"Porcupine judges {sum(map(len, jobs.values()))} operations on {len(jobs)} jobs")
    for job, operations in jobs.items():
        problems += guarantees.violations(checker, job, operations)
    for request in requests:
        if any(attempt.status not in EXPECTED_STATUSES for attempt in request.attempts):
            problems.append(f"unexpected status: {request}")
    problems += [f"abort: {abort}" for abort in cluster.aborts]
    problems += [f"the history proves too little: {gap}" for gap in gaps(requests, recording.injections, workloads)]
    problems += [f"the checker accepts a doctored history: {name}" for name in accepted_forgeries(checker, jobs)]
    assert not problems, "\n".join(problems)
