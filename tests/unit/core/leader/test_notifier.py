"""An agent alone tells receivers what happened to its jobs."""

from __future__ import annotations

import pytest

from meshcron.domain.commands import DeleteResource, PutJob
from meshcron.domain.constants import MINUTE_US, SECOND_US
from meshcron.domain.model import Job, Resource
from meshcron.domain.notices import Message, NotifyRule, SendResult
from meshcron.errors import Conflict, InvalidRequest
from tests.unit.core.disk import second
from tests.unit.core.lab import Lab
from tests.unit.core.samples import receiver

NEVER = "@manually"
MINUTE = 60


@pytest.fixture
def lab() -> Lab:
    lab = Lab().start()
    lab.advance(2)
    receiver(lab)
    return lab


def fail(lab: Lab, *names: str, code: int = 1) -> None:
    """Each job runs now, and ends at once."""
    for name in names:
        lab.run(name)
        lab.end_all(code)


def told(message: Message) -> list[tuple[str, str, int]]:
    """What a message says: (event, job, count)."""
    return [(one.event, one.job, one.count) for one in message.notices]


def heard(lab: Lab) -> list[tuple[int, list[tuple[str, str, int]]]]:
    """All tries to send something: when, and what."""
    return [(at, told(message)) for at, message in lab.notified]


def test_a_failure_and_its_recovery_are_told_at_once(lab: Lab) -> None:
    """A success that follows no failure is not told."""
    lab.put("backup", NEVER)
    fail(lab, "backup", code=0)
    fail(lab, "backup")
    assert heard(lab) == [(2, [("failure", "backup", 1)])]
    (notice,) = lab.notified[0][1].notices
    assert (notice.agent, notice.status, notice.exit_code, notice.output_tail) == ("one", "failed", 1, "said so")
    assert notice.last_success_wall_us == second(2)
    fail(lab, "backup", code=0)
    fail(lab, "backup", code=0)
    assert heard(lab)[1:] == [(2, [("recovery", "backup", 1)])]


def test_a_failure_is_told_after_the_last_retry(lab: Lab) -> None:
    """The attempts before it are nobody's business."""
    lab.put("backup", NEVER, retries=1, retry_delay_us=SECOND_US)
    fail(lab, "backup")
    assert heard(lab) == []
    lab.advance(2)
    lab.end_all(1)
    assert [what for _, what in heard(lab)] == [[("failure", "backup", 1)]]


def test_twenty_failures_within_a_minute_send_two_messages(lab: Lab) -> None:
    """The first one goes out at once, and the rest together."""
    names = [f"job{n}" for n in range(20)]
    for name in names:
        lab.put(name, NEVER)
    for name in names:
        fail(lab, name)
        lab.advance(2)
    lab.advance(10 * MINUTE)
    assert heard(lab) == [(2, [("failure", "job0", 1)]), (62, [("failure", name, 1) for name in names[1:]])]


