"""Plays the parents of one child on a bare catalog, so that months take a moment. Every run succeeds after a second."""

from __future__ import annotations

from datetime import datetime
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from meshcron.core.catalog.state.readable import ReadableState
from meshcron.core.leader.scheduling.pairing import Pairing
from meshcron.core.ledger.interface import Committed
from meshcron.core.parents import ended_orders
from meshcron.core.schedule.job_schedule import job_schedule, logical_text
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Job
from meshcron.domain.run_variables import LOGICAL_TIME
from meshcron.formats import entries
from meshcron.formats.messages import ResultItem
from meshcron.formats.protocol import PROTOCOL
from meshcron.migrations.catalog import MigratingCatalog
from tests.unit.core.disk import CLUSTER, TOKEN, ending, member

ZONE = "Europe/Berlin"


def wall_us(text):
    return int(datetime.fromisoformat(text).replace(tzinfo=ZoneInfo(ZONE)).timestamp()) * SECOND_US


def local(time_us):
    return datetime.fromtimestamp(time_us // SECOND_US, ZoneInfo(ZONE))


class Family:
    """The parents a, b, c and so on have the schedules in a text, separated by `|`."""

    def __init__(self, schedules, created_us, protocol=PROTOCOL):
        self.state, self.now_us, self._index = ReadableState(), created_us, 0
        self._catalog = MigratingCatalog(self.state)
        self.starts = []
        """For each start of the child: the scheduled time of the run that it followed, and its own logical time."""
        self._apply(entries.Formed(CLUSTER, member(1), (TOKEN,)))
        self.upgrade(protocol)
        self._parents = [
            self._put(name, text.strip()) for name, text in zip("abcd", schedules.split("|"), strict=False)
        ]
        self.child = self._put("child", "@manually", tuple(one.job.name for one in self._parents))

    def upgrade(self, protocol=PROTOCOL):
        self._apply(entries.ProtocolVersion(protocol))

    def edit(self, name, **changes):
        """Change a job, as the leader does."""
        old = self.state.named(name)
        job = replace(old.job, **changes)
        self._apply(
            entries.JobPut(
                job=job,
                seen_revision=old.revision,
                seen_cursor_wall_us=old.cursor_wall_us,
                wall_us=self.now_us,
                cursor_wall_us=self.now_us,
                next_wall_us=0,
                boundaries=ended_orders(self.state, old.job, job),
            )
        )
        self._parents = [self.state.jobs[parent.uid] for parent in self._parents]
        self.child = self.state.named("child")

    def play(self, until_us, without=()):
        """Run the parents up to a time. Their scheduled times in `without` have no success."""
        ticks = []
        for parent in self._parents:
            schedule, tick = job_schedule(parent.job, parent.created_wall_us), self.now_us
            while (tick := schedule.next_after(tick)) and tick <= until_us:
                ticks.append((tick, parent.uid))
        for tick, uid in sorted(ticks):
            if tick not in without:
                self._run(self.state.jobs[uid], tick)
        self.now_us = until_us

    def _apply(self, entry):
        self._index += 1
        applied, _ = self._catalog.apply(Committed(self._index, 1, self._index, entry))
        assert not isinstance(applied.outcome, Exception), applied.outcome

    def _put(self, name, schedule, parents=()):
        job = Job(
            name=name, schedule=schedule, command="true", timezone=ZONE * ("TZ=" not in schedule), parent_jobs=parents
        )
        times = {"wall_us": self.now_us, "cursor_wall_us": self.now_us, "next_wall_us": 0}
        self._apply(entries.JobPut(job=job, seen_revision=0, seen_cursor_wall_us=0, **times))
        return self.state.named(name)

    def _run(self, job, tick):
        env, end_us = {LOGICAL_TIME: logical_text(job.job, job.created_wall_us, tick)}, tick + SECOND_US
        intent = entries.Intent(job.uid, job.revision, 0, tick, 1, "schedule", tick, end_us, (1,), end_us, env=env)
        self._apply(entries.Intents(tick, tick, 0, (intent,), ""))
        (id_,) = job.open_ids
        item = ResultItem(execution_id=id_, kind="ended", success=True, ending=ending(finished_wall_us=end_us))
        self._apply(entries.Results(end_us, (item,)))
        while self.state.unpaired:
            self._apply(Pairing(self.state, self.child, end_us).decide())
        for run in list(self.state.waiting_for(self.child.uid)):
            self.starts.append((tick, run.env[LOGICAL_TIME]))
            self.state.remove_pending(run)
