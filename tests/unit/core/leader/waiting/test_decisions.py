"""Catch-up runs of offline machines: when the leader starts them, on which machine, and when it gives them up."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from meshcron.core.clocks import ClusterClock
from meshcron.core.leader.job_guard import JobGuard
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
        obstacles = Obstacles(*parts, None, lambda _now: INDEFINITE_US, lambda _state, _now: False)
        decisions = Decisions(*parts, obstacles, lambda *args: args[-1].wall_us)
        self.waiting_runs = WaitingRuns(parts[0], obstacles, decisions, JobGuard(parts[0], contains_errors=False))

    @staticmethod
    def now(at: float) -> Instant:
        return Instant(BOOT_US + int((at - 100) * SECOND_US), second(0) + int(at * SECOND_US))

    def decide(self, at: float, *down: int) -> list[tuple[tuple[int, ...], str]]:
        """Return the targets and reason of each run that is decided at second `at`, while the members `down` are
        offline."""
        self.intents.candidates = [replace(one, failed=one.number in down) for one in self.candidates]
        return [(one.targets, one.reason) for one in self.look(at)]

    def explain(self, at: float) -> list[str]:
        """Apply the decisions of second `at`, and return what each makes its run wait for."""
        self.intents.candidates = self.candidates
        decided = self.look(at)
        self.apply(self.book.intents(*decided))
        return [one.waits for one in decided]

    def look(self, at: float) -> list[Intent]:
        return [decision for _, decision in self.waiting_runs.decide(self.now(at), ())]

    def apply(self, entry: entries.Entry) -> None:
        """Apply an entry as the leader does."""
        applied = self.book.apply(entry)
        self.waiting_runs.on_entry_applied(entry, self.book.rows)
        for uid in applied.touched:
            self.waiting_runs.on_job_touched(uid)


def test_a_waiting_run_starts_once_when_its_machine_comes_back_online() -> None:
    """The leader decides to start the run as soon as the machine is back. A second check, before that decision is
    applied, does not start it again."""
    leader = Leader()
    assert leader.decide(100, 2) == []
    assert leader.decide(110) == [((2,), "")]
    assert leader.decide(111) == []


@pytest.mark.parametrize(("has_failed", "targets", "down"), [(False, (2,), ()), (True, (), (2,))])
def test_a_named_member_that_the_leader_has_not_heard_gets_its_run_or_counts_as_offline(has_failed, targets, down):
    leader = Leader()
    first, unheard, third = leader.candidates
    leader.intents.candidates = [first, third]
    leader.intents.failed = frozenset([unheard.node_id] * has_failed)
    [job] = leader.book.state.jobs.values()
    times = {"tick_wall_us": second(100), "due_cluster_us": second(100)}
    intent = leader.intents.build(job, leader.now(100), trigger="manual", target_ids=[unheard.node_id], **times)
    assert (intent.targets, intent.down, intent.reason) == (targets, down, "")


def test_a_run_that_its_machine_keeps_declining_is_offered_with_growing_delays() -> None:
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


def test_a_waiting_run_is_given_up_at_its_start_deadline() -> None:
    """The run's machine stays offline. One second before the deadline, the run is still waiting."""
    leader = Leader()
    assert leader.decide(600, 2) == []
    assert leader.decide(601, 2) == [((), "agent down for longer than start_deadline (10 min)")]


def test_a_waiting_run_does_not_start_if_its_machine_returns_after_the_deadline() -> None:
    leader = Leader()
    assert leader.decide(700) == [((), "agent down for longer than start_deadline (10 min)")]


@pytest.mark.parametrize(
    ("edit", "decision"),
    [
        ({"start_deadline_us": 60 * SECOND_US}, ((), "agent down for longer than start_deadline (1 min)")),
        ({"catch_up": "skip"}, ((), "agent down")),
    ],
)
def test_an_edit_of_the_job_applies_to_its_waiting_run_at_once(edit: dict[str, Any], decision: object) -> None:
    """A run waits for an offline machine. If its job is edited to have a shorter deadline or `catch_up: skip`, the run
    is skipped at once."""
    leader = Leader()
    assert leader.decide(100, 2) == []
    leader.book.put(**{"cursor": 1, "tags": {"role": "web"}, "start_deadline_us": DEADLINE_US, **edit})
    leader.waiting_runs.on_entry_applied(leader.book.log[-1], leader.book.rows)
    assert leader.decide(101, 2) == [decision]