def test_a_job_that_fails_every_minute_is_told_ever_more_rarely(lab: Lab) -> None:
    """The notice counts the failures in a row."""
    lab.put("backup", NEVER)
    for _ in range(2 * 60):
        fail(lab, "backup")
        lab.advance(MINUTE)
    assert [(at // MINUTE, what[0][2]) for at, what in heard(lab)] == [
        (0, 1),
        (1, 2),
        (5, 5),
        (21, 21),
        (85, 85),
    ]


def test_a_receiver_that_is_down_is_tried_again_for_a_day(lab: Lab) -> None:
    """Each try has the same id, and delays no other receiver. Then the message is given up, and that is shown."""
    receiver(lab, "chat")
    lab.put("backup", NEVER)
    lab.receives = lambda message: "it is down" if message.receiver == "ops" else ""
    fail(lab, "backup")
    lab.advance(5 * MINUTE)
    assert [(at, one.receiver) for at, one in lab.notified] == [
        (2, "chat"),
        (2, "ops"),
        *((at, "ops") for at in (12, 32, 72, 152)),
    ]
    lab.crash(seconds_down=24 * 60 * MINUTE)
    lab.advance(MINUTE)
    assert len({one.id for _, one in lab.notified if one.receiver == "ops"}) == 1
    assert len(lab.notified) == 7
    deliveries = {one.receiver: one for one in lab.agent.state.deliveries()}
    assert (deliveries["ops"].said, deliveries["ops"].given_up, deliveries["ops"].waiting) == ("it is down", 1, 0)
    assert (deliveries["chat"].said, deliveries["chat"].given_up) == ("", 0)
    lab.receives = lambda message: ""
    lab.crash(seconds_down=60 * MINUTE)
    fail(lab, "backup")
    assert lab.notified[-1][1].receiver == "ops"
    assert not any(one.given_up or one.said for one in lab.agent.state.deliveries())


@pytest.mark.parametrize("minutes_down", [0, 11])
def test_a_refused_message_does_not_delay_the_next_one(lab: Lab, minutes_down: int) -> None:
    """Also if the retries before the refusal were many minutes apart."""
    lab.put("backup", NEVER)
    lab.put("other", NEVER)
    refusal = SendResult("400 too long", is_final=True)
    lab.receives = lambda message: "it is down" if minutes_down else refusal
    fail(lab, "backup")
    if minutes_down:
        lab.advance(minutes_down * MINUTE)
        lab.receives = lambda message: refusal
        before = len(lab.notified)
        while len(lab.notified) == before:
            lab.advance(30)
    (delivery,) = lab.agent.state.deliveries()
    assert (delivery.said, delivery.given_up, delivery.waiting) == ("400 too long", 1, 0)
    lab.receives = lambda message: ""
    fail(lab, "other")
    lab.advance(2 * MINUTE)
    (refused_at, _), (sent_at, what) = heard(lab)[-2:]
    assert what == [("failure", "other", 1)]
    assert sent_at - refused_at <= MINUTE


def test_retry_after_delays_the_next_try(lab: Lab) -> None:
    """Until the receiver is changed."""
    lab.put("backup", NEVER)
    lab.receives = lambda message: SendResult("429", retry_after_us=2 * MINUTE_US)
    fail(lab, "backup")
    lab.advance(3 * MINUTE)
    receiver(lab, to="http://127.0.0.1/")
    assert [at for at, _ in lab.notified] == [2, 122, 182]


def test_a_deferred_recipient_does_not_delay_the_next_message(lab: Lab) -> None:
    """The message is retried only while no other one is due."""
    lab.put("backup", NEVER)
    lab.put("other", NEVER)
    lab.receives = lambda message: SendResult("452 mailbox full", is_partial=True)
    fail(lab, "backup")
    lab.advance(3 * MINUTE)
    assert [at for at, _ in lab.notified] == [2, 12, 32, 72, 152]
    fail(lab, "other")
    lab.advance(15)
    assert heard(lab)[-1] == (192, [("failure", "other", 1)])


def test_a_receiver_that_is_changed_is_tried_at_once(lab: Lab) -> None:
    """Its address was wrong, and somebody has corrected it."""
    lab.put("backup", NEVER)
    lab.receives = lambda message: "no such host"
    fail(lab, "backup")
    lab.advance(10 * MINUTE)
    before = len(lab.notified)
    lab.receives = lambda message: ""
    receiver(lab, to="http://127.0.0.1/")
    assert [told(one) for _, one in lab.notified[before:]] == [[("failure", "backup", 1)]]


def test_a_deleted_receiver_is_told_nothing_more(lab: Lab) -> None:
    """What waits for it goes with it."""
    lab.put("backup", NEVER)
    lab.receives = lambda message: "it is down"
    fail(lab, "backup")
    lab.ask(DeleteResource("receiver", "ops"))
    lab.advance(60 * MINUTE)
    fail(lab, "backup")
    assert len(lab.notified) == 1
    assert not lab.agent.state.notices.queues


def test_a_leader_that_dies_while_it_sends_sends_the_same_message_again(lab: Lab) -> None:
    """Once, and with the same id."""
    lab.put("backup", NEVER)
    lab.receives = lambda message: None
    fail(lab, "backup")
    lab.receives = lambda message: ""
    lab.crash()
    lab.advance(60 * MINUTE)
    (_, first), (_, second_) = lab.notified
    assert first == second_


def test_a_leader_that_dies_after_the_failure_tells_it_later(lab: Lab) -> None:
    """The entry that ends the run has stored the notice."""
    lab.put("backup", NEVER)
    lab.run("backup")
    lab.disk_answers = False
    lab.end_all(1)
    assert lab.notified == []
    lab.write_untold()
    lab.disk_answers = True
    lab.crash()
    lab.advance(60 * MINUTE)
    assert [what for _, what in heard(lab)] == [[("failure", "backup", 1)]]


def test_an_outcome_that_never_comes_delays_nothing_for_ever(lab: Lab) -> None:
    """After ten minutes the message is tried again."""
    lab.put("backup", NEVER)
    lab.receives = lambda message: None
    fail(lab, "backup")
    lab.receives = lambda message: ""
    lab.advance(11 * MINUTE)
    assert len({one.id for _, one in lab.notified}) == 1
    assert [at // MINUTE for at, _ in lab.notified] == [0, 10]


def test_a_run_that_does_not_start_is_late_once(lab: Lab) -> None:
    """All slots are in use. Nobody is told who did not ask for it."""
    lab.slots = 1
    lab.crash()
    lab.advance(2)
    receiver(lab, "chat", on=("late",))
    lab.put("long", NEVER)
    lab.put("backup", NEVER)
    lab.run("long")
    lab.run("backup")
    lab.advance(MINUTE)
    ((_, message),) = lab.notified
    assert (message.receiver, told(message)) == ("chat", [("late", "backup", 1)])
    assert message.notices[0].reason == "not started 10 s after it was due"


def test_a_run_that_takes_much_longer_than_usual_is_told_once(lab: Lab) -> None:
    """Three times as long as its last runs, and a minute longer."""
    receiver(lab, on=("long",))
    lab.put("backup", NEVER)
    for _ in range(3):
        lab.run("backup")
        lab.advance(40)
        lab.end_all()
    lab.run("backup")
    lab.advance(119)
    assert lab.notified == []
    lab.advance(MINUTE)
    ((_, message),) = lab.notified
    assert told(message) == [("long", "backup", 1)]
    assert message.notices[0].reason == "runs for 2 min, and usually takes 40 s"


def test_the_daily_summary_tells_what_failed_and_was_skipped(lab: Lab) -> None:
    """In the zone of the receiver: the story begins at 08:00 UTC, and Tokyo is nine hours ahead."""
    receiver(lab, on=("digest",), digest="17:05", timezone="Asia/Tokyo")
    lab.advance(2)
    lab.put("backup", NEVER)
    lab.put("elsewhere", NEVER, tags={"role": "db"})
    fail(lab, "backup", code=0)
    fail(lab, "backup", "backup", "elsewhere")
    lab.advance(10 * MINUTE)
    ((at, message),) = lab.notified
    assert at == 5 * MINUTE
    assert [(one.job, one.status, one.count, one.reason) for one in message.notices] == [
        ("", "", 3, ""),
        ("backup", "failed", 2, "exit code 1"),
        ("elsewhere", "skipped", 1, "no agent matches its tags"),
    ]
    lab.crash(seconds_down=3 * 24 * 60 * MINUTE)
    lab.advance(MINUTE)
    assert [(one.job, one.count) for _, late in lab.notified[1:] for one in late.notices] == [("", 0)]


def test_a_job_says_who_is_told_of_what(lab: Lab) -> None:
    """After two failures in a row, of its own receivers."""
    receiver(lab, "dba", every_job=False)
    lab.put("backup", NEVER, notify=NotifyRule(on=("failure",), to=("dba",), after=2))
    lab.put("other", NEVER)
    fail(lab, "backup", "other")
    assert [(one.receiver, told(one)) for _, one in lab.notified] == [("ops", [("failure", "other", 1)])]
    fail(lab, "backup")
    fail(lab, "backup", code=0)
    assert [(one.receiver, told(one)) for _, one in lab.notified[1:]] == [("dba", [("failure", "backup", 2)])]


def test_a_ping_tells_of_each_run_by_itself(lab: Lab) -> None:
    """It must not wait for other runs: a ping that comes late is an alarm elsewhere."""
    receiver(lab, kind="ping", on=("success", "failure"))
    lab.put("backup", NEVER)
    lab.put("other", NEVER)
    for code in (1, 1, 0, 1):
        fail(lab, "backup", "other", code=code)
    assert [told(one)[0][:2] for _, one in lab.notified] == [
        (event, job) for event in ("failure", "failure", "success", "failure") for job in ("backup", "other")
    ]


def test_what_waits_is_bounded(lab: Lab) -> None:
    """The oldest notices become a number."""
    receiver(lab, on=("success",))
    lab.put("backup", NEVER)
    lab.receives = lambda message: "it is down"
    for _ in range(150):
        fail(lab, "backup", code=0)
    lab.receives = lambda message: ""
    lab.advance(MINUTE_US // SECOND_US)
    (_, first), (_, rest) = lab.notified[-2:]
    assert (len(first.notices), first.omitted) == (1, 0)
    assert (len(rest.notices), rest.omitted) == (100, 49)


def test_a_job_names_only_receivers_that_exist(lab: Lab) -> None:
    """And such a receiver cannot be deleted: nobody would be told of the job any more."""
    rule = NotifyRule(to=("dba",))
    refused = lab.ask(PutJob(Job(name="backup", schedule=NEVER, command="true", notify=rule)))
    assert isinstance(refused, InvalidRequest)
    receiver(lab, "dba")
    lab.put("backup", NEVER, notify=rule)
    in_use = lab.ask(DeleteResource("receiver", "dba"))
    assert isinstance(in_use, Conflict)
    assert "backup" in str(in_use)
    lab.put("backup", NEVER)
    assert isinstance(lab.ask(DeleteResource("receiver", "dba")), Resource)


def test_the_first_receiver_raises_a_new_cluster_to_protocol_4(lab: Lab) -> None:
    """Otherwise the rules of protocol 3 would apply for the first ten minutes."""
    assert lab.agent.state.protocol == 4


@pytest.mark.parametrize("kind", ["webhook", "ping"])
@pytest.mark.parametrize("schedule", ["*/2 * * * *", "* * * * * *"])
def test_a_tick_is_not_missed_before_it_is_due(lab: Lab, kind: str, schedule: str) -> None:
    """The leader decides ticks ahead of time. Another message in that moment does not take the notice with it."""
    receiver(lab, kind=kind, on=("missed", "success"))
    lab.put("other", NEVER)
    lab.put("gpu", schedule, tags={"role": "gpu"})
    lab.advance(117)
    fail(lab, "other", code=0)
    lab.advance(10)
    missed = [(at, one) for at, message in lab.notified for one in message.notices if one.event == "missed"]
    assert missed
    assert [one for at, one in missed if second(at) < one.at_wall_us] == []
    assert "other" in [one.job for _, message in lab.notified for one in message.notices]


def test_a_job_that_no_machine_can_run_is_reported_once(lab: Lab) -> None:
    """An edit that does not help is reported again."""
    lab.put("gpu", "*/2 * * * *", tags={"role": "gpu"})
    lab.advance(9 * MINUTE)
    assert heard(lab) == [(2 * MINUTE, [("missed", "gpu", 1)])]
    lab.put("gpu", "*/2 * * * *", tags={"role": "GPU"})
    lab.advance(6 * MINUTE)
    assert heard(lab)[1:] == [(10 * MINUTE, [("missed", "gpu", 5)])]
