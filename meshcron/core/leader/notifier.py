"""Sends queued notifications, and detects unfinished runs that are late or running unusually long.

Each delivery attempt is committed to the log before it begins. If the leader fails while sending, the next leader sends
the same message with the same id. If the leader fails before sending, the notification stays queued.
"""

from __future__ import annotations

from collections import Counter
from itertools import dropwhile
from statistics import median
from typing import Literal

from msgspec.structs import replace

from meshcron.core.catalog.notify.rules import wants
from meshcron.core.catalog.state import policy
from meshcron.core.catalog.state.notice_queues import (
    BATCH_US,
    ERROR_CHARS_MAX,
    GIVE_UP_US,
    WAITING_MAX,
    Address,
    Queue,
    QueuedNotice,
    is_unbatched,
)
from meshcron.core.effects import Deliver
from meshcron.core.ledger.interface import Log
from meshcron.core.schedule import schedule as grammar
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.constants import HOUR_US, INDEFINITE_US, MINUTE_US, SECOND_US
from meshcron.domain.model import Execution, Instant, Resource, Status
from meshcron.domain.notices import Notice, Receiver, SendResult
from meshcron.domain.pauses import is_muted
from meshcron.errors import InvalidSchedule
from meshcron.formats import entries
from meshcron.formats.entries import OverdueItem

TRIES_MAX = 4
"""The maximum number of concurrent deliveries to one receiver. There may be one for each job owner."""

ADDRESSES_MAX = 100
"""The maximum number of addresses in one NoticeTry entry, at up to about 1 KB each."""

OUTCOMES_MAX = 40
"""The maximum number of delivery results in one entry, at up to about 4 KB each."""

ANSWER_US = 10 * MINUTE_US
"""How long to wait for the result of a delivery attempt. The runtime times out long before this."""

RECOVERY_HOLD_US = MINUTE_US
"""After a message to an address, its recoveries are held for this long and then sent in one message."""

GATHER_US = 5 * SECOND_US
"""How long a message about a run waits for the results of its other machines."""

LATE_US = 10 * SECOND_US
"""An execution is late if it has not started this long after its due time."""

LONG_FACTOR = 3
LONG_LEAST_US = MINUTE_US
"""A run is long if it takes three times its usual duration, and at least a minute more than usual."""

USUAL_LEAST = 3
"""The minimum number of successful runs needed to estimate a job's usual duration."""

CHECKS_MAX = 500
"""The number of open executions checked per second, in about 2 ms. An entry that lists all of them has 100 KB."""


