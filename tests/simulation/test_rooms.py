"""More than eight machines, whose rooms go off and on together: the ring, late servers, re-imaging and equal names."""

from __future__ import annotations

import re

import pytest

from meshcron.core import effects
from meshcron.core.leader.member_changes import MemberChanges
from meshcron.core.members.ring import LONG_FAILED_US, to_hear
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import FORGET_AFTER_TAG
from meshcron.domain.notices import SOMETIMES_OFFLINE, SWITCHED_OFF_VOTERS
from meshcron.domain.reasons import NAME_WAS_TAKEN
from meshcron.formats import ledger_messages
from tests.selection import in_ci
from tests.simulation.mutations import Mutation, failure_message, mutate
from tests.simulation.replay import replayed
from tests.simulation.room_seeds import run_room_seed
from tests.simulation.rooms import NAME_SILENCE_S, PCS, Site, short_times
from tests.simulation.scenes import OPS, add_receiver, ask, led, put, run_now, standing


@pytest.fixture(autouse=True)
def _short_times():
    with short_times():
        yield


def booted(servers, pcs, kind="both", **options):
    site = Site(1, servers, pcs, kind, **options)
    site.boot(site.servers + site.pcs)
    site.run_for(8)
    return site


@pytest.mark.slow
@pytest.mark.parametrize("seed", in_ci(range(8), 0))
def test_the_cluster_is_right_while_rooms_are_off(seed):
    with replayed(seed, f"scripts/seeds --rooms 1 {seed}"):
        run_room_seed(seed)


# The ring


@pytest.mark.slow
def test_a_room_loses_power_with_its_witnesses():
    site = booted(1, 8, "worker")
    site.power_off(site.pcs[1:])
    site.settle()


@pytest.mark.slow
def test_the_followers_restart_beside_a_dark_room():
    site = booted(3, 6, "worker")
    site.power_off(site.pcs)
    site.settle()
    followers = [one for one in site.servers if one is not led(site.world)]
    for one in followers:
        site.power_off([one])
        site.power_on([one])
        site.run_for(5)
    site.settle()


