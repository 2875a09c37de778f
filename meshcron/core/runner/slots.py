"""Counts the slots in use by job, and keeps some for jobs that have none, so that a job that hangs cannot take all."""

from __future__ import annotations

from collections.abc import Collection

from msgspec import Struct

from meshcron.core.effects import Alarm
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Spec
from meshcron.domain.reasons import most_slots

KEPT_ONE_IN = 8
"""One in this many slots is kept for jobs that have no slot, rounded down."""

WARN_EVERY_US = 3600 * SECOND_US
"""The minimum time between two log lines about a shortage of slots, which can last for weeks."""


class _Share(Struct):
    """The slots of one job."""

    count: int
    spec: Spec
    """The newest revision that this machine has seen. It has the job's current name."""


class Slots:
    """The slots of this machine. An execution has one while it is `starting` or `running`."""

    def __init__(self, total: int) -> None:
        self.total = total
        self.kept = total // KEPT_ONE_IN
        self.used = 0
        """May exceed `total` if the agent has adopted processes after a restart with fewer slots."""
        self._uids: dict[str, int] = {}
        """The job of each execution that has a slot."""
        self._shares: dict[int, _Share] = {}
        self._silent_until_boot_us = 0

    def take(self, execution_id: str, spec: Spec) -> None:
        self.used += 1
        self._uids[execution_id] = spec.uid
        if share := self._shares.get(spec.uid):
            share.count += 1
            self.note_revision(spec)
        else:
            self._shares[spec.uid] = _Share(1, spec)

    def release(self, execution_id: str) -> int:
        """Free the slot of an execution, and return the uid of its job."""
        self.used -= 1
        uid = self._uids.pop(execution_id)
        self._shares[uid].count -= 1
        if not self._shares[uid].count:
            del self._shares[uid]
        return uid

    def note_revision(self, spec: Spec) -> None:
        """Follow the renaming of a job that has slots."""
        if (share := self._shares.get(spec.uid)) and spec.revision > share.spec.revision:
            share.spec = spec

    def execution_ids(self) -> Collection[str]:
        return self._uids

    # Who may start

    @property
    def has_free(self) -> bool:
        return self.used < self.total

    @property
    def is_short(self) -> bool:
        """Whether no slots are free except kept ones."""
        return self.used >= self.total - self.kept

    def has_job(self, uid: int) -> bool:
        return uid in self._shares

    def blocks(self, uid: int) -> bool:
        """Whether a job must not start another execution, even in a free slot."""
        return uid in self._shares and self.kept > 0 and self.is_short

    # Who has the most

    def shortage_note(self) -> str:
        """Name the job that has the most slots, as the end of a reason; "" unless slots are short."""
        if not self.is_short:
            return ""
        largest = self._largest()
        return most_slots(largest.spec.job, largest.count, self.total)

    def _largest(self) -> _Share:
        """Among equals, this is the job that has had slots for the longest time."""
        return max(self._shares.values(), key=lambda share: share.count)

    def warn_of_wait(self, turn: Turn) -> None:
        """Log that runs wait, if one job has more slots than are kept. A burst of different jobs is no problem."""
        if turn.now.boot_us < self._silent_until_boot_us:
            return
        usual = max(1, self.kept)
        overlapping = self.used - len(self._shares)  # checked first, to spare a burst the search
        if overlapping >= usual and self._largest().count > usual:
            self._warn("runs wait for a slot", self.shortage_note(), turn)

    def warn_of_skip(self, note: str, turn: Turn) -> None:
        self._warn("a run got no slot in time", note, turn)

    def _warn(self, problem: str, note: str, turn: Turn) -> None:
        if note and turn.now.boot_us >= self._silent_until_boot_us:
            self._silent_until_boot_us = turn.now.boot_us + WARN_EVERY_US
            remedy = "If its runs hang, kill them, and set --timeout or --concurrency forbid"
            turn.at_once(Alarm("slots", f"{problem}{note}. {remedy}"))
