"""The late runs of a machine keep their order, whatever has delayed them.

`dump` is due at second 10 of a minute, and `upload` at second 30. Each command takes 4 s. The delay ends at second 50.
"""

from __future__ import annotations

from typing import Any

import pytest

from meshcron.core.leader.placement.intents import IntentBuilder
from meshcron.domain.constants import DAY_US, HOUR_US, SECOND_US
from meshcron.domain.model import Status
from meshcron.formats import entries
from tests.simulation.scenes import led, put
from tests.simulation.standalone_scenes import Site

STANDALONE = {"standalone": True}
NEEDS = {"needs": ("host1",)}
CHECK = {"only_if": "check"}
RETRIED = {"retries": 1, "retry_delay_us": 5 * SECOND_US}


class Home(Site):
    """Both jobs run on the worker. `nas` is another machine."""

    def __init__(self, dump: dict[str, Any], upload: dict[str, Any], voters: int = 1) -> None:
        super().__init__(voters=voters, workers=2)
        self.nas, self.lasts, self.is_mounted, self.checks = self.workers[0], 4, True, 0
        self.began, where = self.run_to(0, of=60), {"at": str(voters + 1)}
        minute = self.began // 60 % 60
        self.names = {
            put(self.world, "upload", **{"schedule": f"30 {minute} * * * *", "tags": where, **upload}): "upload",
            put(self.world, "dump", **{"schedule": f"10 {minute} * * * *", "tags": where, **dump}): "dump",
        }
        self.run(1)
        if dump.get("retries"):
            self.fails = lambda _host: not self.starts

    def _started(self, host: Any, execution_id: str) -> tuple[int, int]:
        if execution_id.startswith("check-"):
            self.checks += 1
            return int(not self.is_mounted), 50_000
        return super()._started(host, execution_id)

    def until(self, second: int) -> None:
        self.run(self.began + second - self.now)

    def order(self) -> tuple[list[str], float]:
        """Return the names of the started jobs in order, and the seconds between the last two starts."""
        return [self.names[one.uid] for one in self.starts], self.starts[-1].at - self.starts[-2].at

    def check_order(self, *names: str) -> None:
        self.run(45)
        found, seconds = self.order()
        assert (found, 4 <= seconds < 7) == (list(names), True), seconds
        assert [self.records(uid)[-1].status.final for uid in self.names] == [True, True]


@pytest.mark.parametrize(
    ("dump", "upload"),
    [
        (STANDALONE, STANDALONE),
        (STANDALONE, {}),
        ({}, STANDALONE),
        (NEEDS, NEEDS),
        (CHECK, CHECK),
        (CHECK, STANDALONE),
        (RETRIED, {}),
        (RETRIED | NEEDS, {}),
        (RETRIED | STANDALONE, STANDALONE),
        (RETRIED | STANDALONE, {}),
        (RETRIED | {"lock": "db"}, {"lock": "db"}),
    ],
    ids=lambda job: "+".join(key for key in job if key != "retry_delay_us") or "plain",
)
def test_late_runs_start_in_scheduled_order_when_their_machine_returns(
    dump: dict[str, Any], upload: dict[str, Any]
) -> None:
    home = Home(dump, upload)
    home.power_cycle(49)
    home.check_order(*["dump"] * (1 + dump.get("retries", 0)), "upload")


def test_an_isolated_holder_catches_up_in_scheduled_order_after_skipping_older_ticks() -> None:
    """The machine misses a tick of the job `upload`, then one of `dump`, then another of `upload`. Only the latest tick
    of each job is caught up, so `dump` starts first."""
    home = Home(STANDALONE | {"schedule": "10 * * * * *"}, STANDALONE | {"schedule": "30 * * * * *"})
    home.until(20)
    home.starts.clear()
    home.cut_off()
    home.power_cycle(80)
    home.run(25)
    assert (home.order()[0], round(home.order()[1])) == (["dump", "upload"], 4)


@pytest.mark.parametrize("is_on", [True, False])
def test_late_runs_start_in_scheduled_order_when_a_machine_that_they_depend_on_returns(is_on: bool) -> None:
    """Two jobs depend on a NAS that is switched off, so their runs wait. When the NAS returns, the run that was due
    first starts first."""
    home = Home(NEEDS, NEEDS)
    home.nas.crash()
    # The jobs' own machine is online all the time, or returns long before the NAS.
    if not is_on:
        home.power_cycle(49)
    home.until(100)
    home.nas.start()
    home.check_order("dump", "upload")


