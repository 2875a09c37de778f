"""Without each rule for waiting runs, one of the invariants 24, 28 to 30, 32, 33, 37 and 38 fails.

The scenarios use the checks of the seeds that combine job options, so they also show that those checks can fail. They
use no seed, because every change of the core changes what happens in a seed.
"""

from __future__ import annotations

import re

import pytest

from meshcron.core.catalog.children import Children
from meshcron.core.catalog.entry_context import EntryContext
from meshcron.core.catalog.state import policy
from meshcron.core.catalog.waiting.store import WaitingStore
from meshcron.core.effects import RunWhenIdle
from meshcron.core.leader.waiting.obstacles import Obstacles
from meshcron.core.leader.wake.idle import IdleWatch
from meshcron.core.runner.reboots import RebootWaits
from meshcron.core.runner.when_idle import WhenIdle
from meshcron.domain.constants import INDEFINITE_US, SECOND_US
from tests.simulation.combinations import STEP_S
from tests.simulation.condition_scenes import cluster, finish, start
from tests.simulation.idle_machines import IDLE_AFTER_US, IdleMachines
from tests.simulation.mutations import Mutation, failure_message, mutate
from tests.simulation.promises import SHOWN_US, Promises
from tests.simulation.scenes import led, put, run_now
from tests.simulation.wake_scenes import OFFICE, Lan, short_times


def with_promises(**how):
    """Return a cluster whose `conditions` are `Promises`. Its commands succeed, and its checks are short."""
    world, *_ = cluster(**how)
    promises = world.conditions = Promises(world, world.conditions.rng)
    promises.fails, promises.output_problem, promises.check_us = lambda _host: False, lambda: "", lambda: 50_000
    promises.look()
    return world


def watch(world, checker, seconds):
    for _ in range(round(seconds / STEP_S)):
        world.run_for(STEP_S)
        checker.look()


def a_paused_child_is_triggered_five_times():
    world = with_promises(voters=1)
    put(world, "parent", "@manually")
    put(world, "child", "@manually", parent_jobs=("parent",), paused_until=INDEFINITE_US, catch_up="latest")
    for _ in range(5):
        run_now(world, "parent")
        watch(world, world.conditions, SHOWN_US / SECOND_US + 1)


def the_needed_machine_goes_offline_during_a_long_check():
    world = with_promises(voters=1, workers=("nas",))
    promises, (server, nas) = world.conditions, world.hosts
    promises.passing, promises.check_us = {server}, lambda: 15 * SECOND_US
    start(world, tags={"role": "server"}, only_if="check", needs=("nas",))
    watch(world, promises, 1)
    nas.crash()
    watch(world, promises, 20)


def each_voter_reboots_two_seconds_after_its_command_has_failed():
    world = with_promises(voters=3)
    promises = world.conditions
    promises.fails, promises.reboots_anyway = lambda _host: True, lambda: True
    promises.reboot_delay_us = lambda: 2 * SECOND_US
    start(world, reboots=True, keep_going=True)
    watch(world, promises, 10)


def the_check_of_a_parent_passes_on_only_one_of_two_machines():
    world = with_promises(voters=1, workers=("nas",))
    world.conditions.passing = {led(world)}
    uid = put(world, "parent", "@manually", only_if="check", start_deadline_us=5 * SECOND_US)
    put(world, "child", "@manually", parent_jobs=("parent",), on_parent=True)
    run_now(world, "parent")
    finish(world, uid)
    world.run_for(3)
    world.conditions.check_results(led(world))


def a_woken_machine_runs_a_job_and_stays_on():
    with short_times():
        lan = Lan(idle_after=IDLE_AFTER_US // SECOND_US, nas=OFFICE)
        world, [nas], wake = lan.world, lan.workers, lan.world.tap
        idle = IdleMachines(world, reshaped=())

        def tap(host, effect):
            if isinstance(effect, RunWhenIdle):
                idle.ran(host)
            return wake(host, effect)

        world.tap, world.lasts_us, idle.woken = tap, 4 * SECOND_US, {nas}
        lan.power_off(nas)
        start(world, tags={"role": "nas"}, wake=True)
        watch(world, idle, 20)


def a_reboot_is_due_while_a_backup_needs_the_machine():
    world, *_ = cluster(voters=1, workers=("laptop", "nas"))
    world.lasts_us = 5 * SECOND_US
    start(world, "backup", tags={"role": "laptop"}, needs=("nas",))
    world.run_for(1)
    finish(world, start(world, "reboot", tags={"role": "nas"}, reboots=True))


MUTATIONS = (
    Mutation(
        "a run that waits has a record",
        WaitingStore,
        "store",
        "self._context.rows.append(waiting_row(self._state, run))",
        "pass",
        a_paused_child_is_triggered_five_times,
        "^28: ",
    ),
    Mutation(
        "catch_up limits the runs of a paused child",
        WaitingStore,
        "set_reason",
        "self._limit_children(state, run.node_id)",
        "pass",
        a_paused_child_is_triggered_five_times,
        "^29: .* runs of child wait",
    ),
    Mutation(
        "the needed machines are looked at again after the check",
        Obstacles,
        "_wait_for_needed",
        "if not job.needs:",
        "if not job.needs or run.passed_us:",
        the_needed_machine_goes_offline_during_a_long_check,
        "^30: .* without nas",
    ),
    Mutation(
        "a command that has failed may still reboot",
        RebootWaits,
        "settle_result",
        'item.kind == "failed":',
        "not (item.reason.startswith(HELD) or _may_have_rebooted(item)):",
        each_voter_reboots_two_seconds_after_its_command_has_failed,
        "^24: ",
    ),
    Mutation(
        "a machine that missed a run with conditions is a gap",
        EntryContext,
        "with_gap",
        "if is_gap else final",
        "if False else final",
        the_check_of_a_parent_passes_on_only_one_of_two_machines,
        "^33: ",
    ),
    Mutation(
        "children start after the last machine",
        Children,
        "on_entry_applied",
        "state.jobs.get(before.uid), policy.is_open(state, run_id)",
        "state.jobs.get(before.uid), bool(state.run_open.get(run_id))",
        the_check_of_a_parent_passes_on_only_one_of_two_machines,
        "^33: ",
    ),
    Mutation(
        "a machine remembers that when_idle has run",
        WhenIdle,
        "on_idle_message",
        "self.state = IdleState(self.state.after_us, message.woken_us)",
        "pass",
        a_woken_machine_runs_a_job_and_stays_on,
        "^37: .* twice",
    ),
    Mutation(
        "when_idle waits for idle_after",
        IdleWatch,
        "watch",
        "now.boot_us - used_us >= idle.after_us and ",
        "",
        a_woken_machine_runs_a_job_and_stays_on,
        "^37: .* has just used it",
    ),
    Mutation(
        "a reboot waits for the runs that need its machine",
        policy,
        "uses_of",
        " or (execution.uid, execution.revision) in needing",
        "",
        a_reboot_is_due_while_a_backup_needs_the_machine,
        "^38: nas reboots while .* on laptop uses it",
    ),
)


@pytest.mark.slow
@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda one: one.rule.replace(" ", "_"))
def test_removing_a_rule_for_waiting_runs_violates_an_invariant(mutation, monkeypatch):
    mutation.scenario()  # passes with the rule
    mutate(monkeypatch, mutation.where, mutation.method, mutation.old, mutation.new)
    assert re.search(mutation.breaks, failure_message(mutation.scenario)), mutation.rule
