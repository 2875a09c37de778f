"""A catalog that tests feed entry by entry. After each entry, loading its disk must give the state in memory."""

from __future__ import annotations

from collections import Counter
from typing import Any, Literal

import msgspec

from meshcron.core.catalog.catalog import Catalog
from meshcron.core.catalog.entry_context import Applied
from meshcron.core.catalog.state.readable import ReadableState
from meshcron.core.catalog.state.state import State
from meshcron.core.leader.scheduling.pairing import Pairing
from meshcron.core.ledger.interface import Committed
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Execution, Job, Trigger
from meshcron.domain.notices import SOMETIMES_OFFLINE
from meshcron.formats import entries
from meshcron.formats.entries import UNCHANGED, Entry, Intent
from meshcron.formats.messages import ResultItem, ResultKind
from meshcron.formats.pending import Pending, WaitingRun
from meshcron.formats.protocol import FIRST, PROTOCOL
from meshcron.formats.rows import Row
from tests.unit.core.disk import CLUSTER, START_WALL_US, TOKEN, Disk, contents, ending, member, second, shown


class Book:
    """A catalog with its rows on a fake disk. The test applies entries to it, as the replicated log would.

    It uses the newest protocol. Only a test of an upgrade, or of the replay of old logs, passes an older one.
    """

    def __init__(self, members: int = 1, protocol: int = PROTOCOL, catalog: type[Catalog] = Catalog) -> None:
        self.disk = Disk()
        self.state = ReadableState()
        self.index = 0
        self.log: list[Entry] = []
        self.rows: list[Row] = []
        """The rows of the last entry."""
        self.wrote: list[list[bytes]] = []
        """The rows of each entry, encoded and sorted."""
        self._catalog = catalog(self.state)
        self.apply(entries.Formed(CLUSTER, member(1), (TOKEN,)))
        if protocol > FIRST:
            self.apply(entries.ProtocolVersion(protocol))
        for number in range(2, members + 1):
            self.apply(entries.MemberPut(member(number)))

    def apply(self, entry: Entry) -> Applied:
        """Apply one entry, after encoding and decoding it as the log does."""
        self.index += 1
        self.log.append(entry)
        decoded = entries.decode(entries.encode(entry))
        assert decoded == entry
        applied, written = self._catalog.apply(Committed(self.index, 1, self.index, decoded))
        self.rows = written
        self.disk.write(written)
        self.wrote.append(sorted(msgspec.msgpack.encode(row) for row in written))
        assert contents(State.load(self.disk.load())) == contents(self.state)
        self._check_recorded()
        return applied

    def _check_recorded(self) -> None:
        """Check that each job's count of records matches the disk. Pruned jobs are left out."""
        kept = Counter(one.uid for one in self.disk.executions() if one.status.final)
        pruned = {entry.uid for entry in self.log if isinstance(entry, entries.Prune)}
        for uid in self.state.jobs.keys() - pruned:
            recorded = self.state.jobs[uid].recorded
            assert recorded == kept[uid], f"job {uid} counts {recorded} records and has {kept[uid]}"

    def restart(self) -> None:
        """Discard the state in memory, and reload it from the disk."""
        self.state = ReadableState.load(self.disk.load())
        self._catalog = type(self._catalog)(self.state)

    # entries, built from the current state as a leader would build them

    def put(self, name: str = "job", *, cursor: int = 0, **fields: Any) -> Applied:
        """Store a job with its cursor at second `cursor` and its next tick a second later."""
        old = self.state.named(name)
        return self.apply(
            entries.JobPut(
                job=Job(**{"name": name, "schedule": "* * * * * *", "command": "true", **fields}),
                seen_revision=old.revision if old else 0,
                seen_cursor_wall_us=old.cursor_wall_us if old else 0,
                wall_us=second(cursor),
                cursor_wall_us=second(cursor),
                next_wall_us=second(cursor + 1),
            )
        )

    def make_laptop(self, number: int) -> None:
        """Give a member `sometimes_offline`."""
        self.apply(entries.MemberTags((entries.Described(number, {}, {SOMETIMES_OFFLINE: "true"}),)))

    def intent(
        self,
        tick: int,
        name: str = "job",
        *,
        trigger: Trigger = "schedule",
        attempt: int = 1,
        targets: tuple[int, ...] = (1,),
        moves: bool = True,
        revision: int = 0,
        epoch: int = 0,
        run_id: str = "",
        pending_key: str = "",
        reason: str = "",
        env: dict[str, str] | None = None,
        down: tuple[int, ...] = (),
    ) -> Intent:
        """Build the intent that launches the tick of second `tick`. With `moves` it advances the cursor."""
        job = self.state.named(name)
        assert job is not None
        return Intent(
            job.uid,
            revision or job.revision,
            epoch,
            second(tick),
            attempt,
            trigger,
            second(tick),
            second(tick + 120),
            targets,
            second(tick + 1) if moves else UNCHANGED,
            run_id,
            pending_key,
            reason,
            env,
            down,
        )

    def launch(self, tick: int, name: str = "job", **how: Any) -> Applied:
        return self.apply(self.intents(self.intent(tick, name, **how)))

    def launch_pending(self, key: str, **how: Any) -> Applied:
        """Launch the waiting run with this key."""
        return self.apply(self.intents(self.pending_intent(key, **how)))

    def pending_intent(self, key: str, **how: Any) -> Intent:
        """Build the intent that launches the waiting run with this key."""
        row = self.state.waiting[key]
        name = self.state.jobs[row.uid].job.name
        return self.intent(
            (row.scheduled_wall_us - START_WALL_US) // SECOND_US,
            name,
            trigger=row.trigger,
            attempt=row.attempt,
            moves=False,
            run_id=row.run_id,
            pending_key=key,
            env=None if row.has_machine else row.env,
            **how,
        )

    def queue(
        self,
        tick: int,
        kind: Literal["queued", "replace", "lock"] = "queued",
        *,
        name: str = "job",
        moves: bool = True,
        epoch: int = 0,
    ) -> Applied:
        """Queue the tick of second `tick` behind the open run. Without `moves` it is a manual run."""
        job = self.state.named(name)
        assert job is not None
        return self.apply(
            entries.Queued(
                uid=job.uid,
                revision=job.revision,
                epoch=epoch,
                tick_wall_us=second(tick),
                next_wall_us=second(tick + 1) if moves else UNCHANGED,
                kind=kind,
                trigger="schedule" if moves else "manual",
            )
        )

    def pairing(self, name: str = "child", *, at: int = 50) -> entries.Paired:
        """Build the decision about the oldest arrival of a job with several parents, at second `at`."""
        return Pairing(self.state, self.state.jobs[self.uid(name)], second(at)).decide()

    def pair(self, name: str = "child", *, at: int = 50) -> None:
        """Decide about all arrivals of a job with several parents."""
        while self.uid(name) in self.state.unpaired:
            assert self.apply(self.pairing(name, at=at)).outcome is None

    def intents(self, *items: Intent) -> entries.Intents:
        return entries.Intents(second(0), second(0), 0, items, "a call")

    def end(
        self, execution: Execution, kind: ResultKind = "ended", *, success: bool = True, at: int = 50, reason: str = ""
    ) -> Applied:
        """Apply the result of an execution, committed at second `at`."""
        return self.apply(self.result(execution, kind, success=success, at=at, reason=reason))

    @staticmethod
    def result(
        execution: Execution, kind: ResultKind = "ended", *, success: bool = True, at: int = 50, reason: str = ""
    ) -> entries.Results:
        item = ResultItem(
            execution_id=execution.id,
            kind=kind,
            reason=reason,
            success=success and kind == "ended",
            started_wall_us=second(at - 1),
            ending=ending(0 if success else 1, finished_wall_us=second(at)) if kind in ("ended", "timeout") else None,
        )
        return entries.Results(second(at), (item,))

    # results

    @property
    def waiting(self) -> list[WaitingRun]:
        """The runs that wait, by key."""
        return [run for _, run in sorted(self.state.waiting.items())]

    @property
    def pending(self) -> dict[str, Pending]:
        """The waiting runs and their bookkeeping."""
        return {key: value for values in self.state.pending.values() for key, value in values.items()}

    @property
    def records(self) -> list[tuple[int, str, str]]:
        """The job history as (second of the tick, status, reason), oldest first."""
        return [shown(one) for one in self.disk.executions()]

    def uid(self, name: str = "job") -> int:
        job = self.state.named(name)
        assert job is not None
        return job.uid
