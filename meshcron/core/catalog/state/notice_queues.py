"""Keeps the notices that wait for each address, and the message that is being sent there.

Each notice is a row of `meta` of its own, and so is the head of each queue. A burst of failures writes every notice
once.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import accumulate, takewhile

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from meshcron.domain.model import MINUTE_US, SECOND_US, Resource
from meshcron.domain.notices import Delivery, EventType, Message, Notice, Receiver
from meshcron.formats.rows import Drop, MetaRow, Row

WAITING_MAX = 100
"""How many notices wait for one address. Of older ones only the number is kept."""

WAITING_IN_ALL_MAX = 1000
"""How many notices wait in the whole cluster. Each has some 5 KB with its output."""

QUEUES_MAX = 1000
"""How many addresses are remembered: each owner of a job may have one. Those for which something waits all stay."""

TOGETHER_US = MINUTE_US
"""After a message about trouble, other trouble waits for this long, and then comes in one message."""

TROUBLE: frozenset[EventType] = frozenset({"failure", "missed", "late", "long"})

RETRY_US = 10 * SECOND_US
"""How long the second try waits. The pause doubles with each try."""

RETRY_MAX_US = 60 * MINUTE_US

GIVE_UP_US = 24 * 60 * MINUTE_US
"""How long a message is tried."""

SAID_CHARS_MAX = 300
"""How much is kept of what went wrong with a delivery."""

QUEUE = "notices "
"""The rows of `meta` with the head of a queue begin with this; the receiver and the address follow."""

WAITING = "notice "
"""The rows of `meta` with a waiting notice begin with this; its number follows."""

Address = tuple[str, str]
"""The name of a receiver, and an address instead of the receiver's own or "" (Message)."""


class QueuedNotice(Struct, frozen=True, array_like=True):
    """A notice that waits for its message. Its number rises from notice to notice, also over queues."""

    number: int
    receiver: str
    to: str
    due_cluster_us: int
    """It may wait until then, so that a job that fails every minute does not send a message every minute."""
    notice: Notice
    rest: tuple[Notice, ...] = ()
    """What a daily summary says of each job."""


class Head(Struct, frozen=True, omit_defaults=True, kw_only=True):
    """What is known of a queue besides its notices. Every instant is cluster time; 0 = none."""

    receiver: str
    to: str = ""
    message: str = ""
    """The id of the message that is being sent; "" = none."""
    taken: int = 0
    """How many notices are in that message: the oldest ones."""
    taken_omitted: int = 0
    """`omitted` of that message."""
    omitted: int = 0
    """How many notices were dropped since that message, because too many waited."""
    is_trying: bool = False
    """A try has begun, and nobody knows yet how it went."""
    tries: int = 0
    first_us: int = 0
    """When the message was tried first."""
    tried_us: int = 0
    """When the last try began."""
    next_us: int = 0
    """Not before this is there another try."""
    calm_us: int = 0
    """Until then, trouble waits for other trouble (TOGETHER_US)."""
    said: str = ""
    """Why the last try failed; "" = it did not."""
    given_up: int = 0
    """How many notices were given up since the receiver last took a message."""

    @property
    def address(self) -> Address:
        return self.receiver, self.to


class Queue(Struct):
    """All that waits for one address, oldest first."""

    head: Head
    waiting: dict[int, QueuedNotice] = {}

    def due_us(self, *, alone: bool) -> int | None:
        """When the next message or try is due, in cluster time; None = there is nothing to send. `alone`: each notice
        is a message of its own, and waits for no other."""
        head = self.head
        if head.message:
            return 0 if head.is_trying else head.next_us
        if not self.waiting:
            return None
        next_us = min(head.next_us, head.tried_us + RETRY_US)  # a new message does not inherit a long pause
        if alone:
            return max(next_us, next(iter(self.waiting.values())).notice.not_before_us)
        # Messages keep the order of their notices, so a tick that is not due yet also delays the notices behind it.
        ticks_us = accumulate((one.notice.not_before_us for one in self.waiting.values()), max)
        return max(next_us, min(map(max, ticks_us, map(self._notice_due_us, self.waiting.values()))))

    def untaken_due_us(self) -> int | None:
        """When the first notice behind the current message is due; None = there is none."""
        return min(map(self._notice_due_us, self.untaken()), default=None)

    def _notice_due_us(self, one: QueuedNotice) -> int:
        return max(one.due_cluster_us, self.head.calm_us if one.notice.occasion in TROUBLE else 0)

    def untaken(self) -> Iterable[QueuedNotice]:
        """The notices that are in no message yet, oldest first."""
        return list(self.waiting.values())[self.head.taken :]

    def message(self) -> Message:
        """The message that is being sent."""
        head = self.head
        taken = list(self.waiting.values())[: head.taken]
        notices = tuple(notice for one in taken for notice in (one.notice, *one.rest))
        return Message(id=head.message, receiver=head.receiver, to=head.to, notices=notices, omitted=head.taken_omitted)

    def delivery(self, offset_us: int) -> Delivery | None:
        """How the last try went; None = there was none. `offset_us`: wall time minus cluster time."""
        head = self.head
        if not head.tried_us:
            return None
        return Delivery(
            receiver=head.receiver,
            to=head.to,
            said=head.said,
            at_wall_us=head.tried_us + offset_us,
            next_wall_us=head.next_us + offset_us if head.message and not head.is_trying else 0,
            waiting=len(self.waiting),
            given_up=head.given_up,
        )


