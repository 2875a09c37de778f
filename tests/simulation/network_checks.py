"""Judges leadership, votes and runs by what the firewalls of a network seed really allow."""

from __future__ import annotations

from collections import defaultdict
from contextlib import contextmanager

from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from tests.simulation.firewalls import between, contacts, is_closed, is_open
from tests.simulation.scenes import ask, led, put, runs_of

REPAIR_US = 30 * SECOND_US
"""How soon the leader must have a connection with every machine, if some voter has."""

TRANSFER_US = 3 * SECOND_US
"""How long a transfer may take once the hold-down has ended."""

CALM_US = 11 * SECOND_US
"""For this long, a change of the network may itself cause elections. On etcd, an eviction takes up to 10 s."""

STEADY_S = 13
"""Longer than a leader takes to miss a member, to wait for 10 s, and to transfer leadership."""

GLITCH_S = 4
"""A cut of this length, and the reconnection after it, end before a transfer is due."""

POLL_US = SECOND_US // 10


def voters_of(world, leader):
    return [one for one in world.hosts if one.node_id in leader.agent.ledger.voters]


def reaches_all(world, host):
    return len(contacts(world, host)) == len(world.hosts)


def all_hear_leader(world):
    """Whether there is a leader that hears every machine, and that every machine hears."""
    leader = world.leader()
    pairs = between([leader], world.hosts) if leader else ()
    return bool(pairs) and all(one.is_up and one.agent.is_heard(other.node_id, one.now()) for one, other in pairs)


def watch_votes(world, voted=frozenset()):
    """Check from now on that no closed machine gains a vote. On etcd, whoever takes the leader key gets one."""
    if leader := world.leader():
        voters = voters_of(world, leader)
        for host in voters:
            is_new = host.node_id not in voted and host is not leader
            assert not (is_new and is_closed(world, host)), f"{host.name} is closed, but gains a vote"
        voted = voted | {one.node_id for one in (leader, *voters)}
    world.later(POLL_US, lambda: watch_votes(world, voted))


def _priority(leader, host):
    return leader.agent.state.member_of(host.node_id).priority


def _reach_problem(world, leader):
    if not reaches_all(world, leader) and any(reaches_all(world, one) for one in voters_of(world, leader)):
        return "the leader misses machines, although a voter misses none"
    return ""


def _rank_problem(world, leader):
    """Say why leadership should move to a voter that would lose no machine; "" if it should stay."""
    for voter in voters_of(world, leader):
        if contacts(world, voter) > contacts(world, leader):
            return "a voter reaches more machines than the leader"
        if contacts(world, voter) != contacts(world, leader):
            continue
        if _priority(leader, voter) > _priority(leader, leader):
            return "a voter of equal reach has a higher priority than the leader"
        if _priority(leader, voter) == _priority(leader, leader) and is_closed(world, leader) and is_open(world, voter):
            return "a closed leader does not yield to an open voter"
    return ""


def _hold_down_us(leader):
    """The time that is left of the hold-down; negative after its end."""
    return sum(leader.agent.state.hand_over) - leader.agent.clock.cluster_us(leader.now())


def _wait_for_leader(world, problem_of):
    """Wait for a leader without a problem: for 30 s, or to the end of a hold-down that began within them."""
    due_us = until_us = world.now_us + REPAIR_US
    while True:
        leader = world.leader()
        problem = problem_of(world, leader) if leader else "18: no leader"
        if not problem:
            return
        if leader and world.now_us < due_us:
            until_us = max(until_us, world.now_us + _hold_down_us(leader) + TRANSFER_US)
        assert world.now_us < until_us, f"{problem}\n{world.describe()}"
        world.run_for(POLL_US / SECOND_US)


def check_reach(world):
    """After a change of the network, the leader must soon have a connection with every machine, if a voter has."""
    _wait_for_leader(world, _reach_problem)


def check_rank(world, changed_us):
    """Leadership must reach the best voter, once the elections are over that the change at `changed_us` caused."""
    world.run_for(max(0, changed_us + CALM_US - world.now_us) / SECOND_US)
    _wait_for_leader(world, _rank_problem)


@contextmanager
def steady_term(world):
    """The term must stay the same during the block, and until another transfer would have been possible."""
    leader = led(world)
    term = leader.agent.ledger.term
    until_us = world.now_us + max(STEADY_S * SECOND_US, _hold_down_us(leader) + TRANSFER_US)
    yield
    world.run_for(max(0, until_us - world.now_us) / SECOND_US)
    check_term(world, term, "although no voter is better")


def check_term(world, term, when):
    assert led(world).agent.ledger.term == term, f"the term changes {when}\n{world.describe()}"


def check_absences_move_nothing(world, rng):
    """Cut a non-voter off from the leader briefly. Then let it sleep, or switch it off, for longer."""
    leader = led(world)
    term = leader.agent.ledger.term
    host = rng.choice([one for one in world.hosts if one not in voters_of(world, leader)])
    world.run_for(max(0, _hold_down_us(leader)) / SECOND_US)
    world.cuts |= between([leader], [host])
    world.run_for(GLITCH_S)
    world.cuts.clear()
    check_term(world, term, "after a brief cut")
    leave, come_back = rng.choice(((host.suspend, host.resume), (host.crash, host.start)))
    leave()
    world.run_for(STEADY_S)
    come_back()
    world.run_for(CALM_US / SECOND_US)
    check_term(world, term, "because a machine was offline")


def check_runs_everywhere(world):
    """Each run of a job for all machines, or all with a tag, must succeed on each of them."""
    term, before_us = led(world).agent.ledger.term, world.lasts_us
    world.lasts_us = 1000
    world.run_for(1)  # a new leader begins with the failed members of its predecessor
    jobs = {"all": {}, "web": {"role": "web"}}
    uids = {
        name: put(world, name, "*/3 * * * * *", tags=tags or None, concurrency="allow") for name, tags in jobs.items()
    }
    is_interrupted = world.run_until(lambda: not all_hear_leader(world), 5)
    check_term(world, term, "while jobs run")
    assert not is_interrupted, f"a machine and the leader do not hear each other\n{world.describe()}"
    for name, tags in jobs.items():
        matching = sorted(one.node_id for one in world.hosts if tags.items() <= one.tags.items())
        runs = defaultdict(list)
        for record in runs_of(world, uids[name]):
            if record.node_id not in world.lost_disks:  # a wiped voter stays a member until it is replaced
                runs[record.run_id].append(record)
        assert len(runs) >= 2, f"job {name} has only {len(runs)} runs"
        for records in runs.values():
            assert sorted(one.node_id for one in records) == matching, f"a run leaves out machines\n{world.describe()}"
        first = next(iter(runs.values()))
        wrong = [(one.agent, one.status, one.reason) for one in first if one.status is not Status.SUCCESS]
        assert not wrong, f"a run does not succeed everywhere: {wrong}"
        world.deletable.add(name)
        ask(world, commands.DeleteJob(name))
    world.lasts_us = before_us
