"""Judges the operations on a job with Porcupine. `checker/main.go` has the model of a job."""

from __future__ import annotations

import json
import subprocess
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from pathlib import Path

from tests.histories.clients import Outcome
from tests.programs import required

FIELDS = 4
"""The number of values that a job holds. `checker/main.go` has the same number."""

SEARCH_SECONDS = 120
"""The timeout for the history of one job. Most take milliseconds."""

CONTEXT_WRITES = 4
"""How many earlier writes are shown with a response that cannot be explained."""


class Verdict(StrEnum):
    LEGAL = "Ok"
    ILLEGAL = "Illegal"
    UNDECIDED = "Unknown"


@dataclass(frozen=True)
class Job:
    """A job as a response shows it."""

    fields: tuple[str, ...]
    disabled: bool = False
    exists: bool = True


@dataclass(frozen=True)
class Operation:
    """What one request did to one job."""

    action: str
    """`read`, `put`, `create`, `put if unchanged`, `patch`, `toggle` or `delete`."""
    outcome: Outcome
    call_ns: int
    return_ns: int
    agent: str = ""
    """The agent that responded."""
    field: int = 0
    value: str = ""
    """What a write stores in that field. No two writes have the same value."""
    expected: str = ""
    """For `put if unchanged`, the first field of the revision in `If-Match`."""
    shown: Job | None = None
    revision: int = 0
    """The `ETag` of the response, if it has one."""
    is_local: bool = False
    """Whether it is a read without `X-Meshcron-Consistent`."""

    @property
    def is_read(self) -> bool:
        return self.action == "read"

    @property
    def may_have_changed_the_job(self) -> bool:
        return not self.is_read and self.outcome in (Outcome.OK, Outcome.UNKNOWN)


class Checker:
    """The program in `checker/`. Building it downloads Porcupine from the Go module proxy."""

    def __init__(self, directory: Path) -> None:
        self._program = directory / "checker"
        build = [required("go"), "build", "-buildvcs=false", "-o", str(self._program), "."]
        subprocess.run(build, cwd=Path(__file__).with_name("checker"), check=True)

    def judge(self, operations: Iterable[Operation], seconds: float | None = None) -> Verdict:
        """Whether the operations can have taken effect one at a time, each between its call and its return."""
        history = json.dumps([asdict(operation) for operation in operations if _is_informative(operation)])
        command = [str(self._program), f"-timeout={seconds or SEARCH_SECONDS:f}s"]
        return Verdict(subprocess.check_output(command, input=history, text=True).strip())

    def explain(self, operations: Iterable[Operation]) -> list[Operation]:
        """The first response that makes an illegal history illegal, preceded by the last writes before it."""
        ordered = sorted(operations, key=lambda operation: operation.return_ns)

        def is_illegal_after(operation: Operation) -> bool:
            return self.judge(_as_known_at(ordered, operation.return_ns)) is Verdict.ILLEGAL

        first = bisect_left(ordered, True, hi=len(ordered) - 1, key=is_illegal_after)
        writes = [operation for operation in ordered[:first] if operation.may_have_changed_the_job]
        return [*writes[-CONTEXT_WRITES:], ordered[first]]


def _is_informative(operation: Operation) -> bool:
    """Whether an operation may have changed the job, or has revealed something about it."""
    return operation.may_have_changed_the_job or operation.outcome not in (Outcome.REJECTED, Outcome.UNKNOWN)


def _as_known_at(operations: Sequence[Operation], moment_ns: int) -> list[Operation]:
    """The history at an earlier moment, when the outcomes of the open writes were still unknown."""
    finished = [operation for operation in operations if operation.return_ns <= moment_ns]
    open_writes = [
        replace(operation, outcome=Outcome.UNKNOWN)
        for operation in operations
        if operation.call_ns <= moment_ns < operation.return_ns and operation.may_have_changed_the_job
    ]
    return finished + open_writes
