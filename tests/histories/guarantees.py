"""The guarantees of api.md for writes and reads, each as the part of a job's history that must be linearizable."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from tests.histories.clients import Outcome
from tests.histories.linearizability import Checker, Operation, Verdict


def writes(operations: Sequence[Operation]) -> list[Operation]:
    """Writes take effect in one order. That includes their responses, also a 404 or a 412."""
    return [operation for operation in operations if not operation.is_read]


def writes_and_consistent_reads(operations: Sequence[Operation]) -> list[Operation]:
    """A read with `X-Meshcron-Consistent` shows every write that was acknowledged before it began."""
    return [operation for operation in operations if not operation.is_local]


def writes_and_local_reads(operations: Sequence[Operation]) -> list[Operation]:
    """Any other read shows a state that has existed, but maybe an old one.

    So it is treated as if it had begun together with the last write that its agent had acknowledged. Of the reads that
    then differ only in their end, the first says the most, and the others would only prolong the search.
    """
    first_reads: dict[object, Operation] = {}
    for read in sorted(operations, key=lambda operation: operation.return_ns):
        if read.is_local:
            call_ns = max((write.call_ns for write in _own_writes_before(read, operations)), default=0)
            first_reads.setdefault((call_ns, read.outcome, read.shown), replace(read, call_ns=call_ns))
    return [*writes(operations), *first_reads.values()]


def reads_that_miss_an_own_write(operations: Sequence[Operation]) -> list[Operation]:
    """The reads that show an older revision than their agent had acknowledged. The check above allows the last one."""
    return [
        read
        for read in operations
        if read.is_read and read.revision
        if any(write.revision > read.revision for write in _own_writes_before(read, operations))
    ]


def _own_writes_before(read: Operation, operations: Sequence[Operation]) -> list[Operation]:
    """The writes that the agent of a read had acknowledged when the read began."""
    return [
        write
        for write in writes(operations)
        if write.agent == read.agent and write.outcome is Outcome.OK and write.return_ns < read.call_ns
    ]


def violations(checker: Checker, job: str, operations: Sequence[Operation]) -> list[str]:
    """Describe each guarantee that the history of a job breaks, or that the checker cannot decide."""
    found = [f"{job}: misses its agent's own write: {read}" for read in reads_that_miss_an_own_write(operations)]
    for select in writes, writes_and_consistent_reads, writes_and_local_reads:
        selected = select(operations)
        verdict = checker.judge(selected)
        if verdict is not Verdict.LEGAL:
            evidence = checker.explain(selected) if verdict is Verdict.ILLEGAL else []
            found.append("\n  ".join([f"{job}: {select.__name__}: {verdict.name.lower()}", *map(str, evidence)]))
    return found
