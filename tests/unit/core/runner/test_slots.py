"""An eighth of the slots is kept for jobs that have none, and a run that gets no slot names the job with the most."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import pytest
from msgspec.structs import replace

from meshcron.core.effects import Alarm, CancelProcess, Effect
from meshcron.core.runner.early_starts import LEAD_US
from meshcron.core.runner.specs import spec_digest
from meshcron.domain.model import Spec
from tests.calls import calls_of
from tests.unit.core.disk import second
from tests.unit.core.hand import Hand, order

REMEDY = "If its runs hang, kill them, and set --timeout or --concurrency forbid"


class Machine(Hand):
    """A runner whose executions belong to the job that their id begins with, such as `hang-3`."""

    def __init__(self, slots: int, *, lead_us: int = 0) -> None:
        super().__init__(slots)
        self.lead_us = lead_us
        self.specs: dict[str, Spec] = {}
        self.alarms: list[str] = []
        self.cancelled: set[str] = set()
        self.start()

    def _take(self, effect: Effect) -> None:
        super()._take(effect)
        if isinstance(effect, Alarm):
            self.alarms.append(f"{effect.code}: {effect.text}")
        elif isinstance(effect, CancelProcess):
            self.cancelled.add(effect.execution_id)

    def order(self, *ids: str, **times: Any) -> None:
        specs = [
            self.specs.setdefault(job, Spec(uid=len(self.specs) + 1, revision=1, job=job, command="true"))
            for job in map(job_of, ids)
        ]
        orders = [
            replace(order(id_, **times), uid=spec.uid, digest=spec_digest(spec))
            for id_, spec in zip(ids, specs, strict=True)
        ]
        self.run(*orders, specs=tuple({spec.uid: spec for spec in specs}.values()))
        while self.runner.more:
            self.do(self.runner.on_timer)


def job_of(execution_id: str) -> str:
    return execution_id.partition("-")[0]


def runs(job: str, count: int, first: int = 0) -> list[str]:
    return [f"{job}-{number:04}" for number in range(first, first + count)]


def jobs(count: int) -> list[str]:
    return [f"job{number:04}" for number in range(count)]


# ---- who starts


@pytest.mark.parametrize(("slots", "taken"), [(1, 1), (7, 7), (8, 7), (15, 14), (16, 14), (64, 56), (200, 175)])
def test_one_job_leaves_an_eighth_of_the_slots_to_other_jobs(slots: int, taken: int) -> None:
    machine = Machine(slots)
    machine.order(*runs("hang", 300))
    machine.order(*jobs(30))
    assert machine.starts == runs("hang", taken) + jobs(slots - taken)


def test_several_jobs_that_hang_share_the_limit_and_a_further_one_takes_only_one_kept_slot() -> None:
    machine = Machine(24)
    for number in range(20):
        machine.order(*(f"{job}-{number}" for job in "abc"))
    machine.order(*runs("d", 20))
    machine.order("backup")
    assert Counter(map(job_of, machine.starts)) == {"a": 7, "b": 7, "c": 7, "d": 1, "backup": 1}


def test_a_burst_of_different_jobs_uses_all_slots_without_a_warning() -> None:
    machine = Machine(64)
    machine.order(*jobs(1000))
    for ended, execution_id in enumerate(jobs(100)):
        assert machine.starts == jobs(64 + ended)
        machine.ended(execution_id)
    assert machine.alarms == []


def test_a_blocked_run_takes_a_kept_slot_when_the_last_run_of_its_job_ends() -> None:
    machine = Machine(16)
    machine.order(*runs("hang", 20))
    machine.order(*runs("sync", 3))
    assert machine.starts[14:] == runs("sync", 1)
    machine.ended("sync-0000")
    assert machine.starts[14:] == runs("sync", 2)


def test_a_blocked_run_that_was_stopped_does_not_start_and_the_next_run_of_its_job_does() -> None:
    machine = Machine(8)
    machine.order(*runs("hang", 7))
    machine.order(*runs("sync", 3))
    assert machine.stop("sync-0001") == "not_started"
    machine.ended("sync-0000")
    assert machine.starts[7:] == ["sync-0000", "sync-0002"]


@pytest.mark.parametrize("seed", range(10))
def test_the_earliest_run_that_is_not_blocked_starts_first(seed: int) -> None:
    """Random orders, stops and exits start the same runs as a model that scans its whole queue."""
    rng, machine = random.Random(seed), Machine(16)
    queued: list[str] = []
    running: list[str] = []
    expected: list[str] = []
    for step in range(400):
        choice = rng.random()
        if choice < (0.6 if step < 250 else 0.1):
            queued.append(f"{rng.choice('aaaaaabbbcdefghij')}-{step}")
            machine.order(queued[-1])
        elif choice < 0.65 and queued:
            machine.stop(queued.pop(rng.randrange(len(queued))))
        elif running:
            machine.ended(running.pop(rng.randrange(len(running))))
        for one in list(queued):
            if len(running) < (14 if job_of(one) in map(job_of, running) else 16):
                queued.remove(one)
                running.append(one)
                expected.append(one)
        assert machine.starts == expected


@pytest.mark.parametrize(("slots", "started"), [(16, ["backup"]), (32, [*runs("hang", 14, 14), "backup"]), (8, [])])
def test_adopted_processes_count_after_a_restart_with_any_number_of_slots(slots: int, started: list[str]) -> None:
    machine = Machine(16)
    machine.order(*runs("hang", 14))
    machine.slots = slots
    machine.start()
    machine.order(*runs("hang", 20, 14))
    machine.order("backup")
    assert machine.starts[14:] == started


# ---- early starts


def test_an_early_start_takes_a_kept_slot_only_for_a_job_that_has_no_slot() -> None:
    machine = Machine(32, lead_us=LEAD_US)
    machine.order(*runs("hang", 30))
    machine.order("hang-next", *runs("sync", 2), due=10)
    machine.advance_to(9.9)
    assert machine.starts[28:] == ["sync-0000"]


def test_a_blocked_run_does_not_cancel_the_early_start_of_another_job() -> None:
    machine = Machine(16, lead_us=LEAD_US)
    machine.order(*runs("hang", 14))
    machine.advance_to(1)
    machine.order("backup", due=10)
    machine.advance_to(9.8)
    machine.order("last")
    machine.order("hang-next")
    assert (machine.starts[14:], machine.cancelled) == (["backup", "last"], set())


# ---- cost


def blocked(count: int) -> Machine:
    """Return a machine on which `hang` has 14 of 16 slots, and `count` blocked runs."""
    machine = Machine(16, lead_us=LEAD_US)
    machine.order(*runs("hang", 14 + count))
    machine.runner.check = lambda: None  # type: ignore[method-assign] # it scans all executions
    return machine


def test_blocked_runs_ask_for_no_wakeup_before_their_deadline() -> None:
    machine = blocked(3000)
    machine.order("hang-next", due=10)
    machine.advance_to(11)
    assert machine.runner.next_wakeup() == machine.boot_us + second(3600) - machine.cluster_us


@pytest.mark.parametrize("event", ["another run is blocked", "another job runs", "a hung run ends", "a catch-up asks"])
def test_the_work_for_an_event_does_not_grow_with_the_number_of_blocked_runs(event: str) -> None:
    def act(machine: Machine) -> None:
        if event == "another run is blocked":
            machine.order("hang-next")
        elif event == "another job runs":
            machine.order("backup")
            machine.ended("backup")
        elif event == "a hung run ends":
            machine.ended("hang-0000")
        else:
            assert [one.execution_id for one in machine.runner.open_orders()] == runs("hang", 14)
        machine.runner.next_wakeup()

    few, many = blocked(10), blocked(3000)
    assert calls_of(lambda: act(many)) < 1.1 * calls_of(lambda: act(few))


# ---- who is named


def test_a_skipped_run_names_the_job_with_the_most_slots() -> None:
    machine = Machine(8)
    machine.order(*runs("few", 2), *runs("hang", 5), "other")
    machine.order("few-next", "second", wait_until=600)
    machine.advance_to(600.5)
    machine.acknowledge("few-next")
    reason = "late: no free slot in time; hang has the most slots (5 of 8)"
    assert set(machine.outcomes) == {("few-next", "skipped", reason), ("second", "skipped", reason)}


def test_a_renamed_job_keeps_its_limit_and_is_named_by_its_new_name() -> None:
    machine = Machine(8)
    machine.order(*runs("hang", 7))
    machine.specs["hang"] = replace(machine.specs["hang"], revision=2, job="renamed")
    machine.order("hang-next", wait_until=600)
    machine.advance_to(600.5)
    reason = "late: no free slot in time; renamed has the most slots (7 of 8)"
    assert machine.outcomes == [("hang-next", "skipped", reason)]


@pytest.mark.parametrize(("slots", "taken"), [(4, 4), (64, 56)])
def test_the_log_names_the_job_when_its_first_run_waits_and_then_once_an_hour(slots: int, taken: int) -> None:
    line = f"slots: runs wait for a slot; hang has the most slots ({taken} of {slots}). {REMEDY}"
    machine = Machine(slots)
    machine.order(*runs("hang", taken))
    assert machine.alarms == []
    for minute in range(70):
        machine.advance_to(60 * minute)
        machine.order(f"hang-minute{minute}", due=60 * minute, start_by=9000, wait_until=9000)
        assert machine.alarms == [line] * (1 + minute // 60)


def test_the_log_names_a_job_with_few_slots_only_when_a_run_is_skipped() -> None:
    machine = Machine(16)
    machine.order(*runs("a", 2), *jobs(20), wait_until=600)
    machine.advance_to(599)
    assert machine.alarms == []
    machine.advance_to(601)
    assert machine.alarms == [f"slots: a run got no slot in time; a has the most slots (2 of 16). {REMEDY}"]
