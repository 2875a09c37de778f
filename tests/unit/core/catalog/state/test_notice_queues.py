"""The notices that wait for each address: how many, and which message takes them."""

from __future__ import annotations

from meshcron.core.catalog.state.notice_queues import (
    QUEUES_MAX,
    WAITING_IN_ALL_MAX,
    WAITING_MAX,
    NoticeQueues,
    QueuedNotice,
)
from meshcron.domain.notices import EventType, Notice


def add(queues: NoticeQueues, number: int, to: str = "", event: EventType = "success") -> None:
    notice = Notice(event=event, job="backup", at_wall_us=number)
    queues.add(QueuedNotice(number, "ops", to, number, notice), alone=False)


def test_so_many_notices_wait_in_all() -> None:
    """The address with most of them loses its oldest, and keeps their number."""
    queues = NoticeQueues()
    for number in range(WAITING_IN_ALL_MAX + 5):
        add(queues, number, to=str(number % 20) if number >= WAITING_MAX else "")
    assert queues.count == WAITING_IN_ALL_MAX == sum(len(queue.waiting) for queue in queues.queues.values())
    assert queues.queues["ops", ""].head.omitted == 5
    assert next(iter(queues.queues["ops", ""].waiting)) == 5


def test_every_agent_drops_the_same_notice() -> None:
    """Also one that has restarted, and read its queues from the disk in another order."""
    dropped = []
    for order in (range(20), reversed(range(20))):
        queues = NoticeQueues()
        for to in order:
            add(queues, to, str(to))
        for number in range(20, WAITING_IN_ALL_MAX + 1):
            add(queues, number, str(number % 20))
        dropped.append({to for (_, to), queue in queues.queues.items() if queue.head.omitted})
    assert dropped[0] == dropped[1]


def test_an_address_that_is_not_used_is_forgotten() -> None:
    """Owners of jobs come and go. An address for which something waits stays."""
    queues = NoticeQueues()
    for number in range(QUEUES_MAX):
        to = f"{number:04}"
        add(queues, number, to)
        if number:
            queues.begin_attempt(("ops", to), number, "c", alone=False)
            queues.end_attempt(queues.queues["ops", to].head.message, ("ops", to), number, "")
    add(queues, QUEUES_MAX, "new")
    assert len(queues.queues) == QUEUES_MAX
    assert [to for _, to in list(queues.queues)[:2]] == ["0000", "0002"]


def test_a_daily_summary_is_a_message_of_its_own() -> None:
    """What waits before and after it goes in other messages."""
    queues = NoticeQueues()
    events: list[EventType] = ["success", "output", "digest", "success"]
    for number, event in enumerate(events):
        add(queues, number, event=event)
    queue, sent = queues.queues["ops", ""], []
    while queue.waiting:
        queues.begin_attempt(("ops", ""), 1, "c", alone=False)
        sent.append([one.event for one in queue.message().notices])
        queues.end_attempt(queue.head.message, ("ops", ""), 1, "")
    assert sent == [["success", "output"], ["digest"], ["success"]]
