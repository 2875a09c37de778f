"""Tests schedules, pauses and rollouts when the clocks are stepped, or only appear to be."""

from functools import partial

import pytest

from meshcron.core.timing import SLOW
from meshcron.domain import commands
from meshcron.domain.constants import HOUR_US, SECOND_US
from meshcron.domain.model import Status
from tests.simulation.clock_rules import check_jobs_continue, follows_the_clocks
from tests.simulation.cluster import Cluster
from tests.simulation.cluster_seeds import FIXED_TIMES, form
from tests.simulation.scenes import ask, at_end, formed_cluster, led, put, run_now, runs_of
from tests.simulation.standalone_scenes import Site

YEAR_S = 365 * 24 * 3600


def paused_cluster(tag):
    world = formed_cluster(43)
    uid = put(world, "tick", tags={"role": "web:1"})
    ask(world, commands.SetPaused(paused=True, tag=tag))
    world.run_for(3)
    return world, uid


def set_clocks_back(world):
    """Set all clocks back an hour. Returns when the leader has proposed the step, but not yet committed it."""
    for host in world.hosts:
        host.turn_clock(-HOUR_US)
    ends_us = world.now_us + 10_000_000
    while not world.alarms["clock_step"]:
        assert world.now_us < ends_us, "the leader does not notice the step"
        world.run_for(0.0001)
    assert led(world).agent.state.epoch == 0


def runs_again(world, uid):
    world.run_for(10)
    return any(one.run_id.startswith(f"{uid}-1-") and one.status is Status.SUCCESS for one in runs_of(world, uid))


@pytest.mark.parametrize("tag", ["", "role=web"])
def test_paused_jobs_run_again_if_they_are_resumed_just_after_the_clocks_go_back(tag):
    world, uid = paused_cluster(tag)
    set_clocks_back(world)
    ask(world, commands.SetPaused(paused=False, tag=tag))
    assert runs_again(world, uid)
    at_end(world)


@pytest.mark.parametrize("tag", ["", "role=web"])
def test_paused_jobs_run_again_if_they_are_resumed_just_before_the_clocks_go_back(tag):
    world, uid = paused_cluster(tag)
    ask(world, commands.SetPaused(paused=False, tag=tag))
    set_clocks_back(world)
    assert runs_again(world, uid)
    at_end(world)


@pytest.mark.parametrize("tag", ["", "role=web"])
def test_a_pause_continues_across_a_backward_clock_step(tag):
    world, uid = paused_cluster(tag)
    set_clocks_back(world)
    assert not runs_again(world, uid)


@pytest.mark.parametrize("stall_us", [1_200_000, 1_900_000])
def test_delayed_heartbeats_do_not_shift_the_cluster_time_of_a_stalled_leader(stall_us):
    world = Cluster(7, SLOW)
    form(world, voters=3, workers=0)
    leader = led(world)
    world.run_for(60)
    offset_us = leader.agent.clock.offset_us
    for _ in range(40):
        leader.pause(stall_us)
        world.run_for(stall_us / SECOND_US + 0.3)
    assert led(world) is leader
    assert abs(leader.agent.clock.offset_us - offset_us) < 5_000, "stale heartbeats move the cluster's time"


def run_with_clock_steps(schedule, *steps_s, **fields):
    """Run a job while all clocks take these steps, eight seconds apart. The simulator checks invariants 25 to 27."""
    world = formed_cluster(43)
    world.lasts_us = 1000
    uid = put(world, "tick", schedule, tags={"role": "web:1"}, **fields)
    for step_s in steps_s:
        world.run_for(8)
        for host in world.hosts:
            host.turn_clock(step_s * SECOND_US)
    world.run_for(8)
    assert follows_the_clocks(world), "25: schedules do not follow the clocks"
    check_jobs_continue(world)
    return runs_of(world, uid)


SCENARIOS = {
    "fixed times": partial(run_with_clock_steps, FIXED_TIMES[0], -400, 390),
    "a small step back": partial(run_with_clock_steps, "* * * * * *", -8),
    "a trip to the past": partial(run_with_clock_steps, FIXED_TIMES[0], -YEAR_S, YEAR_S, catch_up="all"),
    "a partial correction": partial(run_with_clock_steps, "*/5 * * * * *", -YEAR_S, YEAR_S - 600, catch_up="all"),
    "a trip to the future": partial(run_with_clock_steps, FIXED_TIMES[0], YEAR_S, -YEAR_S),
}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_clock_invariants_hold_and_jobs_run_across_clock_steps(scenario):
    assert sum(one.status is Status.SUCCESS for one in SCENARIOS[scenario]()) >= 3


def test_rollouts_keep_their_order_across_a_backward_clock_step():
    world = formed_cluster(43)
    world.lasts_us = 8 * SECOND_US
    uid = put(world, "rolls", "@manually", max_parallel=1, concurrency="allow")
    run_now(world, "rolls")
    set_clocks_back(world)
    run_now(world, "rolls")
    world.run_for(60)
    runs = sorted(runs_of(world, uid), key=lambda one: one.due_cluster_us)
    assert [one.status for one in runs] == [Status.SUCCESS] * 6
    first, second = runs[0].run_id, runs[-1].run_id
    assert [one.run_id for one in runs] == [first] * 3 + [second] * 3


@pytest.mark.parametrize("standalone", [False, True])
def test_a_backward_clock_step_repeats_wildcard_ticks_but_not_ticks_at_fixed_times(standalone):
    site = Site()
    uid = site.add(schedule="*/20 0-59 0-23 * * *; */30 * * * * *", standalone=standalone)
    start = site.run_to(1, of=60)
    before = len(site.ticks(uid))
    site.run(360)
    assert [tick - start for tick in site.ticks(uid)[before:][:5]] == [20, 30, 40, 60, 80]
    before = len(site.ticks(uid))
    for host in site.world.hosts:
        host.turn_clock(-350 * SECOND_US)
    site.run(100)
    assert [tick - start for tick in site.ticks(uid)[before:]] == [30, 60, 90]
