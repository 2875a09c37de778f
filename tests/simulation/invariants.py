"""The invariants that are checked at the end of a seed, numbered as in meshcron/core/DESIGN.md. The files
`*_checks.py` check the others during the simulation."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from itertools import pairwise

from meshcron.core.catalog.catalog import Catalog
from meshcron.core.catalog.state.state import State
from meshcron.core.leader.placement import intents
from meshcron.core.leader.waiting import decisions
from meshcron.core.ledger.interface import Committed
from meshcron.core.runner.records import FORGET_EVERY_US
from meshcron.domain import commands
from meshcron.domain.model import Status
from meshcron.domain.reasons import WAITING_FOR_PAUSE
from meshcron.formats import entries
from tests.simulation.cluster import Cluster
from tests.simulation.host import Host
from tests.simulation.local_starts import is_of_a_holder
from tests.simulation.log_checks import differing_fields
from tests.simulation.world import Disk, unaccounted_ticks


def check_all(world: Cluster, leader: Host, settled_us: int, steady: Iterable[str], *, accounted: bool) -> None:
    """Run all final checks. `settled_us`: the wall time up to which all ticks are decided; `steady`: the jobs whose
    schedule never changed; `accounted`: whether each of their ticks must have a record."""
    assert leader.is_up
    jobs = {uid: state for uid, state in leader.agent.state.jobs.items() if state.job.name in steady}
    world.local.check_healed(leader)
    for uid, state in jobs.items():
        wrong = unaccounted_ticks(leader.disk, uid, settled_us) if accounted else []
        assert not wrong, f"P2: job {state.job.name} has ticks without exactly one record: {wrong[:5]}"
        check_targets(world, leader, uid)
    check_once_a_tick(leader)
    check_recorded(leader.disk, world.execution_checks.pruned)
    check_ends(world, leader)
    check_acknowledged(world, leader)
    check_batches(world)
    check_same_everywhere(world, leader)
    check_logs(world.hosts)
    check_replay(leader)
    if world.etcd is None:
        check_rosters(leader)
    else:
        world.etcd.check_complete()
    check_bounds(world)


def check_targets(world: Cluster, leader: Host, uid: int) -> None:
    """7: each chosen agent has the job's tags; `role: web:1` chooses one agent per run; no agent is chosen twice."""
    state = leader.agent.state.jobs[uid]
    chosen: dict[str, list[str]] = defaultdict(list)
    for one in leader.disk.history.values():
        if one.uid == uid and one.attempt == 1 and one.node_id and one.revision == state.revision:
            chosen[one.run_id].append(one.node_id)
    for run_id, nodes in chosen.items():
        assert len(nodes) == len(set(nodes)), f"7: {run_id} was given to one agent twice"
        role, _, most = (state.job.tags or {}).get("role", "").partition(":")
        assert not role or {world.tags[node_id]["role"] for node_id in nodes} == {role}, f"7: {run_id} is not for them"
        assert not most or len(nodes) <= int(most), f"7: {run_id} was given to {len(nodes)} agents"


def check_once_a_tick(leader: Host) -> None:
    """10: within a clock epoch each tick has one run, and at most one skip or range, even if its job was edited."""
    found: Counter[tuple[int, str, int, str]] = Counter()
    runs: dict[tuple[int, str, int], set[str]] = defaultdict(set)
    for one in leader.disk.history.values():
        if one.trigger not in ("schedule", "catch_up") or is_of_a_holder(one):
            continue
        epoch = one.run_id.split("-")[1]
        runs[one.uid, epoch, one.scheduled_wall_us].add(one.run_id)
        if one.attempt == 1:
            found[one.uid, epoch, one.scheduled_wall_us, one.node_id] += 1
    assert all(len(some) == 1 for some in runs.values()), "10: a tick has two runs"
    twice = [key for key, count in found.items() if count > 1]
    assert not twice, f"10: ticks with two records for one agent: {twice[:5]}"


def check_recorded(disk: Disk, pruned: Collection[int] = ()) -> None:
    """10: a job's count of records matches the disk, so no record has overwritten another. Jobs `pruned` by age are
    left out, because their count is higher."""
    loaded = State.load(disk.load())
    kept = Counter(one.uid for one in disk.history.values() if one.status.final)
    for uid in loaded.jobs.keys() - set(pruned):
        state = loaded.jobs[uid]
        assert state.recorded == kept[uid], f"10: job {state.job.name} counts {state.recorded} records of {kept[uid]}"


