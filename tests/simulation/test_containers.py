"""Tests runs that follow their container to another machine, or wait for it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from tests.simulation.condition_scenes import alerts, cluster, fail_over, finish, records, start
from tests.simulation.conditions import Conditions
from tests.simulation.scenes import ask, led, put, run_now, runs_of

ABSENT = "waiting for container db (not running on a, b)"
STARTING = "waiting for container db (starting on a, not healthy yet)"
DB = {"container": "db", "tags": {"role": "docker"}}


def two_hosts(voters=1):
    """Return a cluster, and its workers a and b. Only the workers have the tags that the options in DB ask for."""
    return cluster(voters=voters, workers=("a", "b"), role="docker")


def ran_on(world, uid):
    return [one.agent for one in sorted(runs_of(world, uid), key=lambda one: one.index) if one.started_wall_us]


def edit(world, uid, **changes):
    ask(world, commands.PutJob(replace(led(world).agent.state.jobs[uid].job, **changes)))


@pytest.mark.parametrize("seconds", [1, 3])
@pytest.mark.parametrize("tags", [{"role": "docker"}, {"role": "docker:1"}, None])
def test_a_job_runs_on_the_new_machine_of_its_container_right_after_the_container_moves(tags, seconds):
    """A script may move a container and run the job at once. The leader must therefore not rely on an earlier list of
    containers, however recent."""
    world, a, b = two_hosts()
    uid = put(world, "job", "@manually", container="db", tags=tags)
    for has, lacks in ((b, a), (a, b), (b, a)):
        has.containers, lacks.containers = ["db"], ["web"]
        run_now(world, "job")
        world.run_for(seconds)
    finish(world, uid, 3)
    assert (ran_on(world, uid), records(world, uid)) == (["b", "a", "b"], [("success", "")] * 3)


def test_a_run_waits_while_no_matching_machine_has_the_container_even_with_a_new_leader():
    world, _, b = two_hosts(voters=3)
    world.hosts[0].containers = ["db"]
    uid = start(world, **DB)
    assert records(world, uid) == [("armed", ABSENT)]
    fail_over(world)
    edit(world, uid, owner="ops")
    b.containers = ["db"]
    finish(world, uid, 61)
    assert (ran_on(world, uid), records(world, uid)) == (["b"], [("success", "")])


@pytest.mark.parametrize(("on_a", "on_b", "found"), [(1, 1, "db on a, db on b"), (0, 2, "db on b, db on b")])
def test_a_run_waits_while_several_containers_match(on_a, on_b, found):
    world, a, b = two_hosts()
    a.containers, b.containers = ["db"] * on_a, ["db"] * on_b
    uid = start(world, **DB)
    assert records(world, uid) == [("armed", f"waiting for container db (several match: {found})")]
    a.containers, b.containers = [], ["db"]
    finish(world, uid, 61)
    assert ran_on(world, uid) == ["b"]


def test_a_run_whose_container_never_appears_is_reported_as_missed():
    world, *_ = two_hosts()
    uid = put(world, "job", "@every 100s", start_deadline_us=10 * SECOND_US, **DB)
    world.run_for(190)
    reason = f"gave up {ABSENT}: start_deadline is 10 s"
    assert (records(world, uid)[0], alerts(world)[0]) == (("skipped", reason), ("missed", reason))


def test_machines_list_their_containers_only_before_a_run_and_once_a_minute_while_it_waits():
    world, a, b = two_hosts()
    world.run_for(120)
    assert [host.listings for host in world.hosts] == [0, 0, 0]
    uid = start(world, **DB)
    world.run_for(150)
    assert [host.listings for host in world.hosts] == [0, 3, 3]
    a.containers = ["db"]
    finish(world, uid, 61)
    for _ in range(5):
        world.run_for(5)
        run_now(world, "job")
    finish(world, uid)
    assert (a.listings, b.listings, len(ran_on(world, uid))) == (9, 4, 6)


@pytest.mark.parametrize("seconds", [11, 35, 80])
def test_a_run_starts_when_a_slow_container_listing_arrives(seconds):
    world, _, b = two_hosts()
    b.containers, b.listing_us = ["db"], seconds * SECOND_US
    uid = put(world, "job", "@manually", **DB)
    for count in (1, 2):
        run_now(world, "job")
        world.run_for(seconds + 1)
        assert ran_on(world, uid) == ["b"] * count
        world.run_for(100)


def test_a_slow_container_listing_starts_all_runs_that_wait_for_it():
    world, _, b = two_hosts()
    b.containers, b.listing_us = ["db"], 35 * SECOND_US
    uids = [put(world, name, "@manually", **DB) for name in ("first", "second")]
    for name, seconds in (("first", 12), ("second", 24)):
        run_now(world, name)
        world.run_for(seconds)
    assert [ran_on(world, uid) for uid in uids] == [["b"], ["b"]]


def test_a_run_starts_when_the_machine_with_its_container_returns():
    world, _, b = two_hosts()
    b.containers = ["db"]
    b.crash()
    world.run_for(10)
    uid = start(world, **DB)
    assert records(world, uid) == [("armed", "waiting for container db (not running on a)")]
    b.start()
    finish(world, uid, 10)
    assert ran_on(world, uid) == ["b"]


def test_a_retry_runs_on_the_new_machine_of_the_container_if_the_first_machine_is_offline():
    world, a, b = two_hosts()
    world.conditions = Conditions(world, world.random)
    world.conditions.fails = lambda host: host is a
    a.containers = ["db"]
    uid = start(world, retries=1, retry_delay_us=20 * SECOND_US, **DB)
    world.run_for(1)
    a.crash()
    b.containers = ["db"]
    world.run_for(25)
    assert (ran_on(world, uid), [status for status, _ in records(world, uid)]) == (["a", "b"], ["failed", "success"])


def test_a_run_on_a_named_machine_waits_for_the_container_there():
    world, a, b = two_hosts()
    b.containers = ["db"]
    uid = put(world, "job", "@manually", **DB)
    ask(world, commands.RunJob("job", on=("a",)))
    world.run_for(1)
    assert records(world, uid) == [("armed", "waiting for container db (not running on a)")]
    a.containers = ["db"]
    finish(world, uid, 61)
    assert ran_on(world, uid) == ["a"]


def test_a_waiting_run_starts_on_only_one_machine_after_its_job_is_edited_to_use_a_container():
    world, _, b = two_hosts()
    b.containers = ["db"]
    uid = start(world, tags=DB["tags"], needs=("nas",), start_deadline_us=10 * SECOND_US)
    edit(world, uid, container="db", needs=())
    finish(world, uid)
    assert ran_on(world, uid) == ["b"]


def test_a_run_keeps_its_place_in_the_lock_queue_while_containers_are_listed():
    world, a, _ = two_hosts()
    a.containers, world.lasts_us = ["db"], 5 * SECOND_US
    uids = [start(world, name, lock="db", **job) for name, job in (("x", {}), ("dump", DB), ("y", {"needs": ("a",)}))]
    world.run_for(20)
    started = [min(one.started_wall_us for one in runs_of(world, uid)) for uid in uids]
    assert 0 < started[0] < started[1] < started[2]


def starting_container(voters=1):
    """Return a cluster, and its worker a, whose container is not healthy yet. All checks pass."""
    world, a = cluster(voters=voters, workers=("a",), role="docker")
    a.containers, a.starting = ["db", "web"], frozenset({"db"})
    world.conditions = Conditions(world, world.random)
    world.conditions.passes = lambda _host: True
    return world, a


@pytest.mark.parametrize(
    ("schedule", "on", "options"),
    [
        ("@manually", (), {}),
        ("@manually", ("a",), {}),
        ("@manually", (), {"only_if": "check"}),
        ("@every 60s", (), {"catch_up": "skip"}),
        ("@reboot", (), {}),
    ],
)
def test_a_run_waits_for_a_starting_container_and_starts_seconds_after_it_is_healthy(schedule, on, options):
    world, a = starting_container()
    uid = put(world, "job", schedule, **DB | options)
    if schedule == "@manually":
        ask(world, commands.RunJob("job", on=on))
    elif schedule == "@reboot":
        a.reboot(SECOND_US)
    assert world.run_until(lambda: records(world, uid) == [("armed", STARTING)], 70), records(world, uid)
    world.run_for(20)
    assert (records(world, uid), world.conditions.checks) == ([("armed", STARTING)], [])
    a.starting = frozenset()
    finish(world, uid, 4)
    assert (ran_on(world, uid), records(world, uid), alerts(world)) == (["a"], [("success", "")], [])


def test_a_starting_container_delays_no_other_job_and_keeps_no_lock():
    world, _ = starting_container()
    uids = [start(world, name, lock="disk", **DB | {"container": name}) for name in ("db", "web")]
    world.run_for(2)
    assert [records(world, uid) for uid in uids] == [[("armed", STARTING)], [("success", "")]]


def test_a_retry_waits_for_a_container_that_has_restarted_even_with_a_new_leader():
    world, a = starting_container(voters=3)
    a.starting, world.conditions.fails = frozenset(), lambda _host: True
    uid = start(world, retries=1, retry_delay_us=5 * SECOND_US, **DB)
    a.starting = frozenset({"db"})
    world.run_for(10)
    fail_over(world)
    assert records(world, uid)[1:] == [("armed", STARTING)]
    a.starting, world.conditions.fails = frozenset(), lambda _host: False
    finish(world, uid, 4)
    assert [status for status, _ in records(world, uid)] == ["failed", "success"]


@pytest.mark.parametrize("only_if", ["", "check"])
@pytest.mark.parametrize(("deadline", "waits"), [(10, 0), (60, 30), (3600, 300)])
def test_a_run_starts_after_five_minutes_or_before_its_deadline_if_its_container_keeps_starting(
    deadline, waits, only_if
):
    """A container in a restart loop is always new, and never healthy."""
    world, _ = starting_container()
    uid = start(world, start_deadline_us=deadline * SECOND_US, only_if=only_if, **DB)
    if waits:
        world.run_for(waits - 1)
        assert records(world, uid) == [("armed", STARTING)]
    finish(world, uid, 4)
    assert records(world, uid) == [("success", "")]


@pytest.mark.parametrize(("stopped", "expected"), [(200, ("success", "")), (400, ("armed", STARTING))])
def test_only_a_long_outage_gives_a_container_another_five_minutes(stopped, expected):
    world, a = starting_container()
    uid = start(world, **DB)
    a.containers = []
    world.run_for(stopped)
    a.containers = ["db"]
    world.run_for(110)
    assert records(world, uid) == [expected]


@pytest.mark.parametrize("at_boot", [["db"], []])
def test_after_a_power_cut_a_backup_still_follows_the_dump_that_waits_for_its_container(at_boot):
    """The agent may start before the container does."""
    world, a = starting_container()
    a.containers = at_boot
    a.crash()
    world.run_for(10)
    dump = put(world, "dump", "@every 300s", **DB)
    assert world.run_until(lambda: runs_of(world, dump), 301)
    due = runs_of(world, dump)[0].scheduled_wall_us // SECOND_US + 120
    backup = put(world, "backup", f"{due % 60} {due // 60 % 60} * * * *", tags=DB["tags"])
    world.run_for(150)
    a.start()
    world.run_for(20)
    a.containers = ["db"]
    world.run_for(60)
    assert (records(world, dump), ran_on(world, backup)) == ([("armed", STARTING)], [])
    a.starting = frozenset()
    finish(world, backup, 30)
    assert [records(world, uid) for uid in (dump, backup)] == [[("success", "")]] * 2
