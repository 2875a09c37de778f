"""Standalone jobs: the machines that hold them, and the options that they cannot have.

A *holder* is a machine that stores a standalone job and starts it by its own clock, with or without a leader.
"""

from __future__ import annotations

import re
from typing import Annotated, Literal

from msgspec import Meta, Struct

from meshcron.domain.model import Job, lowest_count
from meshcron.domain.pauses import Paused
from meshcron.domain.reasons import MERGED
from meshcron.errors import InvalidRequest

JOBS_MAX = 1000
"""The maximum number of standalone jobs in a cluster. One message lists all that a machine holds."""

NOT_POSSIBLE = "is not possible for a standalone job"
"""The words with which an option that needs the cluster is refused."""

STARTS_NO_MORE = "stopped"
"""The reason in the report of a leaving machine that has stopped a job's schedule, and waits for its runs to end."""

Count = Annotated[int, Meta(ge=0, le=1 << 40)]

_MERGED = re.compile(re.escape(MERGED) + r"([0-9]+) succeeded, ([0-9]+) failed, ([0-9]+) skipped")


class Counts(Struct, frozen=True, array_like=True):
    """How many scheduled times of a job have succeeded, failed and were skipped on one machine."""

    succeeded: Count = 0
    failed: Count = 0
    skipped: Count = 0

    def __add__(self, other: Counts) -> Counts:
        return Counts(self.succeeded + other.succeeded, self.failed + other.failed, self.skipped + other.skipped)

    def __sub__(self, other: Counts) -> Counts:
        return Counts(self.succeeded - other.succeeded, self.failed - other.failed, self.skipped - other.skipped)

    @property
    def merged_reason(self) -> str:
        """The reason of the record that stands for these runs."""
        return f"{MERGED}{self.succeeded} succeeded, {self.failed} failed, {self.skipped} skipped"


def merged_counts(reason: str) -> Counts | None:
    """The runs that a record with this reason stands for; None if it is not a merged record."""
    found = _MERGED.fullmatch(reason)
    return Counts(*map(int, found.groups())) if found else None


class SkipRecord(Struct, frozen=True, array_like=True):
    """A history record of skipped ticks, which the next ones extend if they have the same reason."""

    index: int
    from_wall_us: int
    count: int
    reason: str


class Holder(Struct, frozen=True, omit_defaults=True):
    """What the cluster knows about one standalone job on one machine."""

    uid: int
    member: int
    node_id: str
    name: str
    stage: Literal["waiting", "active", "leaving"]
    """A `leaving` machine may still start the job. Until it confirms that it has stopped, new ones are `waiting`."""
    since_wall_us: int
    """The job's current definition applies to later ticks."""
    grant: int = 0
    """Identifies the entry by which it became active. Reports about an earlier time as a holder are ignored."""
    decided: tuple[tuple[int, int], ...] = ()
    """The ranges of times that the job had decided by then. A machine without a mark starts with them."""
    is_new: bool = False
    """True while it is certain that the machine has started no later tick, even under an earlier node id."""
    number: int = 0
    counts: Counts = Counts()
    reported_wall_us: int = 0
    """The number, the counts and the cursor of the last report that was applied."""
    due_wall_us: int = 0
    """The oldest tick that has passed without a report; 0 = none. The machine may have run it."""
    is_silent: bool = False
    """True once `due_wall_us` is older than the start deadline, and receivers were notified."""
    failure: str = ""
    """The status of the machine's last finished run if that has failed; otherwise ""."""
    paused: Paused | None = None
    """The pause that a user has set on the machine itself."""
    skip: SkipRecord | None = None
    """The machine's newest record, if it is one of skipped ticks."""
    job_name: str = ""
    """Kept here, because a machine may still run a job that was deleted."""
    first_wall_us: int | None = None
    """The job's next tick at `since_wall_us` (0 = none), if an edit of its jitter may have moved that tick."""
    has_stopped: bool = False
    """True if a leaving machine has confirmed that it starts no further tick, so none needs a report."""


class LastResult(Struct, frozen=True, array_like=True):
    """How a machine's last scheduled run of a standalone job ended."""

    status: str
    reason: str
    scheduled_wall_us: int
    finished_wall_us: int
    exit_code: int | None


class LocalJob(Struct, frozen=True, kw_only=True):
    """A standalone job as its own machine knows it, even without the cluster."""

    job: Job
    next_wall_us: int
    """0 = never."""
    suppressed: str
    """Why the next run will be skipped, such as a pause; "" if it will start."""
    paused: Paused | None
    """The pause that a user has set on this machine."""
    running: int
    last: LastResult | None
    unreported: int
    """The number of results and records of skipped runs that the cluster does not have yet."""


class PauseLocally(Struct, frozen=True):
    """Pause or resume standalone jobs on this machine, without the cluster. The response is their names."""

    name: str
    """"" = all of them."""
    pause: Paused | None
    """None = resume."""


def check_standalone(job: Job) -> None:
    """Raise InvalidRequest if a standalone job has an option that needs the cluster."""
    if not job.standalone:
        return
    others = "depends on other machines"
    refused = (
        ("tags", lowest_count(job.tags), "a count lets the leader choose among machines"),
        ("lock", job.lock, "only the leader knows who holds a lock"),
        ("parent_jobs", job.parent_jobs, "only the leader knows when a parent has finished"),
        ("needs", job.needs, f"it {others}"),
        ("wake", job.wake, f"it {others}"),
        ("max_parallel", job.max_parallel, f"it {others}"),
        ("reboots", job.reboots, "the leader decides when a machine may reboot"),
        ("only_if", job.only_if, "the leader repeats the check, and decides when the command starts"),
        ("concurrency", job.concurrency in ("queue", "replace"), f"{job.concurrency} makes runs wait at the leader"),
        ("on_lost", job.on_lost == "rerun", "a machine that is cut off would run it twice"),
        ("retry_on", job.retry_on == "other", f"it {others}"),
        ("ephemeral", job.ephemeral, "only the leader can delete a job"),
        ("schedule", job.runs_at_boot, "the leader starts @reboot jobs"),
    )
    for key, is_set, why in refused:
        if is_set:
            raise InvalidRequest(key, f"{NOT_POSSIBLE}: {why}", "change it, or turn standalone off")