def waiting_for_failed_machines(leader: Host, cluster_us: int) -> set[str]:
    """The ids of executions that wait for a failed machine, which they may do until their job's start deadline."""
    state, failed = leader.agent.state, leader.agent.ring.failed
    return {
        row.subject_id
        for row in state.waiting.values()
        if row.kind == "away"
        and row.node_id in failed
        and cluster_us < row.due_cluster_us + state.jobs[row.uid].job.start_deadline_us
    }


def is_rollout_stalled(world: Cluster) -> bool:
    """Whether a rollout from before the repair waits for a failed machine, which it may do for STALL_US."""
    if (leader := world.leader()) is None:
        return False
    state, cluster_us = leader.agent.state, leader.agent.clock.cluster_us(leader.now())
    return any(
        row.kind == "turn"
        and row.node_id in leader.agent.ring.failed
        and row.due_cluster_us <= cluster_us - (world.now_us - world.healed_us)
        and cluster_us < state.active_us(row.run_id) + decisions.STALL_US
        for row in state.waiting.values()
    )


def check_ends(world: Cluster, leader: Host) -> None:
    """11: no execution stays open forever, although the pause that ends a seed may hold a run within its deadline.

    6: every successful execution was started exactly once.
    """
    settled_us = leader.agent.clock.cluster_us(leader.now()) - (world.now_us - world.healed_us)
    waiting = waiting_for_failed_machines(leader, settled_us)
    for execution in leader.disk.history.values():
        due_us = execution.due_cluster_us or execution.scheduled_wall_us - leader.agent.clock.offset_us  # it is queued
        old = due_us < settled_us and not execution.status.final
        host = world.by_node(execution.node_id)
        lives = host is not None and execution.id in host.processes
        job = leader.agent.state.jobs.get(execution.uid)
        is_parked = execution.reason == WAITING_FOR_PAUSE and job and settled_us < due_us + job.job.start_deadline_us
        assert not old or lives or is_parked or execution.id in waiting, f"11: {execution} is open for ever"
        if execution.status is Status.SUCCESS and not execution.until_wall_us:
            assert world.starts[execution.id] == 1, f"6: {execution} succeeded, {world.starts[execution.id]} starts"


def check_acknowledged(world: Cluster, leader: Host) -> None:
    """14: every acknowledged write is in the state, except jobs that may have been deleted."""
    if not isinstance(world.answers.get(world.pausing, KeyError()), Exception):
        world.write_checks.check_pause_and_removals(leader, world.pausing, world.write_checks.leavers)
    for (name, uid), revision in world.write_checks.acknowledged.items():
        if name not in world.deletable:
            state = leader.agent.state.jobs.get(uid)
            assert state is not None, f"14: job {name} was written and is gone"
            assert state.revision >= revision, f"14: revision {revision} of {name} was written and is gone"


def check_batches(world: Cluster) -> None:
    """14: calls of one batch with the same idempotency key get one response. Any other two edits of a job get different
    revisions, and any other two manual runs get different ids."""
    for batch in world.batches:
        by_key: dict[str, commands.JobResponse] = {}
        effects: list[object] = []
        edited: list[str] = []
        for call, key in batch:
            response = world.answers.get(call)
            if not isinstance(response, commands.JobResponse):
                continue
            if key in by_key:
                assert response == by_key[key], f"14: {key} has two responses: {response}, {by_key[key]}"
                world.happened["key repeated in a batch"] += 1
                continue
            by_key[key or call] = response
            if isinstance(world.asked[call], commands.PutJob):
                effects.append((response.view.uid, response.view.revision))
                edited.append(response.view.job.name)
            elif isinstance(world.asked[call], commands.RunJob):
                effects.append(response.run_id)
        assert len(set(effects)) == len(effects), f"14: two writes of a batch had one effect: {effects}"
        world.happened["job edited twice in a batch"] += len(set(edited)) < len(edited)


def check_same_everywhere(world: Cluster, leader: Host) -> None:
    """5: all replicas have the same state, both in memory and on disk."""
    reference = leader.agent.state
    for host in world.hosts:
        if not host.is_up or not host.agent.is_replica or host.agent.cluster != leader.agent.cluster:
            continue
        if reference.member_of(host.node_id) is None or host.node_id not in leader.agent.known.log_holders():
            continue  # a former replica
        ours = host.agent.state
        assert ours.applied == reference.applied, f"{host.name} lags\n{world.describe()}"
        other = differing_fields(ours, reference)
        assert not other, f"5: {other} of {host.name} differ"
        other = differing_fields(State.load(host.disk.load()), reference)
        assert not other, f"5: the rows on the disk of {host.name} are other {other}"
        assert host.disk.history == leader.disk.history, f"5: the records of {host.name} differ"


