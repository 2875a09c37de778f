"""The queues of pending notifications: their size limits, and how notices are grouped into messages."""

from __future__ import annotations

from meshcron.core.catalog.state.notice_queues import (
    GIVE_UP_US,
    QUEUES_MAX,
    WAITING_IN_ALL_MAX,
    WAITING_MAX,
    NoticeQueues,
    QueuedNotice,
)
from meshcron.domain.event_types import EventType
from meshcron.domain.notices import Notice


def add(queues: NoticeQueues, number: int, to: str = "", event: EventType = "success") -> None:
    notice = Notice(event=event, job="backup", at_wall_us=number)
    queues.add(QueuedNotice(number, "ops", to, number, notice), alone=False)


def test_the_total_number_of_queued_notices_is_bounded() -> None:
    """The longest queue drops its oldest notices, and counts them as omitted."""
    queues = NoticeQueues()
    for number in range(WAITING_IN_ALL_MAX + 5):
        add(queues, number, to=str(number % 20) if number >= WAITING_MAX else "")
    assert queues.count == WAITING_IN_ALL_MAX == sum(len(queue.waiting) for queue in queues.queues.values())
    assert queues.queues["ops", ""].head.omitted == 5
    assert next(iter(queues.queues["ops", ""].waiting)) == 5


def test_a_full_queue_drops_output_first_and_failures_last() -> None:
    queues = NoticeQueues()
    events: list[EventType] = ["failure", "machine_down", "recovery", *["output"] * WAITING_IN_ALL_MAX]
    for number, event in enumerate(events):
        add(queues, number, event=event)
    assert list(queues.queues["ops", ""].waiting) == [0, 1, 2, *range(6, len(events))]


def test_a_queue_of_failures_displaces_the_output_of_another_queue_but_not_its_only_notice() -> None:
    queues = NoticeQueues()
    for number in range(3):
        add(queues, number, "anna", "output")
    for number in range(3, WAITING_IN_ALL_MAX + 3):
        add(queues, number, event="machine_down")
    assert {to: queue.head.omitted for (_, to), queue in queues.queues.items()} == {"anna": 2, "": 1}


def test_all_agents_drop_the_same_notice_when_the_notification_queues_overflow() -> None:
    """Agents may load their notification queues in different orders. They must still drop from the same queue, so that
    their states stay equal."""
    dropped = []
    for order in (range(20), reversed(range(20))):
        queues = NoticeQueues()
        for to in order:
            add(queues, to, str(to))
        for number in range(20, WAITING_IN_ALL_MAX + 1):
            add(queues, number, str(number % 20))
        dropped.append({to for (_, to), queue in queues.queues.items() if queue.head.omitted})
    assert dropped[0] == dropped[1]


def test_an_empty_notification_queue_is_removed_when_there_are_too_many_queues() -> None:
    """Each recipient has a queue, and recipients change over time. At the limit, the oldest empty queue is removed. A
    queue with unsent notices is kept."""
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
    """Notices that are queued before and after a daily summary are sent in separate messages."""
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


def test_an_address_queues_more_notices_than_fit_into_one_message() -> None:
    queues = NoticeQueues()
    for number in range(WAITING_MAX + 50):
        add(queues, number)
    assert queues.count == WAITING_MAX + 50


def test_dropped_notices_count_as_given_up_for_a_day_although_deliveries_succeed() -> None:
    queues = NoticeQueues()

    def given_up_after_delivery(now_us: int) -> list[int]:
        queue = queues.queues["ops", ""]
        while queue.waiting:
            queues.begin_attempt(("ops", ""), now_us, "c", alone=False)
            queues.end_attempt(queue.head.message, ("ops", ""), now_us, "")
        return [delivery.given_up for delivery in queues.deliveries(0)]

    for number in range(WAITING_IN_ALL_MAX + 5):
        add(queues, number)
    assert given_up_after_delivery(1) == [5]
    add(queues, 2000)
    assert given_up_after_delivery(GIVE_UP_US) == [5]
    add(queues, 2001)
    assert given_up_after_delivery(GIVE_UP_US + 1) == [0]