class Notifier:
    """Drives the delivery of notifications during one leader term. Use it only after the term's first entry is
    applied."""

    def __init__(self, shared: Shared) -> None:
        self._node_id = shared.settings.node_id
        self._known = shared.known
        self._ring = shared.ring
        self._state = shared.state
        self._clock = shared.clock
        self._ledger: Log = shared.ledger
        self._in_flight: dict[Address, int] = {}
        """The monotonic time at which each address's attempt was proposed. No other attempt starts until its result is
        applied."""
        self._outcomes: list[tuple[str, str, str, str]] = []
        """The delivery results to propose, in the format of `NoticeOutcome.items`."""
        self._final: list[tuple[str, str, str, str]] = []
        """The results of failed deliveries that must not be retried."""
        self._deferred: dict[str, tuple[str, ...]] = {}
        """The deferred recipients of the messages among these results."""
        self._due_cluster_us: int | None = 0
        """When the next delivery attempt is due, or None if nothing is queued."""
        self._overdue: set[tuple[str, str]] = set()
        """The (event type, run id) of the late or long runs that this leader has already proposed to report."""
        self._to_check: list[str] = []
        """The ids of the open executions that the current scan has not checked yet."""
        self._summarized: set[str] = set()
        """The receivers whose SummaryDue entry is proposed but not applied yet."""
        self._sent: dict[str, tuple[Address, Receiver]] = {}
        """The address of each message that is being sent, and the receiver's settings for it, by message id."""
        self._not_before: dict[str, int] = {}
        """The cluster time until which each receiver gets no requests (`SendResult.retry_after_us`). Lost on a
        leader change."""
        self._is_gathering = False
        """Whether a message waits for the results of other machines."""
        self._released: dict[Address, int] = {}
        """When the hold of each address last ended. A repeated failure that was sent early with those recoveries must
        not start a batch, which would delay a new failure."""

    def next_wakeup(self) -> int | None:
        """Return the monotonic time at which the next delivery attempt is due."""
        return None if self._due_cluster_us is None else self._clock.boot_us(self._due_cluster_us)

    def decide(self, turn: Turn) -> None:
        """Propose log entries for the collected delivery results, and for the delivery attempts that are due.

        Call this only while the log accepts proposals.
        """
        now_us = self._clock.cluster_us(turn.now)
        if self._outcomes:
            some, self._outcomes = self._outcomes[:OUTCOMES_MAX], self._outcomes[OUTCOMES_MAX:]
            self._propose_outcomes(some, now_us, turn)
        if self._final:
            # The catalog abandons a message whose result is dated after its expiry.
            some, self._final = self._final[:OUTCOMES_MAX], self._final[OUTCOMES_MAX:]
            self._propose_outcomes(some, now_us + GIVE_UP_US, turn)
        if self._due_cluster_us is None or now_us < self._due_cluster_us:
            return
        due = self._plan_deliveries(now_us)
        if due:
            self._in_flight.update(dict.fromkeys(due, turn.now.boot_us))
            self._ledger.propose(entries.NoticeTry(now_us, tuple(due)), turn)

    def _propose_outcomes(self, items: list[tuple[str, str, str, str]], cluster_us: int, turn: Turn) -> None:
        deferred = tuple((message, self._deferred.pop(message)) for message, *_ in items if message in self._deferred)
        self._ledger.propose(entries.NoticeOutcome(cluster_us, tuple(items), deferred), turn)

    def _plan_deliveries(self, now_us: int) -> list[Address]:
        """Return the addresses that are due for a delivery attempt, and compute when the next one is due."""
        self._due_cluster_us, self._is_gathering = None, False
        tries = Counter(name for name, _ in self._in_flight)
        due: list[Address] = []
        is_half_full = self._state.notices.is_half_full()
        for address, queue in self._state.notices.queues.items():
            receiver = self._state.receivers.get(address[0])
            if receiver is None or address in self._in_flight or tries[address[0]] >= TRIES_MAX:
                continue
            alone = is_unbatched(receiver)
            is_crowded = is_half_full or len(queue.waiting) >= WAITING_MAX  # waiting could make the queues overflow
            if is_crowded:
                at_us = Queue(replace(queue.head, calm_us=0), queue.waiting).due_us(alone=alone)
            elif alone or receiver.template:
                # A template has one `{status}` for a message, so a recovery must not wait for a failure to join it.
                at_us = queue.due_us(alone=alone)
            else:
                at_us = self._plan_batch(queue, now_us)
            if at_us is None:
                continue
            may_wait = not (alone or is_crowded or queue.head.message) and at_us <= now_us < at_us + GATHER_US
            if may_wait and any(self._awaits_other_machines(queued.notice) for queued in queue.waiting.values()):
                at_us, self._is_gathering = at_us + GATHER_US, True
            at_us = max(at_us, self._not_before.get(address[0], 0))
            if at_us <= now_us:
                due.append(address)
                tries[address[0]] += 1
                if len(due) == ADDRESSES_MAX:
                    return due  # the next scan follows when their entry is applied
            else:
                self._due_cluster_us = min(at_us, self._due_cluster_us or at_us)
        return due

    def _awaits_other_machines(self, notice: Notice) -> bool:
        """Whether a notice is about a failure that other machines may be about to report too."""
        holders = self._state.holders.by_job.get(self._state.uids.get(notice.job, 0), ())
        return notice.event == "failure" and (notice.run_id in self._state.run_open or len(holders) > 1)

    def _plan_batch(self, queue: Queue, now_us: int) -> int | None:
        """Return when a queue's next message is due, if the recoveries at its front are held."""
        head = queue.head
        if self._released.get(head.address) == head.calm_us - BATCH_US:
            head = replace(head, calm_us=0)
        due_us, until_us = Queue(head, queue.waiting).due_us(alone=False), head.tried_us + RECOVERY_HOLD_US
        may_hold = head.tried_us and not (head.message or head.error or 2 * len(queue.waiting) >= WAITING_MAX)
        if due_us is None or due_us >= until_us or not may_hold:
            return due_us
        others = dropwhile(lambda queued: queued.notice.event == "recovery", queue.waiting.values())
        others_us = Queue(head, {queued.number: self._with_backoff(queued) for queued in others}).due_us(alone=False)
        if others_us is not None and until_us <= now_us < others_us:
            self._released[head.address] = now_us
        return until_us if others_us is None else min(until_us, others_us)

    def _with_backoff(self, queued: QueuedNotice) -> QueuedNotice:
        """A recovery that has replaced a held one has inherited its time. It must still wait for its own failure."""
        track = queued.notice.event == "recovery" and self._state.tracks.get(self._state.uids.get(queued.notice.job, 0))
        return replace(queued, due_cluster_us=max(queued.due_cluster_us, track.held_us("failure"))) if track else queued

    def on_entry_applied(self, entry: entries.Entry, turn: Turn, *, notified: bool) -> None:
        """Update the delivery state after an entry is applied. If the entry starts delivery attempts, send the
        messages."""
        if notified or self._is_gathering:
            self._due_cluster_us = 0
        match entry:
            case entries.NoticeTry():
                for address in entry.items:
                    self._send(address, turn)
            case entries.ResourcePut(resource=Resource(kind="receiver", name=name)):
                self._not_before.pop(name, None)
                self._due_cluster_us = 0
            case entries.SummaryDue():
                self._summarized.discard(entry.receiver)
            case entries.NoticeOutcome():
                for message, name, to, _ in entry.items:
                    if message:
                        self._in_flight.pop((name, to), None)
                    else:  # a successful test
                        self._not_before.pop(name, None)
                        self._due_cluster_us = 0
            case _:
                pass

    def _send(self, address: Address, turn: Turn) -> None:
        queue = self._state.notices.queues.get(address)
        receiver = self._state.receivers.get(address[0])
        if queue is None or receiver is None or not queue.head.is_trying:
            self._in_flight.pop(address, None)  # the receiver was deleted, or its notices were replaced meanwhile
            self._due_cluster_us = 0
        else:
            self._sent[queue.head.message] = address, receiver
            turn.after_writes(Deliver(queue.message(), receiver))

    def on_delivery_result(self, message: str, result: SendResult, now: Instant) -> None:
        """Queue the result of a delivery attempt for the log."""
        if message not in self._sent:
            return
        (name, to), receiver = self._sent.pop(message)
        if result.retry_after_us and receiver == self._state.receivers.get(name):  # it may have been repaired since
            self._not_before[name] = self._clock.cluster_us(now) + result.retry_after_us
        error, is_final = result.error[:ERROR_CHARS_MAX], result.is_final and not result.deferred
        if result.deferred and self._state.has_new_rules:  # otherwise all recipients are retried
            self._deferred[message] = result.deferred
            error, is_final = error if result.is_final else "", result.is_final
        (self._final if is_final else self._outcomes).append((message, name, to, error))

    # Checks once a second

    def watch(self, turn: Turn) -> None:
        """Expire delivery attempts without a result, and propose due summaries and reports of late or long runs."""
        for address, since_boot_us in list(self._in_flight.items()):
            if turn.now.boot_us > since_boot_us + ANSWER_US:
                del self._in_flight[address]
                self._sent = {id_: sent for id_, sent in self._sent.items() if sent[0] != address}
                self._due_cluster_us = 0
        if not self._state.receivers or not self._ledger.can_propose(turn.now.boot_us):
            return
        self._propose_summaries(turn)
        self._overdue = {reported for reported in self._overdue if reported[1] in self._state.run_open}
        now_us = self._clock.cluster_us(turn.now)
        if not self._to_check:
            self._to_check = list(self._state.open)
        some, self._to_check = self._to_check[:CHECKS_MAX], self._to_check[CHECKS_MAX:]
        still_open = (self._state.open[id_] for id_ in some if id_ in self._state.open)
        awake_us = self._awake_us(turn.now) if some else {}
        items = (
            self._report_if_overdue(execution, now_us, awake_us.get(execution.node_id, INDEFINITE_US))
            for execution in still_open
            if not execution.is_backfill
        )
        if found := tuple(filter(None, items)):
            self._ledger.propose(entries.Overdue(now_us, found), turn)

    def _awake_us(self, now: Instant) -> dict[str, int]:
        """Return how long each machine that may sleep has been awake. Only that time makes its runs late or long."""
        own_us = now.boot_us - self._known.awake_boot_us
        return {
            node_id: own_us if node_id == self._node_id else self._ring.stable_us(node_id, now.boot_us)
            for node_id in policy.sleepers(self._state)
        }

    def _report_if_overdue(self, execution: Execution, now_us: int, awake_us: int) -> OverdueItem | None:
        """Return a report if an open execution is late to start or running unusually long. Each run is reported
        once."""
        job = self._state.jobs.get(execution.uid)
        if execution.stop or execution.is_check or (job and is_muted(job.job, now_us + self._clock.offset_us)):
            return None
        late_us = min(awake_us, now_us - execution.due_cluster_us)
        if execution.status is Status.ARMED:
            why = f"not started {_words(late_us)} after it was due" if late_us >= LATE_US else ""
            return self._report_once(execution, "late", why)
        took_us = min(awake_us, now_us + self._clock.offset_us - execution.started_wall_us)
        if took_us < LONG_LEAST_US:
            return None
        track = self._state.tracks.get(execution.uid)
        if track is None or len(track.durations_us) < USUAL_LEAST:
            return None
        usual_us = int(median(track.durations_us))
        is_long = took_us >= max(LONG_FACTOR * usual_us, usual_us + LONG_LEAST_US)
        why = f"runs for {_words(took_us)}, and usually takes {_words(usual_us)}" if is_long else ""
        return self._report_once(execution, "long", why)

    def _report_once(self, execution: Execution, event: Literal["late", "long"], why: str) -> OverdueItem | None:
        job, about = self._state.jobs.get(execution.uid), (event, execution.run_id)
        if not why or job is None or about in self._overdue:
            return None
        track = self._state.tracks.get(execution.uid)
        if (track and about in track.watched) or not wants(self._state, job.job, event):
            return None
        self._overdue.add(about)
        return OverdueItem(execution.id, event, why)

    def _propose_summaries(self, turn: Turn) -> None:
        """Propose the daily summaries that are due."""
        wall_us = self._clock.wall_us(turn.now)
        for name, receiver in self._state.receivers.items():
            head = self._state.summaries.heads.get(name)
            if not receiver.digest or name in self._summarized:
                continue
            if head is None or 0 < _next_summary(receiver, head.since_wall_us) <= wall_us:
                self._summarized.add(name)
                self._ledger.propose(entries.SummaryDue(name, self._clock.cluster_us(turn.now), wall_us), turn)


def _next_summary(receiver: Receiver, after_wall_us: int) -> int:
    """Return when a receiver's next daily summary after the given time is due; 0 if its `digest` time is invalid."""
    hour, _, minute = receiver.digest.partition(":")
    try:
        schedule = grammar.parse(f"{minute} {hour} * * *", timezone=receiver.timezone)
    except InvalidSchedule:
        return 0
    return schedule.next_after(after_wall_us) or 0


def _words(length_us: int) -> str:
    """Format a duration as `95 s`, `12 min` or `3 h`."""
    for unit_us, unit in ((HOUR_US, "h"), (MINUTE_US, "min")):
        if length_us >= 2 * unit_us:
            return f"{length_us // unit_us} {unit}"
    return f"{length_us // SECOND_US} s"