@pytest.mark.slow
def test_a_learner_is_replaced():
    """The new learner has never heard most members, and needs a moment to connect to them."""
    site = booted(1, 11, "sleeper")
    site.power_off([next(one for one in site.pcs if one.agent.is_replica)])
    site.settle()
    for _ in range(10 * LONG_FAILED_US // SECOND_US // 2):
        site.world.run_for(0.1)
        site.check_lists()
    assert sum(one.agent.is_replica for one in site.online()) == 4


@pytest.mark.parametrize("direction", ["to the leader", "both"])
def test_one_broken_link_fails_no_machine_that_an_online_member_monitors(direction):
    site = booted(1, 11, "worker")
    [server], cut_off = site.servers, site.pcs[0]
    roster = server.agent.roster()
    witness = next(one for one in site.pcs[1:] if cut_off.node_id in to_hear(one.node_id, roster, ""))
    site.power_off([one for one in site.pcs if one not in (cut_off, witness)])
    site.world.cuts |= {(cut_off, server)} | ({(server, cut_off)} if direction == "both" else set())
    for _ in range(20):
        site.run_for(1)
        assert cut_off.node_id not in server.agent.ring.failed
    assert len(server.agent.ring.failed) == 9


# A server that joins late


def servers_join_after_the_pcs(count=1, *, on_etcd=False):
    site = Site(1, count, 8, "sleeper", on_etcd=on_etcd)
    site.boot(site.pcs)
    site.run_for(10)
    site.boot(site.servers)
    site.settle()
    site.power_off(site.pcs)
    site.power_on(site.pcs, is_empty=True)
    site.settle()
    assert led(site.world).agent.state.named("first")


@pytest.mark.slow
@pytest.mark.parametrize(("count", "on_etcd"), [(3, False), (5, False), (1, True)])
def test_servers_that_join_after_eight_pcs_take_over_the_votes_and_keep_the_jobs(count, on_etcd):
    servers_join_after_the_pcs(count, on_etcd=on_etcd)


def test_the_log_goes_to_a_late_member_with_a_higher_priority_but_never_to_a_worker():
    site = Site(1, 0, 9, "default")
    preferred, plain = site.world.add(priority=1000), site.world.add()
    worker, receivers = site.world.add(can_vote=False, priority=2000), set()

    def see(_host, effect):
        if isinstance(effect, effects.Send) and isinstance(effect.message, ledger_messages.Append):
            receivers.add(effect.to)

    site.boot(site.pcs)
    site.world.tap = see
    site.boot([worker, plain, preferred])
    site.run_for(5)
    assert preferred.agent.state.named("first")
    assert not receivers & {plain.node_id, worker.node_id}


# Re-imaging


def with_a_waiting_run(servers=1, pcs=2, kind="both", **fields):
    """Return a site and its first PC, which is off while the job `update` is due."""
    site = booted(servers, pcs, kind)
    site.power_off(site.pcs[:1])
    site.run_for(4)
    site.add_once("update", **fields)
    site.run_for(NAME_SILENCE_S)
    return site, site.pcs[0]


def results(site, job):
    return [(one.agent, one.status.value, one.reason) for one in site.records(job)]


@pytest.mark.slow
def test_a_pc_is_reimaged_while_a_run_waits():
    site, pc = with_a_waiting_run()
    [waiting] = [one for one in site.records("update") if one.agent == pc.name]
    site.power_on([pc], is_empty=True)
    site.settle()
    [done] = [one for one in site.records("update") if one.agent == pc.name]
    assert (site.started("update"), site.alerts("update")) == ({one.name: 1 for one in site.pcs}, [])
    assert (done.status, done.index, done.node_id) == ("success", waiting.index, pc.node_id)
    assert done.id != waiting.id


def test_the_successor_of_a_voter_inherits_its_run_and_the_later_removal_is_quiet():
    site = booted(3, 0)
    old = next(one for one in site.servers if one is not led(site.world))
    site.power_off([old])
    site.run_for(4)
    site.add_once("update", {"role": "server"})
    site.run_for(NAME_SILENCE_S)
    site.power_on([old], is_empty=True)
    site.run_for(45)
    assert sorted(one.name for one in led(site.world).agent.roster()) == [one.name for one in site.servers]
    assert (site.started("update"), site.alerts("update")) == ({one.name: 1 for one in site.servers}, [])


def test_an_inherited_run_keeps_its_deadline():
    """The run also needs a machine that stays off."""
    site = booted(1, 2)
    site.power_off(site.pcs)
    site.run_for(4)
    site.add_once("update", needs=(site.pcs[1].name,), start_deadline_us=20 * SECOND_US)
    site.run_for(10)
    site.power_on(site.pcs[:1], is_empty=True)
    site.run_for(10)
    assert site.pcs[0] in site.online()
    assert [one.status.final for one in site.records("update")] == [False, False]
    site.run_for(4)
    assert [one.status for one in site.records("update")] == ["skipped", "skipped"]


def test_a_run_is_missed_if_the_new_agent_has_other_tags():
    site, pc = with_a_waiting_run()
    pc.tags = {"role": "kiosk"}
    site.power_on([pc], is_empty=True)
    site.settle()
    assert pc.name not in site.started("update")
    assert ([one.event for one in site.alerts("update")], site.status("update")) == (["missed"], "missed")


def test_a_child_on_its_parent_s_machine_and_a_manual_run_are_missed():
    """The child's input was on the old disk. Both also need a second PC, so they wait when the first loses power."""
    site = booted(1, 2)
    pc, needed = site.pcs
    site.power_off([needed])
    put(site.world, "dump", "@manually", tags=PCS)
    put(site.world, "upload", "@manually", parent_jobs=("dump",), on_parent=True, needs=(needed.name,))
    put(site.world, "manual", "@manually", tags={"role": "pc:1"}, needs=(needed.name,))
    site.run_for(4)
    ask(site.world, commands.RunJob("dump", on=(pc.name,)))
    run_now(site.world, "manual")
    site.run_for(3)
    site.power_off([pc])
    site.run_for(NAME_SILENCE_S + 1)
    site.power_on([pc], is_empty=True)
    site.power_on([needed])
    site.settle()
    for job in ("upload", "manual"):
        assert (results(site, job), site.started(job)) == ([(pc.name, "skipped", NAME_WAS_TAKEN)], {})
        assert ([one.event for one in site.alerts(job)], site.status(job)) == (["missed"], "missed")


@pytest.mark.parametrize("how", ["members rm", "forget_after"])
def test_the_removal_of_a_machine_skips_its_waiting_run_without_an_alert(how):
    site = Site(1, 1, 2)
    pc = site.pcs[0]
    pc.facts |= {FORGET_AFTER_TAG: "15s"} if how == "forget_after" else {}
    site.boot(site.servers + site.pcs)
    site.run_for(8)
    site.power_off([pc])
    site.run_for(4)
    site.add_once("update")
    site.run_for(4)
    if how == "members rm":
        ask(site.world, commands.RemoveMember(pc.name))
    site.run_for(12)
    site.power_on([pc], is_empty=True)
    site.run_for(10)
    assert (pc.name, "skipped", "its agent was removed") in results(site, "update")
    assert (site.alerts("update"), site.status("update")) == ([], "ok")


@pytest.mark.slow
def test_a_pc_with_a_read_only_root_misses_every_run():
    """The job is due only while that PC is off, and each boot makes it a new member. The other PC runs the job."""
    site = booted(1, 2)
    pc = site.pcs[0]
    put(site.world, "nightly", "@every 16s", tags=PCS, catch_up="skip", overdue_after_us=50 * SECOND_US)
    for _ in range(5):
        site.power_off([pc])
        runs = site.started("nightly").total()
        assert site.world.run_until(lambda: site.started("nightly").total() > runs, 20)  # noqa: B023
        site.run_for(1)
        site.power_on([pc], is_empty=True)
        assert site.world.run_until(lambda: pc in site.online(), 10)
        site.run_for(2)
    assert pc.name not in site.started("nightly")
    assert site.status("nightly") == "overdue", "nightly has never run on a PC, and is not overdue"
    assert {one.agent for one in site.alerts("nightly")} == {pc.name}


# Equal names


def conflicts_in(site):
    """Collect the warnings about equal names, as (machine that logs it, text)."""
    found = []

    def see(host, effect):
        if isinstance(effect, effects.Alarm) and effect.code == "name_taken":
            found.append((host, effect.text))

    site.world.tap = see
    return found


def conflict(address, name):
    text = f"the agent at {address} cannot join, because another machine is named {name!r}"
    return f"{text}; give each machine its own name: meshcron config set name NAME"


def test_the_leader_warns_once_of_each_machine_that_has_the_name_of_an_online_member():
    site = booted(3, 1)
    found, twins = conflicts_in(site), [site.add_pc(), site.add_pc()]
    for twin in twins:
        twin.name = site.pcs[0].name
    site.power_on(twins)
    site.run_for(60)
    expected = [(led(site.world), conflict(one.addresses[0], one.name)) for one in twins]
    assert sorted(found, key=lambda one: one[1]) == expected


def test_an_evicted_machine_says_how_to_return_and_the_leader_names_it():
    site = booted(1, 1)
    found, first, second = conflicts_in(site), site.pcs[0], site.add_pc()
    second.name = first.name
    site.power_off([first])
    site.run_for(NAME_SILENCE_S + 1)
    site.power_on([second])
    site.run_for(5)
    assert found == []
    site.power_on([first])
    site.run_for(10)
    assert found == [(site.servers[0], conflict(first.addresses[0], first.name))]
    advice = "start with an empty data directory. If another machine has taken its name, choose another name too"
    assert standing(first).why_not_ready().endswith(advice)
    site.power_off([first])
    first.name = "renamed"
    site.power_on([first])
    site.run_for(10)
    assert standing(first).why_not_ready().endswith(advice)
    site.power_off([first])
    site.power_on([first], is_empty=True)
    site.run_for(5)
    assert len(site.online()) == 3


def test_a_machine_that_returns_at_once_with_an_empty_disk_is_no_name_conflict():
    site = booted(1, 1)
    found = conflicts_in(site)
    site.power_off(site.pcs)
    site.power_on(site.pcs, is_empty=True)
    site.settle()
    assert found == []


# Voters that are switched off


@pytest.mark.parametrize(("has_setting", "on_etcd"), [(False, False), (True, False), (False, True)])
def test_the_alert_without_a_leader_names_sometimes_offline_only_if_that_would_help(has_setting, on_etcd):
    """Four PCs vote. If they get the setting and are then on only one at a time, their votes cannot move."""
    site = Site(1, 1, 4, "default", on_etcd=on_etcd)
    site.servers[0].down_after_us = 30 * SECOND_US
    site.boot(site.servers + site.pcs)
    add_receiver(site.world, "machines", OPS)
    site.run_for(10)
    for pc in site.pcs if has_setting else ():
        site.power_off(site.pcs)
        pc.facts = {SOMETIMES_OFFLINE: "true"}
        site.power_on([pc])
        site.world.run_for(3)
    if on_etcd:
        site.world.etcd.stop()
    site.power_off(site.pcs)
    site.world.run_for(40)
    [alert] = [one for message in site.world.notified for one in message.notices if one.event == "no_quorum"]
    assert (SWITCHED_OFF_VOTERS in alert.reason) == (not has_setting and not on_etcd)


MUTATIONS = (
    Mutation(
        "a late server gets the log",
        MemberChanges,
        "preferred_learners",
        "preferred_learners(available,",
        "preferred_learners([],",
        servers_join_after_the_pcs,
        "PCs vote",
    ),
)


@pytest.mark.slow
@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda one: one.rule.replace(" ", "_"))
def test_each_scenario_passes_with_its_rule_and_fails_without_it(mutation, monkeypatch):
    mutation.scenario()
    mutate(monkeypatch, mutation.where, mutation.method, mutation.old, mutation.new)
    assert re.search(mutation.breaks, failure_message(mutation.scenario))
