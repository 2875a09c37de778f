"""Random, mostly plausible logs with all kinds of entries, for the property tests of state and catalog."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
from hypothesis import strategies as st
from msgspec.structs import replace

from meshcron.core.catalog.state.job_state import JobState
from meshcron.domain.constants import SECOND_US
from meshcron.domain.event_types import DEFAULT_EVENTS
from meshcron.domain.model import Execution, Resource, Token
from meshcron.domain.notices import NotifyRule, Receiver
from meshcron.formats import entries
from meshcron.formats.messages import AGENT_WAS_AWAY, ResultKind, StartedItem
from meshcron.formats.protocol import FIRST, OLDEST, PROTOCOL
from tests.unit.core.book import Book
from tests.unit.core.disk import START_WALL_US, member, second

NAMES = ("a", "b", "c")
POLICIES = ("allow", "forbid", "queue", "replace")
WHENS = ("success", "failure", "always")
KINDS: tuple[ResultKind, ...] = ("ended", "ended", "ended", "timeout", "killed", "failed", "lost", "skipped")

Draw = st.DataObject


class RandomLog:
    """Applies random entries to a `Book` with two members. Most logs begin at the newest protocol."""

    def __init__(self, data: Draw) -> None:
        self._data = data
        self.book = Book(members=2, protocol=self._pick((PROTOCOL, PROTOCOL, PROTOCOL, OLDEST, FIRST)))

    def write(self, steps: int) -> None:
        acts = [self._put, self._launch, self._launch, self._launch_pending, self._launch_pending, self._end, self._end]
        acts += [self._end, self._started, self._delete, self._stop, self._pause, self._prune, self._skip, self._queue]
        acts += [
            self._set_protocol,
            self._step_clock,
            self._reseat,
            self._token,
            self._resource,
            self._noop,
            self._change_roster,
            self._pair,
        ]
        if focus := self._pick((None, self._notification_steps, self._parent_steps)):
            acts = focus()
        for _ in range(steps):
            self._pick(acts)()

    def _pick(self, some: Any) -> Any:
        return self._data.draw(st.sampled_from(some))

    def _coin_flip(self) -> bool:
        return bool(self._data.draw(st.booleans()))

    def _job(self) -> JobState | None:
        jobs = sorted(self.book.state.jobs.items())
        return self._pick(jobs)[1] if jobs else None

    def _open(self) -> Execution | None:
        found = sorted(self.book.state.open.items())
        return self._pick(found)[1] if found else None

    @staticmethod
    def _cursor(job: JobState) -> int:
        return (job.cursor_wall_us - START_WALL_US) // SECOND_US

    # jobs

    def _put(self) -> None:
        name = self._pick(NAMES)
        old = self.book.state.named(name)
        parents = tuple(other for other in NAMES if other < name and self.book.state.named(other) and self._coin_flip())
        self.book.put(
            name,
            cursor=self._cursor(old) if old else 0,
            command=self._pick(("true", "false")),
            disabled=self._pick((False, False, True)),
            concurrency=self._pick(POLICIES),
            retries=self._pick((0, 2)),
            catch_up=self._pick(("skip", "latest", "all")),
            retry_delay_us=self._pick((0, SECOND_US)),
            on_lost=self._pick(("lost", "rerun")),
            parent_jobs=parents,
            owner_email=self._pick(("", "ann@example.org")),
            notify=self._pick((None, NotifyRule(to=("ops",), after=2), NotifyRule(on=("output", "long")))),
            when=self._pick(WHENS),
            lock=self._pick(("", "", "db", "files")),
        )

    def _delete(self) -> None:
        if job := self._job():
            stale = self._pick((0, 0, 1))
            self.book.apply(entries.JobDelete(job.uid, job.revision - stale))

    # ticks

    def _launch(self) -> None:
        job = self._job()
        if job is None:
            return
        targets = self._pick(((), (1,), (2,), (1, 2)))
        trigger = self._pick(("schedule", "manual"))  # a tick must advance the cursor, or it is decided twice
        targets = self._pick(((), (1,), (2,), (1, 2)))
        intent = self.book.intent(
            self._cursor(job) + self._pick((1, 1, 2, 0)),
            job.job.name,
            epoch=job.epoch,
            targets=targets,
            reason="nobody",
            trigger=trigger,
            moves=trigger == "schedule",
            env=self._pick((None, {"A": "1"})),
            down=tuple(number for number in self._pick(((), (1,), (2,))) if number not in targets),
        )
        self.book.apply(self.book.intents(intent))

    def _launch_pending(self) -> None:
        if rows := self.book.waiting:
            self.book.launch_pending(self._pick(rows).key, targets=self._pick(((1,), (1, 2))))

    def _skip(self) -> None:
        if job := self._job():
            first = self._cursor(job) + 1
            self.book.apply(
                entries.Skip(
                    uid=job.uid,
                    revision=job.revision,
                    epoch=job.epoch,
                    from_wall_us=second(first),
                    to_wall_us=second(first + 3),
                    count=4,
                    reason="missed",
                    next_wall_us=second(first + 4),
                    lost=self._coin_flip(),
                )
            )

    def _queue(self) -> None:
        if job := self._job():
            tick = self._cursor(job) + self._pick((0, 1))
            self.book.queue(
                tick,
                self._pick(("queued", "replace", "lock")),
                name=job.job.name,
                moves=self._coin_flip(),
                epoch=job.epoch,
            )

    def _reseat(self) -> None:
        if job := self._job():
            cursor = self._cursor(job) - self._pick((0, 60))
            self.book.apply(
                entries.Reseat(
                    ((job.uid, job.revision, self.book.state.epoch, second(cursor), second(cursor + 1)),),
                )
            )

    # executions

    def _end(self) -> None:
        if execution := self._open():
            self.book.end(
                execution, self._pick(KINDS), success=self._coin_flip(), reason=self._pick(("", AGENT_WAS_AWAY))
            )

    def _started(self) -> None:
        if execution := self._open():
            self.book.apply(entries.Started((StartedItem(execution.id, second(1)),)))

    def _stop(self) -> None:
        execution = self._open()
        ids = (execution.id,) if execution else ()
        runs = {row.run_id for row in self.book.pending.values()} | ({execution.run_id} if execution else set())
        some = (self._pick(sorted(runs)),) if runs and self._coin_flip() else ()
        self.book.apply(entries.StopEntry(ids, some, kill=self._coin_flip(), call=self._pick(("", "x"))))

    # the cluster

    def _pause(self) -> None:
        at = self.book.index
        if self._coin_flip():
            self.book.apply(entries.Pause(self._coin_flip(), second(at)))
            return
        until, tag = self._pick((0, second(at + 5))), self._pick(("", "role=web", "role=db"))
        self.book.apply(entries.Pause(self._coin_flip(), second(at), until_wall_us=until, tag=tag, by="anna"))

    def _prune(self) -> None:
        if job := self._job():
            self.book.apply(entries.Prune(job.uid, self._pick((0, 1, 3)), clear=self._coin_flip()))

    def _set_protocol(self) -> None:
        self.book.apply(entries.ProtocolVersion(self._pick((OLDEST, PROTOCOL))))

    def _step_clock(self) -> None:
        offset = self.book.state.clock.offset_us
        to = offset + self._pick((-60, 60)) * SECOND_US
        self.book.apply(entries.ClockStep(second(self.book.index), second(self.book.index), offset, to))

    def _noop(self) -> None:
        self.book.apply(entries.Noop(second(self.book.index), second(self.book.index), self.book.state.clock.offset_us))

    def _change_roster(self) -> None:
        change = self._pick((2, 3))
        self.book.apply(
            self._pick(
                (
                    entries.MemberPut(replace(member(change), priority=self.book.index), (self._local_token(change),)),
                    entries.MemberPut(replace(member(change), name="agent1"), replaces=self._pick((-1, 1))),
                    entries.MemberRemove(change, second(self.book.index)),
                    entries.Roster((member(1).node_id, member(change).node_id)),
                    entries.Roster((member(1).node_id,)),
                    entries.HandOver(member(change).node_id, second(60 * self.book.index)),
                )
            )
        )

    @staticmethod
    def _local_token(number: int) -> Token:
        node_id = member(number).node_id
        return Token(
            id=f"local{number}", name=f"local{number}", role="admin", sha256="11", created_wall_us=1, node_id=node_id
        )

    def _token(self) -> None:
        id_ = self._pick(("t1", "t2", "t3"))
        if self._coin_flip():
            self.book.apply(
                entries.TokenPut(
                    Token(id=id_, name=self._pick(("n1", "n2")), role="viewer", sha256="00", created_wall_us=1)
                )
            )
        else:
            self.book.apply(entries.TokenRevoke(id_))

    def _resource(self) -> None:
        name = self._pick(("holidays", "fair"))
        if self._coin_flip():
            self.book.apply(entries.ResourcePut(Resource("calendar", name, f'["{self.book.index}"]')))
        else:
            self.book.apply(entries.ResourceDelete("calendar", name))

    # several parents

    def _parent_steps(self) -> list[Callable[[], None]]:
        """Set up a job with two parents, and return the steps for a log about its rounds."""
        self.book.put("a")
        self.book.put("b", schedule=self._pick(("* * * * * *", "*/2 * * * * *", "@manually")))
        self.book.put("c", schedule="@manually", parent_jobs=("a", "b"))
        acts = [self._finish_parent, self._pair] * 4
        return [*acts, self._launch, self._launch_pending, self._end, self._put, self._set_protocol, self._recover]

    def _finish_parent(self) -> None:
        job = self.book.state.jobs[self.book.uid(self._pick(("a", "b")))]
        for execution in self.book.launch(self._cursor(job) + 1, job.job.name).opened:
            self.book.end(execution, success=self._pick((True, True, False)))

    def _pair(self) -> None:
        """Apply the leader's decision. Another entry may overtake it."""
        if self.book.state.unpaired:
            entry = self.book.pairing("c")
            if overtake := self._pick((None, None, self._put, self._pair)):
                overtake()
            self.book.apply(entry)

    def _recover(self) -> None:
        self.book.apply(entries.Recovered(member(1), second(self.book.index), self.book.index))

    # notifications

    def _notification_steps(self) -> list[Callable[[], None]]:
        """Set up a receiver and a job, and return the steps for a log about notifications."""
        self._receiver()
        self._put()
        acts = [
            self._launch,
            self._launch,
            self._end,
            self._end,
            self._end,
            self._launch_pending,
            self._skip,
            self._put,
        ]
        acts += [self._notice_try, self._notice_outcome, self._overdue, self._summary, self._receiver, self._delete]
        return acts

    def _receiver(self) -> None:
        name = self._pick(("ops", "owner", "ping"))
        if self._pick((True, True, False)):
            one = Receiver(
                kind={"ops": "webhook", "owner": "mail", "ping": "ping"}[name],  # type: ignore[arg-type]
                to="" if name == "owner" else "http://localhost/",
                on=self._pick((DEFAULT_EVENTS, ("success", "failure"), ("long", "output"))),
                every_job=self._coin_flip(),
                digest=self._pick(("", "07:00")),
            )
            self.book.apply(entries.ResourcePut(Resource("receiver", name, msgspec.json.encode(one).decode())))
        else:
            self.book.apply(entries.ResourceDelete("receiver", name))

    def _overdue(self) -> None:
        if execution := self._open():
            item = entries.OverdueItem(execution.id, self._pick(("late", "long")), "so late")
            self.book.apply(entries.Overdue(second(self.book.index), (item,)))

    def _summary(self) -> None:
        at = second(self.book.index)
        self.book.apply(entries.SummaryDue(self._pick(("ops", "owner", "ping")), at, at))

    def _notice_try(self) -> None:
        addresses = sorted(self.book.state.notices.queues) or [("ops", "")]
        self.book.apply(entries.NoticeTry(second(self.book.index), (self._pick(addresses),)))

    def _notice_outcome(self) -> None:
        queues = sorted(self.book.state.notices.queues.items(), key=lambda one: one[0])
        if queues:
            (name, to), queue = self._pick(queues)
            at = second(self.book.index + self._pick((0, 100_000)))
            error = self._pick(("", "it is down"))
            self.book.apply(entries.NoticeOutcome(at, ((queue.head.message, name, to, error),)))
