"""Simulated scenarios for `record.py`. Their logs have what the random seeds rarely produce."""

from __future__ import annotations

from meshcron.domain import commands
from meshcron.domain.constants import DAY_US, SECOND_US
from meshcron.domain.notices import SOMETIMES_OFFLINE
from meshcron.domain.run_variables import time_variable
from tests.released.scenes_audit import ephemeral_records
from tests.released.scenes_errors import (
    crashed_jobs,
    queued_manual_run,
    replaced_receiver,
    rolled_back_voter,
    standalone_retry,
    suspended_job,
)
from tests.released.scenes_gaps import dropped_notices, excused_loss, leaving_holder, renamed_machine, skipped_server
from tests.released.scenes_rounds import manual_failure, moved_loss, recovered_retry, scheduled_rounds
from tests.released.scenes_takeovers import adoption, chosen_takeover, takeover
from tests.released.scenes_times import edited_order, one_shots, past_run, skipped_rerun, two_parents, unstarted_loss
from tests.released.scenes_years import kept_order, recovery_after_removal, repaired_receiver, repeated_loss
from tests.simulation import rooms, wake_scenes
from tests.simulation.combinations import whole_log
from tests.simulation.condition_scenes import finish
from tests.simulation.health_scenes import home_with
from tests.simulation.scenes import ask, led, put, run_now
from tests.simulation.standalone_scenes import WORKERS, Site
from tests.unit.core.catalog.health.overdue_lab import DEADLINE, MINUTELY, edit, end_runs, kill, with_receivers
from tests.unit.core.classroom import classroom, launch_everywhere
from tests.unit.core.lab import Lab


def _with_laptop():
    site = Site()
    site.worker.crash()
    site.worker.facts = {SOMETIMES_OFFLINE: "true"}
    site.worker.start()
    site.worker.boot_start = site.worker.starts_taken
    site.add_receiver()
    site.run(3)
    return site


def shutdown():
    """A laptop shuts down during a `@reboot` job that also runs on the server, and during a job with a retry."""
    site = _with_laptop()
    put(site.world, "sensor", "@reboot")
    put(site.world, "backup", "@manually", tags=WORKERS, lock="nas", retries=1)
    put(site.world, "child", "@manually", parent_jobs=("sensor",))
    site.lasts = 20
    for name in ("sensor", "backup"):
        run_now(site.world, name)
    site.run(1)
    site.lasts = 0.01
    site.worker.shut_down()
    site.run(30)
    site.worker.start()
    site.run(8)
    return whole_log(led(site.world))


def woken_reboot():
    """A job wakes a machine, and reboots it."""
    with wake_scenes.short_times():
        lan = wake_scenes.Lan(idle_after=4, sleeps=True, nas=wake_scenes.OFFICE)
        world, [nas] = lan.world, lan.workers

        def reboot(host, _execution):
            world.later(2000, lambda: host.reboot(None))
            world.later(12 * SECOND_US, lambda: lan.power_on(host))

        world.conditions.reboot = reboot
        lan.suspend(nas)
        uid = put(world, "update", lan.at(3), reboots=True, wake=True, tags={"role": "nas"})
        assert world.run_until(lambda: lan.woken, 15)
        finish(world, uid)
        world.run_for(16)
        return whole_log(led(world))


def replaced_order():
    """A machine falls asleep with an order, and the next run succeeds on another machine."""
    with home_with(tags={"sleeps": "yes:1"}, schedule="*/20 * * * * *") as home:
        home.run_for(19 - int(home.now) % 20)
        [armed] = led(home.world).agent.state.open.values()
        home.leave(armed.agent, "suspends", 30)
        home.run_for(38)
        return whole_log(led(home.world))


def open_runs():
    """A run stays open. Then a child job hangs, the leader sleeps, and a user kills it."""
    lab = with_receivers(Lab().start())
    lab.put("job", MINUTELY, **DEADLINE)
    end_runs(lab, 1)
    lab.advance_to(121)
    lasting = set(lab.running)
    lab.crash()
    for minute in range(3, 24):
        if minute == 20:
            lab.put("child", "@manually", parent_jobs=("job",), concurrency="forbid", **DEADLINE)
        lab.advance_to(60 * minute + 1)
        for one in sorted(lab.running - lasting):
            lab.end(one)
        lasting |= lab.running
    lab.suspend(20)
    lab.advance(35)
    for one in sorted(lab.running):
        kill(lab, one)
    return whole_log(lab)