def test_runs_start_in_scheduled_order_even_if_the_condition_of_the_later_run_is_met_first() -> None:
    """Two runs wait for the same `only_if` condition, and each checks it once a minute. The later run happens to see
    first that the condition is true. The earlier run must still start first."""
    home = Home(CHECK, CHECK)
    home.is_mounted = False
    home.until(80)
    home.is_mounted = True
    home.check_order("dump", "upload")


def test_a_failing_only_if_command_is_repeated_only_once_a_minute() -> None:
    home = Home(CHECK, CHECK)
    home.is_mounted = False
    home.until(100)
    before = home.checks
    home.run(180)
    assert home.checks - before == 6
    assert {home.records(uid)[0].reason for uid in home.names} == {"waiting for only_if (exit code 1)"}


def test_a_late_run_waits_for_the_retry_of_an_earlier_run_across_a_leader_change() -> None:
    home = Home(RETRIED | {"retry_delay_us": 10 * SECOND_US}, {}, voters=3)
    home.power_cycle(49)
    home.run(7)
    home.power_cycle(3, led(home.world))
    home.check_order("dump", "dump", "upload")


@pytest.mark.parametrize(("deadline_s", "between"), [(3600, (19, 21)), (90, (13, 19))])
def test_a_late_standalone_run_waits_only_a_limited_time_for_an_earlier_run(
    deadline_s: int, between: tuple[int, int]
) -> None:
    """Two standalone jobs are due 20 s apart and are caught up together. The first runs for an hour. The second waits
    for it only 20 s, or less if its start deadline comes sooner."""
    home = Home(STANDALONE, STANDALONE | {"start_deadline_us": deadline_s * SECOND_US})
    home.lasts = 3600
    home.power_cycle(55)
    home.run(40)
    names, seconds = home.order()
    assert (names, between[0] <= seconds <= between[1]) == (["dump", "upload"], True), seconds


def test_a_late_run_does_not_wait_for_an_earlier_run_that_is_delayed_for_a_different_reason() -> None:
    """One run waits for its `only_if` condition, and a later run waits for a NAS. When the NAS returns, the later run
    starts, although the earlier run is still waiting."""
    home = Home(CHECK, NEEDS)
    home.is_mounted = False
    home.power_cycle(49, home.nas)
    home.run(5)
    assert [home.names[one.uid] for one in home.starts] == ["upload"]


def test_a_run_that_holds_a_lock_does_not_wait_for_earlier_late_runs() -> None:
    """Two jobs share a lock, and both are late because a machine was off. The job that was due later has already taken
    the lock. If it waited for the earlier job, which needs that lock, neither could finish."""
    home = Home({"lock": "db"}, {"lock": "db", "tags": {"role": "worker"}})
    home.lasts = 60
    home.power_cycle(49)
    home.run(5)
    assert [(home.names[one.uid], one.machine) for one in home.starts] == [("upload", "host1"), ("upload", "host2")]
    home.run(130)
    assert {one.status for uid in home.names for one in home.records(uid)} == {Status.SUCCESS}


def test_the_leader_proposes_each_catch_up_of_a_job_without_overlap_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each run takes longer than the job's interval, so many catch-ups wait only for the running one. A proposal delays
    the catch-ups of all jobs by 20 ms, even if the catalog rejects it."""
    site = Site()
    site.worker.stop()
    site.run(15)
    uid = site.add(standalone=False, catch_up="all", concurrency="forbid")
    site.run(12)
    site.worker.start()
    site.lasts, proposed, propose = 3, [], IntentBuilder.entry

    def note(builder: IntentBuilder, *arguments: Any, **options: Any) -> entries.Intents:
        entry = propose(builder, *arguments, **options)
        catch_ups = (one for one in entry.items if one.targets and one.trigger == "catch_up")
        proposed.extend(one.tick_wall_us // SECOND_US for one in catch_ups)
        return entry

    monkeypatch.setattr(IntentBuilder, "entry", note)
    site.run(45)
    assert len(set(proposed)) > 10
    assert proposed == site.ticks(uid)[: len(proposed)] == sorted(set(proposed))


def test_a_late_run_from_before_a_step_back_does_not_wait_for_the_future_ticks_of_a_standalone_job() -> None:
    home = Home({}, NEEDS | {"start_deadline_us": HOUR_US})
    home.nas.crash()
    home.until(50)
    for host in home.world.hosts:
        host.turn_clock(-(DAY_US + HOUR_US // 2))
    home.run(60)
    home.names[put(home.world, "hourly", "@hourly", tags={"at": "2"}, standalone=True)] = "hourly"
    home.run(5)
    home.nas.start()
    home.run(20)
    assert "upload" in [home.names[start.uid] for start in home.starts]