def test_a_waiting_run_does_not_start_if_its_machine_no_longer_matches_the_tags() -> None:
    leader = Leader()
    leader.candidates[1] = replace(leader.candidates[1], tags={"role": "db"})
    assert leader.decide(100) == [((), "no agent matches its tags")]


def test_a_missed_run_that_needs_any_one_machine_starts_on_the_first_that_returns() -> None:
    """All matching machines are offline when the job is due, and the run waits for one of them. Another one returns
    first, and gets the run."""
    leader = Leader(tags={"role": "web:1"})
    assert leader.decide(100, 1, 2, 3) == []
    assert leader.decide(110, 1, 2) == [((3,), "")]


def test_a_waiting_run_does_not_move_to_another_machine_when_its_job_is_edited() -> None:
    """A run for all machines waits for one that is offline. The job is then edited to run on any one machine. The run
    must not move, because the other machines may have run that tick already."""
    # Simulation seed 103 found this case.
    leader = Leader()
    assert leader.decide(100, 2) == []
    leader.book.put(cursor=1, tags={"role": "web:1"}, start_deadline_us=DEADLINE_US)
    leader.waiting_runs.on_entry_applied(leader.book.log[-1], leader.book.rows)
    assert leader.decide(101, 2) == []
    assert leader.decide(102) == [((2,), "")]


def test_a_run_that_waits_for_an_offline_machine_stays_there_if_its_job_runs_on_all_machines() -> None:
    leader = Leader()
    assert leader.decide(100, 1, 2, 3) == []
    assert leader.decide(110, 2) == []


def test_a_missed_run_is_not_caught_up_during_another_run_if_the_job_forbids_overlap():
    leader = Leader(concurrency="forbid")
    leader.apply(leader.book.intents(leader.book.intent(2, targets=(1,))))
    assert leader.explain(100) == ["waiting for the previous run"]
    (running,) = leader.book.state.open.values()
    leader.apply(leader.book.result(running))
    assert leader.decide(101) == [((2,), "")]


def test_a_catch_up_run_waits_for_a_lock_that_another_job_holds():
    leader = Leader(lock="db")
    leader.book.put("dump", lock="db")
    leader.apply(leader.book.intents(leader.book.intent(1, "dump", targets=(1,))))
    assert leader.explain(100) == ["waiting for lock db"]
    (running,) = leader.book.state.open.values()
    leader.apply(leader.book.result(running))
    assert leader.decide(101) == [((2,), "")]


def test_one_turn_checks_a_limited_number_of_waiting_runs() -> None:
    """The leader checks in each turn at most `REVIEWS_PER_TURN` waiting runs to see whether they can start. The next
    turn checks the rest."""
    leader = Leader()
    for name in map(str, range(REVIEWS_PER_TURN + 1)):
        leader.book.put(name, start_deadline_us=DEADLINE_US)
        leader.book.launch(1, name, targets=(), down=(2,))
    leader.lead()
    assert len(leader.decide(100.5)) == REVIEWS_PER_TURN
    assert leader.waiting_runs.is_due(second(101))
    assert len(leader.look(101)) == 2
    assert not leader.waiting_runs.is_due(second(101))


def test_the_queue_of_waiting_runs_stays_small_while_a_machine_is_offline(monkeypatch: pytest.MonkeyPatch) -> None:
    """A job is due every second, and its machine stays offline. The leader must remove outdated items from its queue of
    runs to check."""
    monkeypatch.setattr("meshcron.core.leader.waiting.review_queue.STALE_MAX", 10)
    leader = Leader()
    for tick in range(2, 100):
        leader.apply(leader.book.intents(leader.book.intent(tick, targets=(), down=(2,))))
        leader.decide(100, 2)
    assert len(leader.waiting_runs._reviews) <= 2 + 10 + 1


def test_an_ephemeral_job_stays_for_its_waiting_run():
    """A job with `ephemeral` is deleted when it succeeds. Here it succeeds on one machine, just as its run on another
    machine begins to wait."""
    leader = Leader(ephemeral=True, catch_up="all")
    leader.book.launch(2, targets=(1, 2))
    one, two = leader.book.state.open.values()
    never = leader.book.result(two, "skipped", reason=AGENT_WAS_AWAY)
    leader.apply(entries.Results(second(50), (*never.items, *leader.book.result(one).items)))
    assert leader.book.state.jobs
    assert leader.decide(100)