def stopped_parent():
    """A child job becomes overdue, because one of its parents is disabled. Then that parent is enabled again."""
    lab = with_receivers(Lab().start())
    for name in ("job", "other"):
        lab.put(name, MINUTELY, **DEADLINE)
    lab.put("child", "@manually", parent_jobs=("job", "other"), **DEADLINE)
    edit(lab, disabled=True)
    end_runs(lab, 1, 2, 3)
    edit(lab, disabled=False)
    end_runs(lab, 4)
    lab.advance(1)
    lab.end_all()
    return whole_log(lab)


def no_free_slot():
    """A run is missed, because another one has the only slot. The next run is a recovery."""
    lab = with_receivers(Lab(slots=1).start())
    lab.put("hog", "@manually")
    lab.run("hog")
    lab.put("job", MINUTELY, **DEADLINE)
    lab.advance_to(100)
    lab.end_all()
    end_runs(lab, 2)
    return whole_log(lab)


def child_after_boot():
    """A laptop shuts down during a job that the server finishes later. Two children wait beyond their deadline for the
    boot. They share a lock."""
    site = _with_laptop()
    put(site.world, "backup", "@manually")
    child = {"parent_jobs": ("backup",), "on_parent": True, "when": "always", "start_deadline_us": 20 * SECOND_US}
    for name in ("cleanup", "unmount"):
        put(site.world, name, "@manually", lock="nas", **child)
    site.lasts = 6
    run_now(site.world, "backup")
    site.run(1)
    site.lasts = 0.01
    site.worker.shut_down()
    site.run(45)
    site.worker.start()
    site.run(8)
    return whole_log(led(site.world))


def backfills():
    """A backfill fails on two machines despite a retry, and another stops its rollout. Then one succeeds, but does not
    start a child with two parents. Of two backfills that wait behind it, a user cancels one."""
    site = _with_laptop()
    put(site.world, "job", "@manually", concurrency="queue", retries=1)
    put(site.world, "rollout", "@manually", max_parallel=1)
    put(site.world, "child", "@manually", parent_jobs=("job", "rollout"))

    def backfill(name, days):
        return ask(site.world, commands.RunJob(name, time_variable(site.world.true_wall_us - days * DAY_US))).run_id

    for name in ("job", "rollout"):
        run_now(site.world, name)
    site.run(3)
    site.fails = lambda _host: 1
    for name in ("job", "rollout"):
        backfill(name, 1)
    site.run(5)
    site.fails, site.lasts = lambda _host: 0, 3
    backfill("job", 2)
    site.do(commands.StopRun(backfill("job", 3)))
    backfill("job", 4)
    site.run(10)
    return whole_log(led(site.world))


def taken_name():
    """A PC returns with an empty data directory. A scheduled run of a job with an age has waited for it. So has a
    manual run, which also needs a second PC."""
    with rooms.short_times():
        site = rooms.Site(1, 1, 2)
        pc, needed = site.pcs
        needed.tags = {}
        site.boot(site.servers + site.pcs)
        site.run_for(15)
        site.power_off([needed])
        put(site.world, "manual", "@manually", tags=rooms.PCS, needs=(needed.name,))
        site.run_for(4)
        run_now(site.world, "manual")
        site.power_off([pc])
        site.run_for(4)
        site.add_once("update", overdue_after_us=DAY_US)
        site.run_for(rooms.NAME_SILENCE_S)
        site.power_on([pc], is_empty=True)
        site.run_for(8)
        return whole_log(led(site.world))


def many_problems():
    """A job with a count fails on 21 machines."""
    book = classroom(21)
    book.put(tags={"role": "pc:21"})
    for one in launch_everywhere(book, 1):
        book.end(one, success=False, at=2)
    return book.log


SCENES = (
    *(shutdown, woken_reboot, replaced_order, open_runs, stopped_parent, no_free_slot, child_after_boot, backfills),
    *(taken_name, many_problems, two_parents, past_run, one_shots, ephemeral_records, skipped_rerun),
    *(unstarted_loss, edited_order, scheduled_rounds, recovered_retry, moved_loss, manual_failure),
    *(kept_order, recovery_after_removal, repaired_receiver, repeated_loss),
    *(suspended_job, crashed_jobs, queued_manual_run, replaced_receiver, rolled_back_voter, standalone_retry),
    *(excused_loss, skipped_server, dropped_notices, leaving_holder, renamed_machine),
    *(takeover, chosen_takeover, adoption),
)
