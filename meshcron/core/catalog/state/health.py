"""Stores the health records of the jobs (domain/health.py), their suspensions, the failed attempts whose retry is
undecided, and what is known about long runs."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec
from msgspec import Struct

from meshcron.domain.health import WHOLE_JOB, Health, OpenRun, problems_of
from meshcron.domain.model import Execution, Job
from meshcron.domain.suspensions import Suspension
from meshcron.formats.rows import HEALTH, SUSPENSION, Drop, MetaRow, Row

ATTEMPT = "attempt "
"""The key prefix of the `meta` rows that hold a failed attempt. Its run id and node id follow."""

OPEN_RUN = "open_run "
"""The key prefix of the `meta` rows that hold an `OpenRun`. The id of its execution follows."""

COUNTING = "counting"
DERIVED = "derived"

_encode = msgspec.json.Encoder().encode
_health = msgspec.json.Decoder(Health).decode
_run = msgspec.json.Decoder(OpenRun).decode
_suspension = msgspec.json.Decoder(Suspension).decode
_execution = msgspec.json.Decoder(Execution).decode


class Counting(Struct, frozen=True):
    """When counting last started again for all jobs: when the records began, or at a step of the clock."""

    index: int = 0
    wall_us: int = 0
    repeated_wall_us: int = 0
    """The latest time that the clock showed before a step back."""


class HealthStates(Struct):
    """All health records. Every method that changes them returns the rows to write."""

    by_job: dict[int, dict[str, Health]] = {}
    """By uid, then by node id."""
    by_node: dict[str, set[int]] = {}
    """The uids of the jobs that have a record for a machine."""
    attempts: dict[str, dict[str, Execution]] = {}
    """The last failed attempt on each machine, by run id and node id, for as long as its run goes on."""
    runs: dict[str, OpenRun] = {}
    """By execution id. Most executions need none."""
    suspensions: dict[int, Suspension] = {}
    """By uid."""
    counting: Counting | None = None
    """None in migrated data without health records, until the leader has recorded when counting begins."""
    is_derived: bool = False
    """False in migrated data until the records have the problems that only its history shows."""

    def load(self, meta: Mapping[str, str]) -> None:
        for key, text in meta.items():
            if key.startswith(HEALTH):
                self._add_to_index(_health(text))
            elif key.startswith(ATTEMPT):
                self.put_attempt(_execution(text))
            elif key.startswith(OPEN_RUN):
                self.runs[key.removeprefix(OPEN_RUN)] = _run(text)
            elif key.startswith(SUSPENSION):
                self.suspensions[int(key.removeprefix(SUSPENSION))] = _suspension(text)
        self.is_derived = DERIVED in meta
        if COUNTING in meta:
            self.counting = Counting(*map(int, meta[COUNTING].split()))

    def of(self, uid: int) -> list[Health]:
        """Return the records of a job. That of the whole job comes first."""
        return [health for _, health in sorted(self.by_job.get(uid, {}).items())]

    def get(self, uid: int, node_id: str = WHOLE_JOB) -> Health | None:
        records = self.by_job.get(uid)
        return records.get(node_id) if records else None

    def has_machines(self, uid: int) -> bool:
        """Whether a job has a record for any machine. Those are then judged instead of the job as a whole."""
        records = self.by_job.get(uid, {})
        return len(records) > (WHOLE_JOB in records)

    def has_problem(self, uid: int, job: Job) -> bool:
        """Whether a job is overdue, has failed or has missed a run on any machine."""
        return any(health.overdue or problems_of(job, health) for health in self.by_job.get(uid, {}).values())

    def put(self, health: Health) -> list[Row]:
        if self.get(health.uid, health.node_id) == health:
            return []
        self._add_to_index(health)
        return [MetaRow(_key(health), _encode(health).decode())]

    def _add_to_index(self, health: Health) -> None:
        self.by_job.setdefault(health.uid, {})[health.node_id] = health
        if health.node_id:
            self.by_node.setdefault(health.node_id, set()).add(health.uid)

    def drop(self, health: Health) -> list[Row]:
        del self.by_job[health.uid][health.node_id]
        if not self.by_job[health.uid]:
            del self.by_job[health.uid]
        if health.node_id:
            self.by_node[health.node_id].remove(health.uid)
            if not self.by_node[health.node_id]:
                del self.by_node[health.node_id]
        return [Drop("meta", (_key(health),))]

    def put_attempt(self, failed: Execution) -> list[Row]:
        self.attempts.setdefault(failed.run_id, {})[failed.node_id] = failed
        return [MetaRow(_attempt_key(failed), _encode(failed).decode())]

    def attempt_before(self, retry: Execution) -> Execution | None:
        """Return the failed attempt that a retry follows. The retry may have moved to another machine."""
        known = self.attempts.get(retry.run_id, {})
        return known.get(retry.node_id) or max(known.values(), key=lambda attempt: attempt.index, default=None)

    def drop_attempts(self, run_id: str) -> list[Row]:
        return [Drop("meta", tuple(sorted(map(_attempt_key, self.attempts.pop(run_id).values()))))]

    def run(self, execution_id: str) -> OpenRun:
        return self.runs.get(execution_id) or OpenRun()

    def put_run(self, execution_id: str, run: OpenRun) -> list[Row]:
        self.runs[execution_id] = run
        return [MetaRow(OPEN_RUN + execution_id, _encode(run).decode())]

    def drop_runs(self, execution_ids: Collection[str]) -> list[Row]:
        for execution_id in execution_ids:
            del self.runs[execution_id]
        return (
            [Drop("meta", tuple(sorted(OPEN_RUN + execution_id for execution_id in execution_ids)))]
            if execution_ids
            else []
        )

    def put_suspension(self, suspension: Suspension) -> list[Row]:
        self.suspensions[suspension.uid] = suspension
        return [MetaRow(f"{SUSPENSION}{suspension.uid}", _encode(suspension).decode())]

    def drop_suspension(self, uid: int) -> list[Row]:
        return [Drop("meta", (f"{SUSPENSION}{uid}",))] if self.suspensions.pop(uid, None) else []

    def restart(self, counting: Counting) -> list[Row]:
        self.counting = counting
        return [MetaRow(COUNTING, " ".join(map(str, msgspec.structs.astuple(counting))))]

    def set_derived(self) -> list[Row]:
        self.is_derived = True
        return [MetaRow(DERIVED, "1")]


def _key(health: Health) -> str:
    return f"{HEALTH}{health.uid} {health.node_id}"


def _attempt_key(failed: Execution) -> str:
    return f"{ATTEMPT}{failed.run_id} {failed.node_id}"
