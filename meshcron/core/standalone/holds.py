"""What this machine stores about one standalone job: the definition, and the mark of how far it has got."""

from __future__ import annotations

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.meta_rows import json_text
from meshcron.core.runner.specs import spec_digest, spec_of
from meshcron.core.schedule.quiet import Quiet, quiet_of_job, quiet_of_pause
from meshcron.core.tick_rules import REPEAT_US, Decided
from meshcron.core.turn import Turn
from meshcron.domain.job_fields import BLANK_JOB
from meshcron.domain.pauses import Paused
from meshcron.domain.standalone import Counts, LastResult
from meshcron.formats.messages import Definition, Report
from meshcron.formats.rows import Drop, LogCut, StandaloneRow

MARK = "mark "
DEFINITION = "job "
"""The key prefixes of the rows. The job's uid follows."""


class Mark(Struct, omit_defaults=True):
    """A job's state on this machine. It is written with every start, so no tick starts twice."""

    uid: int
    cluster: str
    node_id: str
    grant: int
    digest: int = 0
    """The digest under which the leader has listed the stored definition."""
    cursor_wall_us: int = 0
    next_wall_us: int = 0
    decided: Decided = Decided()
    number: int = 0
    counts: Counts = Counts()
    """The number and the counts of the last report."""
    running: dict[str, Report] = {}
    """The start of each unfinished execution, by id."""
    last: LastResult | None = None
    paused: Paused | None = None
    stage: str = "active"
    """Then `leaving` until the last run has ended, and then `released`."""
    recorded_index: int = 0
    """The log index up to which a replica must be to have the records of all acknowledged reports."""
    former_name: str = ""
    """The job's name, once its definition is erased."""

    @property
    def last_run_wall_us(self) -> int:
        """The latest tick that the machine has started; 0 = none."""
        ticks = [start.tick_wall_us for start in self.running.values()]
        return max([self.last.scheduled_wall_us if self.last else 0, *ticks])


class Hold:
    """One standalone job on this machine. Without a definition, it starts nothing and only reports."""

    def __init__(self, mark: Mark, definition: Definition | None = None) -> None:
        self.mark = mark
        self.sent_number = mark.number
        """No later report has left this machine. If the leader has one, the disk was rolled back."""
        self.state = JobState(BLANK_JOB, mark.uid, 0, 0, 0, mark.cursor_wall_us, mark.next_wall_us)
        """The position in the schedule, in the form that the tick rules read."""
        self.state.decided = mark.decided
        self.definition: Definition | None = None
        if definition is not None:
            self._use(definition)

    @staticmethod
    def load(mark: str, definition: str) -> Hold:
        decode = msgspec.json.decode
        return Hold(decode(mark, type=Mark), decode(definition, type=Definition) if definition else None)

    def _use(self, new: Definition) -> None:
        self.definition = new
        self.state.job, self.state.revision, self.state.created_wall_us = new.job, new.revision, new.created_wall_us
        self.spec = spec_of(new.job, new.uid, new.revision, new.secrets)
        self.spec_digest = spec_digest(self.spec)

    def define(self, new: Definition, turn: Turn) -> None:
        """Store a definition. Its current pauses apply at once, even if this machine's clock is behind."""
        now_us = turn.now.wall_us
        pauses = tuple((since if until else min(since, now_us), until) for since, until in new.pauses)
        parts = {
            tag: replace(part, since_wall_us=min(part.since_wall_us, now_us)) for tag, part in new.paused_parts.items()
        }
        new = replace(new, pauses=pauses, paused_parts=parts)
        if self.definition is not None and self.definition.secrets != new.secrets:
            turn.write(LogCut(0, erase=True))
        self._use(new)
        turn.write(StandaloneRow(f"{DEFINITION}{new.uid}", json_text(new)))

    def undefine(self, turn: Turn) -> None:
        """Stop the job, and erase its command and its secrets from the disk."""
        if self.definition is not None:
            self.mark.former_name, self.definition, self.state.next_wall_us = self.definition.job.name, None, 0
            turn.write(Drop("standalone", (f"{DEFINITION}{self.mark.uid}",)), LogCut(0, erase=True))

    def save(self, turn: Turn) -> None:
        mark, state = self.mark, self.state
        mark.cursor_wall_us, mark.next_wall_us, mark.decided = state.cursor_wall_us, state.next_wall_us, state.decided
        turn.write(StandaloneRow(f"{MARK}{mark.uid}", json_text(mark)))

    def jump(self, cursor_wall_us: int, since_wall_us: int) -> None:
        """Move the cursor over times that were not decided, or back. The next decided range starts at `since`."""
        if cursor_wall_us != self.state.cursor_wall_us:
            self.state.decided = self.state.decided_after(cursor_wall_us, since_wall_us)
            self.state.cursor_wall_us = cursor_wall_us

    def undo_step_back(self, leader_wall_us: int) -> None:
        """Move the cursor to the last tick before this machine's clock was set back, so that the job's next machine
        does not repeat it. Ticks far ahead of the leader's clock do not count, because they would hold up the job."""
        ends = [last for _, last in self.state.decided.ranges if last <= leader_wall_us + REPEAT_US]
        self.state.cursor_wall_us = max([self.state.cursor_wall_us, *ends])

    def quiet(self, state: JobState, wall_us: int) -> Quiet | None:
        """Return the pause, blackout or calendar day that suppresses the job on this machine at `wall_us`."""
        assert self.definition is not None
        of_tags = (part for tag, part in self.definition.paused_parts.items() if tag)
        pauses = (quiet_of_pause(part, wall_us) for part in (self.mark.paused, *of_tags))
        return quiet_of_job(self.definition, state.job, wall_us) or next(filter(None, pauses), None)

    def allocate_number(self, wall_us: int) -> int:
        """Allocate a number. It follows the clock, so that a disk that was rolled back does not reuse old ones."""
        self.mark.number = max(self.mark.number + 1, wall_us)
        return self.mark.number

    def stamp_report(self, report: Report, wall_us: int) -> Report:
        """Complete a report as the job's newest."""
        self.mark.counts += report.own_counts
        return replace(
            report,
            number=self.allocate_number(wall_us),
            counts=self.mark.counts,
            cursor_wall_us=self.state.cursor_wall_us,
            paused=self.mark.paused,
        )
