"""Counts the slots in use by job and by user, so that neither a job that hangs nor a user can take all."""

from __future__ import annotations

from collections.abc import Collection

from msgspec import Struct

from meshcron.core.effects import Alarm
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Spec
from meshcron.domain.reasons import most_slots, user_slots

KEPT_ONE_IN = 8
"""One in this many slots is kept for jobs that have no slot, rounded down. As many are kept from the users."""

SHARED_ONE_IN = 4
"""One in this many slots is divided equally among the users in `run_as`."""

NO_USER = ""
"""Stands for all jobs that do not run as a user in `run_as`: those of the agent's own user, and those in containers."""

WARN_EVERY_US = 3600 * SECOND_US
"""The minimum time between two log lines about a shortage of slots, which can last for weeks."""


class _JobSlots(Struct):
    """The slots of one job."""

    count: int
    spec: Spec
    """The newest revision that this machine has seen. It has the job's current name."""


class Slots:
    """The slots of this machine. An execution has one while it is `starting` or `running`."""

    def __init__(self, total: int, users: Collection[str] = ()) -> None:
        """`users` are those in the setting `run_as`, except the agent's own."""
        self.total = total
        self._kept_from_users = min(total - 1, max(1, total // KEPT_ONE_IN))
        self.used = 0
        """May exceed `total` if the agent has adopted processes after a restart with fewer slots."""
        self._specs: dict[str, Spec] = {}
        """The Spec of each execution that has a slot."""
        self._jobs: dict[int, _JobSlots] = {}
        self._silent_until_boot_us = 0
        self.share_among(users)

    def share_among(self, users: Collection[str]) -> None:
        """Give each user a share, and count the slots in use for these users."""
        self._used_by = dict.fromkeys((NO_USER, *users), 0)
        for spec in self._specs.values():
            self._used_by[self.user_of(spec)] += 1
        user_count, shared = len(self._used_by) - 1, max(1, self.total // SHARED_ONE_IN)
        self._share = max(1, shared // max(1, user_count))
        self._other_shares = min(shared, (user_count - 1) * self._share)

    def take(self, execution_id: str, spec: Spec) -> None:
        self.used += 1
        self._used_by[self.user_of(spec)] += 1
        self._specs[execution_id] = spec
        if job := self._jobs.get(spec.uid):
            job.count += 1
            self.note_revision(spec)
        else:
            self._jobs[spec.uid] = _JobSlots(1, spec)

    def release(self, execution_id: str) -> int:
        """Free the slot of an execution, and return the uid of its job."""
        self.used -= 1
        spec = self._specs.pop(execution_id)
        self._used_by[self.user_of(spec)] -= 1
        self._jobs[spec.uid].count -= 1
        if not self._jobs[spec.uid].count:
            del self._jobs[spec.uid]
        return spec.uid

    def note_revision(self, spec: Spec) -> None:
        """Follow the renaming of a job that has slots."""
        if (job := self._jobs.get(spec.uid)) and spec.revision > job.spec.revision:
            job.spec = spec

    def execution_ids(self) -> Collection[str]:
        return self._specs

    def user_of(self, spec: Spec) -> str:
        """Return the user for whom the slots of a job count."""
        return spec.run_as_user if spec.run_as_user in self._used_by and not spec.container else NO_USER

    # Who may start

    @property
    def has_free(self) -> bool:
        return self.used < self.total

    def _free_for(self, user: str) -> int:
        """Return how many of the free slots the jobs of a user may take."""
        free = self.total - self.used
        if user == NO_USER:
            return max(0, free)
        left_to_users = self.total - self._kept_from_users - (self.used - self._used_by[NO_USER])
        within_share = min(self._share - self._used_by[user], left_to_users, free)
        beyond_share = free - self._kept_from_users - self._other_shares
        return max(0, within_share, beyond_share)

    def _kept(self, user: str) -> int:
        """Return how many of the slots that a user has or may take are kept for the user's jobs that have none."""
        return (self._used_by[user] + self._free_for(user)) // KEPT_ONE_IN

    def is_short(self, user: str) -> bool:
        """Whether no slots are free for a user except kept ones."""
        return self._free_for(user) <= self._kept(user)

    def has_job(self, uid: int) -> bool:
        return uid in self._jobs

    def blocks_user(self, user: str) -> bool:
        """Whether no job of a user may start, even in a free slot."""
        return user != NO_USER and not self._free_for(user)

    def blocks(self, spec: Spec) -> bool:
        """Whether a job must not start another execution, even in a free slot."""
        user = self.user_of(spec)
        return self.blocks_user(user) or (spec.uid in self._jobs and self._kept(user) > 0 and self.is_short(user))

    # Who has the most

    def shortage_note(self, user: str = NO_USER) -> str:
        """Say who has the slots, as the end of the reason of a user's run; "" unless slots are short for that user.

        A user in `run_as` may not see the jobs of others, so their note names no job.
        """
        if not self.is_short(user):
            return ""
        return self._largest_note() if user == NO_USER else user_slots(user, self._used_by[user], self.total)

    def shortage_notes(self) -> dict[str, str]:
        """Return the note of each user."""
        return {user: self.shortage_note(user) for user in self._used_by}

    def _largest_note(self) -> str:
        largest = self._largest()
        return most_slots(largest.spec.job, largest.count, self.total)

    def _largest(self) -> _JobSlots:
        """Among equals, this is the job that has had slots for the longest time."""
        return max(self._jobs.values(), key=lambda job: job.count)

    def warn_of_wait(self, turn: Turn) -> None:
        """Log that runs wait, if one job has more slots than are kept. A burst of different jobs is no problem."""
        if turn.now.boot_us < self._silent_until_boot_us:
            return
        usual = max(1, self.total // KEPT_ONE_IN)
        overlapping = self.used - len(self._jobs)  # checked first, to spare a burst the search
        if overlapping >= usual and self._largest().count > usual:
            self._warn("runs wait for a slot", self._largest_note(), turn)

    def warn_of_skip(self, note: str, turn: Turn) -> None:
        self._warn("a run got no slot in time", note, turn)

    def _warn(self, problem: str, note: str, turn: Turn) -> None:
        if note and turn.now.boot_us >= self._silent_until_boot_us:
            self._silent_until_boot_us = turn.now.boot_us + WARN_EVERY_US
            remedy = "If its runs hang, kill them, and set --timeout or --concurrency forbid"
            turn.at_once(Alarm("slots", f"{problem}{note}. {remedy}"))