def check_logs(hosts: list[Host]) -> None:
    """3: if two disks hold an entry with the same index and term, their logs are equal up to that entry."""
    known: dict[tuple[str, int, int], int] = {}
    for host in hosts:
        if not host.is_up:
            continue
        for index, row in host.disk.log.items():
            crc = known.setdefault((host.agent.cluster, index, row.term), row.crc)
            assert crc == row.crc, f"3: entry {index} of term {row.term} differs on {host.name}"


def check_replay(leader: Host) -> None:
    """5: applying the log again gives the same state. Checked only if the log is complete."""
    state, disk = leader.agent.state, leader.disk
    if 1 not in disk.log or not state.applied.index:
        return
    empty = type(disk)().load()
    catalog = Catalog(fresh := State.load(empty))
    for index in range(1, state.applied.index + 1):
        row = disk.log[index]
        catalog.apply(Committed(index, row.term, row.crc, entries.decode(row.body)))
    other = differing_fields(fresh, state)
    assert not other, f"5: the log comes to other {other}"


def check_rosters(leader: Host) -> list[frozenset[str]]:
    """13: every roster in the log differs from the one before by one voter, so that their majorities overlap. Returns
    them."""
    found: list[frozenset[str]] = []
    for index in sorted(leader.disk.log):
        entry = entries.decode(leader.disk.log[index].body)
        if isinstance(entry, entries.Formed):
            found.append(frozenset({entry.member.node_id}))
        elif isinstance(entry, entries.Roster):
            found.append(frozenset(entry.voters))
    for before, after in pairwise(found):
        assert len(before ^ after) == 1, "13: more than one voter changed at once"
    return found


def check_bounds(world: Cluster) -> None:
    """17: the agents' queues have drained by the end of the quiet phase."""
    for host in world.hosts:
        if not host.is_up or not host.agent.cluster:
            continue
        assert len(host.held) < 100, f"17: {len(host.held)} effects wait for the disk of {host.name}"
        assert len(host.backlog) < 100, f"17: {len(host.backlog)} events wait at {host.name}"
        leader = world.leader()
        assert leader is not None
        if leader.agent.state.member_of(host.node_id) is not None:
            waiting = len(host.agent.runner._records._outbox)
            assert waiting == 0, f"17: {waiting} results wait at {host.name}"
            check_forgotten(host)
        check_dispatched(host)


def check_forgotten(host: Host) -> None:
    """17: an agent remembers a finished execution only while a copy of its order could be accepted. It cleans up once a
    second; by then the execution has left the heap of due times, too.

    A late arrival (an order delayed for minutes, the acknowledgement of a long run) stays until the next cleanup. So
    expired items are allowed if the last cleanup was recent.
    """
    runner, cluster_us = host.agent.runner, host.agent.clock.cluster_us(host.now())
    remembered = sorted(id_ for _, id_ in runner._records._forgettable)
    assert remembered == sorted(runner._seen), f"17: {host.name} remembers for ever what is over"
    latest_us = cluster_us + intents.START_WINDOW_US + host.agent._settings.ahead_us
    past_us, looked_us = cluster_us - 2 * FORGET_EVERY_US, host.now().boot_us - runner._records._forgot_boot_us
    for at_us, id_ in (*runner._queue._due, *runner._records._forgettable):
        assert at_us <= latest_us, f"17: {host.name} remembers {id_} for too long"
    assert all(at_us > past_us for at_us, _ in runner._queue._due), f"17: {host.name} remembers what was due"
    if looked_us >= 2 * FORGET_EVERY_US:
        assert all(at_us > past_us for at_us, _ in runner._records._forgettable), f"17: {host.name} does not forget"


def check_dispatched(host: Host) -> None:
    """17: when no execution is open, the leader has no order to send and awaits no acknowledgement."""
    if (ours := host.agent.leadership.term) is not None:
        waiting = [len(one) for one in (ours._dispatch._pending, ours._dispatch._resend, ours._dispatch._unsent)]
        assert not any(waiting), f"17: the leader {host.name} still waits for {waiting} answers"
