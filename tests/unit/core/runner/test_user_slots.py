"""The users in `run_as` leave slots to each other, and to the other jobs of the machine."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable
from typing import Any

import pytest
from msgspec.structs import replace

from meshcron.core.runner.early_starts import LEAD_US
from meshcron.core.runner.slot_queue import USER_WAITING_MAX
from meshcron.domain.model import Spec
from tests.calls import calls_of
from tests.unit.core.runner.test_slots import REMEDY, Machine, job_of, runs


class SharedMachine(Machine):
    """A runner whose jobs run as the user that their name begins with, such as `anna.sync`."""

    def __init__(self, slots: int, users: Iterable[str] = ("anna", "bob"), *, lead_us: int = 0) -> None:
        super().__init__(slots, lead_us=lead_us)
        self.users = tuple(users)
        self.start()

    def order(self, *ids: str, container: str = "", **times: Any) -> None:
        for job in map(job_of, ids):
            spec = Spec(uid=len(self.specs) + 1, revision=1, job=job, command="true", run_as_user=user_of(job))
            self.specs.setdefault(job, replace(spec, container=container))
        super().order(*ids, **times)

    def started_by_user(self) -> Counter[str]:
        return Counter(map(user_of, self.starts))


def user_of(execution_id: str) -> str:
    return execution_id.partition(".")[0]


def jobs_of(user: str, count: int, first: int = 0) -> list[str]:
    return [f"{user}.job{number:04}" for number in range(first, first + count)]


def numbered_users(count: int) -> list[str]:
    return [f"user{number}" for number in range(count)]


# ---- who starts


@pytest.mark.parametrize(
    ("slots", "expected"),
    [
        (1, {"anna": 1}),
        (2, {"anna": 1, "root": 1}),
        (3, {"anna": 1, "bob": 1, "root": 1}),
        (8, {"anna": 6, "bob": 1, "root": 1}),
        (64, {"anna": 48, "bob": 8, "root": 8}),
    ],
)
def test_users_with_many_hanging_jobs_leave_slots_to_each_other_and_to_root(
    slots: int, expected: dict[str, int]
) -> None:
    machine = SharedMachine(slots)
    for user in ("anna", "bob", "root"):
        machine.order(*jobs_of(user, 100))
    assert machine.started_by_user() == expected


def test_a_hanging_job_leaves_slots_to_the_other_jobs_of_its_user() -> None:
    machine = SharedMachine(64)
    for user in ("anna", "bob", "root"):
        machine.order(*runs(f"{user}.hang", 100))
    assert machine.started_by_user() == {"anna": 42, "bob": 7, "root": 14}
    machine.order("bob.backup")
    assert machine.starts[-1] == "bob.backup"


def test_runs_of_root_may_overlap_while_both_users_hang() -> None:
    machine = SharedMachine(64)
    machine.order(*jobs_of("anna", 100), *jobs_of("bob", 100))
    machine.order(*runs("root.sync", 10))
    machine.order("root.backup")
    assert machine.starts[56:] == [*runs("root.sync", 7), "root.backup"]


def test_a_user_leaves_free_slots_beside_those_that_root_has_already() -> None:
    machine = SharedMachine(64)
    machine.order(*jobs_of("root", 30))
    machine.order(*jobs_of("anna", 100), *jobs_of("bob", 100), *jobs_of("root", 100, 30))
    assert machine.started_by_user() == {"root": 38, "anna": 18, "bob": 8}


def test_a_user_gets_a_slot_beside_a_hanging_job_of_root() -> None:
    machine = SharedMachine(64)
    machine.order(*runs("root.hang", 100))
    machine.order("anna.backup")
    assert machine.starts == [*runs("root.hang", 56), "anna.backup"]


@pytest.mark.parametrize(("users", "taken"), [(1, 56), (2, 48), (3, 46), (8, 42), (16, 41), (200, 40)])
def test_idle_users_cost_a_busy_user_at_most_a_quarter_of_the_slots(users: int, taken: int) -> None:
    machine = SharedMachine(64, numbered_users(users))
    machine.order(*jobs_of("user0", 100))
    assert len(machine.starts) == taken


@pytest.mark.parametrize(("slots", "users", "served"), [(2, 30, 1), (4, 30, 2), (64, 5, 5), (64, 17, 17), (64, 70, 17)])
def test_root_keeps_an_eighth_of_the_slots_however_many_users_hang(slots: int, users: int, served: int) -> None:
    machine = SharedMachine(slots, numbered_users(users))
    for user in machine.users:
        machine.order(*jobs_of(user, 50 if user == "user0" else 5))
    assert len(machine.started_by_user()) == served
    machine.order(*jobs_of("root", 10))
    assert machine.started_by_user()["root"] == max(1, slots // 8)


@pytest.mark.parametrize(("user", "container"), [("root", ""), ("anna", "web")])
def test_jobs_of_the_agents_user_and_in_containers_may_take_all_slots(user: str, container: str) -> None:
    machine = SharedMachine(64)
    machine.order(*jobs_of(user, 100), container=container)
    assert machine.starts == jobs_of(user, 64)


def test_adopted_processes_count_for_their_user() -> None:
    machine = SharedMachine(64)
    machine.order(*jobs_of("anna", 48), *jobs_of("bob", 5))
    machine.start()
    machine.order(*jobs_of("anna", 50, 48), *jobs_of("bob", 50, 5), "root.backup")
    assert machine.starts[53:] == [*jobs_of("bob", 3, 5), "root.backup"]


def test_a_slot_counts_for_the_user_who_took_it_after_the_job_gets_another_user() -> None:
    machine = SharedMachine(8)
    machine.order(*runs("anna.sync", 7))
    machine.specs["anna.sync"] = replace(machine.specs["anna.sync"], revision=2, run_as_user="bob")
    machine.order(*runs("anna.sync", 2, 7))
    assert machine.starts[6:] == ["anna.sync-0007"]
    machine.ended("anna.sync-0007")
    assert machine.starts[7:] == ["anna.sync-0008"]


@pytest.mark.expensive
@pytest.mark.parametrize("seed", range(10))
def test_the_earliest_run_that_is_not_blocked_starts_first(seed: int) -> None:
    """Random orders, stops and exits start the same runs as a model that scans its whole queue."""
    rng, machine = random.Random(seed), SharedMachine(32)
    queued: list[str] = []
    running: list[str] = []
    expected: list[str] = []

    def may_start(execution_id: str) -> bool:
        used, user, free = Counter(map(user_of, running)), user_of(execution_id), 32 - len(running)
        if user != "root":
            free = max(free - 8, min(free, 4 - used[user], 28 - used["anna"] - used["bob"]))
        has_slot = job_of(execution_id) in map(job_of, running)
        return free > (max(0, used[user] + free) // 8 if has_slot else 0)

    for step in range(500):
        choice = rng.random()
        if choice < (0.65 if step < 300 else 0.1):
            user = rng.choice(["anna", "anna", "anna", "bob", "root"])
            queued.append(f"{user}.{rng.choice('aaaaaabbbcdefghij')}-{step}")
            machine.order(queued[-1])
        elif choice < 0.7 and queued:
            machine.stop(queued.pop(rng.randrange(len(queued))))
        elif running:
            machine.ended(running.pop(rng.randrange(len(running))))
        while first := next(filter(may_start, queued), None):
            queued.remove(first)
            running.append(first)
            expected.append(first)
        assert machine.starts == expected


def test_blocked_users_neither_start_early_nor_prevent_or_cancel_the_early_start_of_root() -> None:
    machine = SharedMachine(64, lead_us=LEAD_US)
    machine.order(*jobs_of("anna", 100))
    machine.advance_to(1)
    machine.order("anna.next", "root.backup", due=10)
    machine.advance_to(9.8)
    machine.order(*jobs_of("anna", 50, 100))
    assert (machine.starts[48:], machine.cancelled) == (["root.backup"], set())


def test_the_work_for_a_run_of_root_does_not_grow_with_the_number_of_blocked_jobs() -> None:
    def calls_beside(count: int) -> int:
        machine = SharedMachine(16, lead_us=LEAD_US)
        machine.order(*jobs_of("anna", count), *jobs_of("bob", count))
        machine.runner.check = lambda: None  # type: ignore[method-assign] # it scans all executions

        def act() -> None:
            machine.order("root.backup")
            machine.ended("root.backup")

        return calls_of(act)

    assert calls_beside(500) < 1.1 * calls_beside(20)


# ---- how many wait

QUEUE_FULL = "late: too many runs wait for a slot; user anna has 6 of 8 slots"


def with_full_queue() -> SharedMachine:
    machine = SharedMachine(8)
    machine.order(*runs("anna.hang", 6))
    machine.order(*runs("anna.hang", USER_WAITING_MAX, 6))
    return machine


def test_a_user_with_a_full_queue_may_queue_one_run_of_each_job_and_others_are_not_limited() -> None:
    machine = with_full_queue()
    machine.order(*runs("bob.hang", 10), *runs("root.hang", USER_WAITING_MAX + 10))
    machine.order("anna.hang-next", *runs("anna.sync", 2))
    assert set(machine.outcomes) == {(id_, "skipped", QUEUE_FULL) for id_ in ("anna.hang-next", "anna.sync-0001")}


def test_a_run_that_starts_or_is_stopped_makes_room_in_the_queue_of_its_user() -> None:
    machine = with_full_queue()
    machine.stop("anna.hang-0500")
    machine.ended("anna.hang-0000")
    machine.acknowledge("anna.hang-0000")
    machine.order(*runs("anna.hang", 3, 5000))
    assert [outcome for outcome in machine.outcomes if outcome[1] == "skipped"] == [
        ("anna.hang-5002", "skipped", QUEUE_FULL)
    ]


# ---- who is named


def test_the_skipped_run_of_a_user_names_no_job() -> None:
    machine = SharedMachine(8)
    machine.order(*runs("anna.hang", 6), "bob.hang", "root.hang")
    machine.order("bob.next", "root.next", wait_until=600)
    machine.advance_to(600.5)
    machine.acknowledge("bob.next")
    assert set(machine.outcomes) == {
        ("bob.next", "skipped", "late: no free slot in time; user bob has 1 of 8 slots"),
        ("root.next", "skipped", "late: no free slot in time; anna.hang has the most slots (6 of 8)"),
    }


def test_the_log_names_the_hanging_job_of_a_user() -> None:
    machine = SharedMachine(64)
    machine.order(*runs("anna.hang", 100))
    assert machine.alarms == [f"slots: runs wait for a slot; anna.hang has the most slots (42 of 64). {REMEDY}"]