_head = msgspec.json.Decoder(Head)
_waiting = msgspec.json.Decoder(QueuedNotice)
_encode = msgspec.json.Encoder().encode


_receiver = msgspec.json.Decoder(Receiver)


def receivers_of(resources: Iterable[Resource]) -> dict[str, Receiver]:
    """The receivers among some resources, by name. One that this build cannot read is told nothing."""
    found: dict[str, Receiver] = {}
    for one in resources:
        if one.kind == "receiver":
            with suppress(msgspec.MsgspecError):
                found[one.name] = _receiver.decode(one.body)
    return found


def is_alone(receiver: Receiver) -> bool:
    """Whether each notice for a receiver is a message of its own: a ping tells of one run."""
    return receiver.kind == "ping"


class NoticeQueues(Struct):
    """The queues of all addresses. Every change returns the rows to write."""

    queues: dict[Address, Queue] = {}
    count: int = 0
    """How many notices wait in all."""

    @staticmethod
    def load(meta: Mapping[str, str]) -> NoticeQueues:
        heads = [_head.decode(text) for key, text in meta.items() if key.startswith(QUEUE)]
        waiting = [_waiting.decode(text) for key, text in meta.items() if key.startswith(WAITING)]
        found = NoticeQueues({head.address: Queue(head) for head in heads}, len(waiting))
        for one in sorted(waiting, key=lambda one: one.number):
            found.queues[one.receiver, one.to].waiting[one.number] = one
        return found

    def _put(self, queue: Queue, head: Head) -> list[Row]:
        queue.head = head
        return [MetaRow(f"{QUEUE}{head.receiver} {head.to}", _encode(head).decode())]

    def _drop(self, queue: Queue, some: Iterable[QueuedNotice]) -> list[Row]:
        numbers = [one.number for one in some]
        for number in numbers:
            del queue.waiting[number]
        self.count -= len(numbers)
        return [Drop("meta", tuple(f"{WAITING}{number}" for number in numbers))] if numbers else []

    def deliveries(self, offset_us: int) -> list[Delivery]:
        """How the last try went at each address, by name. `offset_us`: wall time minus cluster time."""
        found = (queue.delivery(offset_us) for _, queue in sorted(self.queues.items()))
        return [one for one in found if one is not None]

    # notices in

    def add(self, one: QueuedNotice, *, alone: bool) -> list[Row]:
        """Let a notice wait. Trouble that goes on takes the place of its older notice, so a queue does not fill with
        one job."""
        rows: list[Row] = []
        queue = self.queues.get((one.receiver, one.to))
        if queue is None:
            rows += self._forget_idle()
            queue = self.queues[one.receiver, one.to] = Queue(Head(receiver=one.receiver, to=one.to))
            rows += self._put(queue, queue.head)
        older = [old for old in queue.untaken() if _goes_on(old.notice, one.notice, alone=alone)]
        if tick_us := one.notice.not_before_us:
            # A notice that must wait replaces none that can be sent before it. Otherwise frequent ticks would delay
            # their message for ever.
            older = [old for old in older if old.notice.occasion == one.notice.occasion]
            if any(max(old.due_cluster_us, old.notice.not_before_us) < tick_us for old in older):
                return rows
        if older:
            one = replace(one, due_cluster_us=min(one.due_cluster_us, *(old.due_cluster_us for old in older)))
            rows += self._drop(queue, older)
        queue.waiting[one.number] = one
        self.count += 1
        rows.append(MetaRow(f"{WAITING}{one.number}", _encode(one).decode()))
        if len(queue.waiting) - queue.head.taken > WAITING_MAX:
            rows += self._omit_oldest(queue)
        elif self.count > WAITING_IN_ALL_MAX:
            # By address, too: after a restart the queues are in another order.
            fullest = max(self.queues.values(), key=lambda one: (len(one.waiting) - one.head.taken, one.head.address))
            rows += self._omit_oldest(fullest)
        return rows

    def _forget_idle(self) -> list[Row]:
        """Make room for a queue: forget the one that was used longest ago and has nothing waiting."""
        idle = [queue for queue in self.queues.values() if not queue.waiting]
        if len(self.queues) < QUEUES_MAX or not idle:
            return []
        return self._forget(min(idle, key=lambda queue: (queue.head.tried_us, queue.head.address)).head.address)

    def _forget(self, address: Address) -> list[Row]:
        queue = self.queues.pop(address)
        dropped = self._drop(queue, list(queue.waiting.values()))
        return [*dropped, Drop("meta", (f"{QUEUE}{address[0]} {address[1]}",))]

    def _omit_oldest(self, queue: Queue) -> list[Row]:
        """Drop the oldest notice of a queue that is in no message yet, and count it."""
        oldest = next(iter(queue.untaken()))
        head = replace(queue.head, omitted=queue.head.omitted + 1)
        return self._drop(queue, [oldest]) + self._put(queue, head)

    # messages out

    def begin_try(self, address: Address, now_us: int, cluster: str, *, alone: bool) -> list[Row]:
        """Begin to send the message of an address. If there is none, all that waits becomes one."""
        queue = self.queues.get(address)
        if queue is None or not queue.waiting:
            return []
        head = queue.head
        if not head.message:
            due = list(
                takewhile(lambda one: one.not_before_us <= now_us, (one.notice for one in queue.waiting.values()))
            )
            if not due:
                return []
            some = _together(due, alone=alone)
            number = next(iter(queue.waiting))
            text = f"{cluster}|{head.receiver}|{head.to}|{number}|{now_us}"
            head = replace(
                head,
                message=hashlib.sha256(text.encode()).hexdigest()[:32],
                taken=len(some),
                taken_omitted=head.omitted,
                omitted=0,
                tries=0,
                first_us=now_us,
                calm_us=now_us + TOGETHER_US if any(one.occasion in TROUBLE for one in some) else head.calm_us,
            )
        pause_us = min(RETRY_MAX_US, RETRY_US << min(head.tries, 20))
        tried = replace(head, is_trying=True, tries=head.tries + 1, tried_us=now_us, next_us=now_us + pause_us)
        return self._put(queue, tried)

    def end_try(self, message: str, address: Address, now_us: int, said: str) -> list[Row]:
        """A try has ended. What was taken is forgotten, and so is what was tried for a day."""
        queue = self.queues.get(address)
        if queue is None or queue.head.message != message:
            return []
        head = replace(queue.head, is_trying=False, said=said[:SAID_CHARS_MAX])
        if said and now_us - head.first_us < GIVE_UP_US:
            return self._put(queue, head)
        over = list(queue.waiting.values())[: head.taken]
        lost = len(over) + head.taken_omitted
        head = replace(
            head,
            message="",
            taken=0,
            taken_omitted=0,
            next_us=head.next_us if said else 0,
            given_up=head.given_up + lost if said else 0,
        )
        return self._drop(queue, over) + self._put(queue, head)

    # receivers

    def retry_now(self, receiver: str) -> list[Row]:
        """A receiver was changed: what waits for it is tried at once."""
        rows: list[Row] = []
        for queue in self.queues.values():
            if queue.head.receiver == receiver and queue.head.next_us:
                rows += self._put(queue, replace(queue.head, next_us=0))
        return rows

    def forget(self, receiver: str) -> list[Row]:
        """A receiver is gone, and all that waits for it."""
        theirs = [address for address in self.queues if address[0] == receiver]
        return [row for address in theirs for row in self._forget(address)]


def _together(waiting: list[Notice], *, alone: bool) -> list[Notice]:
    """The notices of the next message. A daily summary is a message of its own."""
    if alone or waiting[0].occasion == "digest":
        return waiting[:1]
    return list(takewhile(lambda one: one.occasion != "digest", waiting))[:WAITING_MAX]


def _goes_on(old: Notice, new: Notice, *, alone: bool) -> bool:
    """Whether a new notice says all that an older one says."""
    if old.job != new.job:
        return False
    if alone:
        return True
    return old.occasion == new.occasion and old.agent == new.agent and new.occasion in TROUBLE | {"recovery"}
