"""When the runs of machines that were down start, on which machine, and when they are given up."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from meshcron.core.clocks import ClusterClock
from meshcron.core.leader.placement.intents import IntentBuilder
from meshcron.core.leader.placement.selector import Candidate
from meshcron.core.leader.waiting.decisions import Decisions
from meshcron.core.leader.waiting.obstacles import Obstacles
from meshcron.core.leader.waiting.queue import WaitingRuns
from meshcron.core.leader.waiting.review_queue import REVIEWS_PER_TURN
from meshcron.domain.constants import INDEFINITE_US, SECOND_US
from meshcron.domain.model import Instant
from meshcron.formats import entries
from meshcron.formats.entries import Intent
from meshcron.formats.messages import AGENT_WAS_AWAY
from tests.unit.core.book import Book
from tests.unit.core.disk import BOOT_US, member, second

DEADLINE_US = 600 * SECOND_US


class Leader:
    """A leader that takes over at second 100. The tick of second 1 waits for the second of three members."""

    def __init__(self, **job: Any) -> None:
        self.book = Book(members=3)
        self.book.apply(entries.ProtocolVersion(3))
        self.book.put(**{"tags": {"role": "web"}, "start_deadline_us": DEADLINE_US, **job})
        self.book.launch(1, targets=(), down=(2,))
        clock = ClusterClock()
        clock.lead(self.now(100), (second(100), second(100), 0), (), second(100))
        self.intents = IntentBuilder(self.book.state, clock)
        self.candidates = [Candidate(n, {"role": "web"}, {}, node_id=member(n).node_id) for n in (1, 2, 3)]
        self.clock = clock
        self.lead()

    def lead(self) -> None:
        parts = self.book.state, self.clock, self.intents
        obstacles = Obstacles(*parts, None, lambda _now: INDEFINITE_US)
        self.away = WaitingRuns(parts[0], obstacles, Decisions(*parts, obstacles, lambda *args: args[-1].wall_us))

    @staticmethod
    def now(at: float) -> Instant:
        return Instant(BOOT_US + int((at - 100) * SECOND_US), second(0) + int(at * SECOND_US))

    def decide(self, at: float, *down: int) -> list[tuple[tuple[int, ...], str]]:
        """What it decides at a second, while these members are down: targets and reason of each run."""
        self.intents.candidates = [replace(one, failed=one.number in down) for one in self.candidates]
        return [(one.targets, one.reason) for one in self.look(at)]

    def look(self, at: float) -> list[Intent]:
        return [decision for _, decision in self.away.decide(self.now(at), ())]

    def apply(self, entry: entries.Entry) -> None:
        """Apply an entry as the leader does."""
        applied = self.book.apply(entry)
        self.away.applied(entry, self.book.rows)
        for uid in applied.touched:
            self.away.touched(uid)


def test_a_run_starts_when_its_machine_is_back() -> None:
    """Once, though the leader is asked again before the entry is applied."""
    leader = Leader()
    assert leader.decide(100, 2) == []
    assert leader.decide(110) == [((2,), "")]
    assert leader.decide(111) == []


def test_a_run_that_its_machine_keeps_declining_backs_off() -> None:
    leader = Leader()
    leader.intents.candidates = leader.candidates
    started = []
    for tenth in range(1000, 3000):
        for intent in leader.look(tenth / 10):
            started.append(tenth // 10)
            leader.apply(leader.book.intents(intent))
            (execution,) = leader.book.state.open.values()
            leader.apply(leader.book.result(execution, kind="skipped", reason=AGENT_WAS_AWAY))
    assert started == [100, 100, 101, 103, 107, 115, 131, 163, 223, 284]


def test_a_run_is_given_up_at_its_deadline() -> None:
    """Not before, and whether or not its machine is there then."""
    leader = Leader()
    assert leader.decide(600, 2) == []
    assert leader.decide(601, 2) == [((), "agent down for longer than start_deadline (10 min)")]


def test_a_machine_that_comes_back_too_late_starts_nothing() -> None:
    leader = Leader()
    assert leader.decide(700) == [((), "agent down for longer than start_deadline (10 min)")]


@pytest.mark.parametrize(
    ("edit", "decision"),
    [
        ({"start_deadline_us": 60 * SECOND_US}, ((), "agent down for longer than start_deadline (1 min)")),
        ({"catch_up": "skip"}, ((), "agent down")),
    ],
)
def test_an_edit_of_the_job_counts_at_once(edit: dict[str, Any], decision: object) -> None:
    """Its machine is still away."""
    leader = Leader()
    assert leader.decide(100, 2) == []
    leader.book.put(**{"cursor": 1, "tags": {"role": "web"}, "start_deadline_us": DEADLINE_US, **edit})
    leader.away.applied(leader.book.said[-1], leader.book.rows)
    assert leader.decide(101, 2) == [decision]


def test_a_machine_that_has_lost_the_tag_starts_nothing() -> None:
    leader = Leader()
    leader.candidates[1] = replace(leader.candidates[1], tags={"role": "db"})
    assert leader.decide(100) == [((), "no agent matches its tags")]


def test_any_machine_takes_the_run_of_a_job_that_wants_one() -> None:
    """All were down at the tick, and another one is back first."""
    leader = Leader(tags={"role": "web:1"})
    assert leader.decide(100, 1, 2, 3) == []
    assert leader.decide(110, 1, 2) == [((3,), "")]


def test_a_run_for_several_machines_stays_with_its_own_when_the_job_comes_to_want_one() -> None:
    """The other machine may have run that tick already (seed 103)."""
    leader = Leader()
    assert leader.decide(100, 2) == []
    leader.book.put(cursor=1, tags={"role": "web:1"}, start_deadline_us=DEADLINE_US)
    leader.away.applied(leader.book.said[-1], leader.book.rows)
    assert leader.decide(101, 2) == []
    assert leader.decide(102) == [((2,), "")]


def test_a_job_that_wants_all_waits_for_each() -> None:
    leader = Leader()
    assert leader.decide(100, 1, 2, 3) == []
    assert leader.decide(110, 2) == []


def test_it_waits_for_the_end_of_a_later_run() -> None:
    """The job forbids overlap."""
    leader = Leader(concurrency="forbid")
    leader.apply(leader.book.intents(leader.book.intent(2, targets=(1,))))
    assert leader.decide(100) == []
    (running,) = leader.book.state.open.values()
    leader.apply(leader.book.result(running))
    assert leader.decide(101) == [((2,), "")]


def test_it_waits_for_the_lock_of_its_job() -> None:
    """Another job holds it."""
    leader = Leader(lock="db")
    leader.book.put("dump", lock="db")
    leader.apply(leader.book.intents(leader.book.intent(1, "dump", targets=(1,))))
    assert leader.decide(100) == []
    (running,) = leader.book.state.open.values()
    leader.apply(leader.book.result(running))
    assert leader.decide(101) == [((2,), "")]


def test_one_turn_looks_at_so_many() -> None:
    """The next turn goes on."""
    leader = Leader()
    for name in map(str, range(REVIEWS_PER_TURN + 1)):
        leader.book.put(name, start_deadline_us=DEADLINE_US)
        leader.book.launch(1, name, targets=(), down=(2,))
    leader.lead()
    assert len(leader.decide(100.5)) == REVIEWS_PER_TURN
    assert leader.away.is_due(second(101))
    assert len(leader.look(101)) == 2
    assert not leader.away.is_due(second(101))


def test_looks_that_are_not_needed_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    """A job of every second whose machine is off for a month."""
    monkeypatch.setattr("meshcron.core.leader.waiting.review_queue.STALE_MAX", 10)
    leader = Leader()
    for tick in range(2, 100):
        leader.apply(leader.book.intents(leader.book.intent(tick, targets=(), down=(2,))))
        leader.decide(100, 2)
    assert len(leader.away._reviews) <= 2 + 10 + 1


def test_a_job_that_is_gone_is_looked_at_no_more() -> None:
    """One entry makes a run wait and removes its job: the job was made for one success, and has it."""
    leader = Leader(ephemeral=True, catch_up="all")
    leader.book.launch(2, targets=(1, 2))
    one, two = leader.book.state.open.values()
    never = leader.book.result(two, "skipped", reason=AGENT_WAS_AWAY)
    leader.apply(entries.Results(second(50), (*never.items, *leader.book.result(one).items)))
    assert leader.book.state.jobs == {}
    assert leader.decide(100) == []
