"""The invariants of the replicated log and of the state that follows from it: 1, 3 to 5, 10, 13 and 15."""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING

from meshcron.core.agent import Agent
from meshcron.core.catalog.catalog import Catalog
from meshcron.core.catalog.state.state import State
from meshcron.core.ledger.interface import Committed
from meshcron.core.ledger.raft_state import RaftState
from meshcron.formats import entries
from meshcron.formats.rows import LogPosition, MetaRow
from tests.simulation.world import Disk

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster
    from tests.simulation.host import Host

SAMPLED_ENTRIES = 200
"""How many of the last entries of each log a periodic check reads. The final check reads all."""


def applied_on(disk: Disk) -> int:
    """The index of the last entry whose rows are on this disk."""
    applied = disk.tables["meta"].get("applied")
    return int(applied.value.split()[0]) if isinstance(applied, MetaRow) else 0


def durable_index(disk: Disk) -> int:
    return max(int(disk.last_index), applied_on(disk))


def _holds(disk: Disk, index: int, term: int) -> bool:
    row = disk.log.get(index)
    if row is not None:
        return bool(row.term == term)
    return index <= durable_index(disk) and bool(disk.last_index) and index not in disk.log


def differing_fields(one: State, other: State) -> list[str]:
    """The fields in which two states differ. Empty index entries are ignored: they exist only in memory."""

    def whole(state: State) -> dict[str, object]:
        held = {name: _filled(value) if isinstance(value, dict) else value for name, value in vars(state).items()}
        return held | {"calls": list(state.calls.items())}  # a list, so that their order counts

    ours, theirs = whole(one), whole(other)
    return [name for name in ours if ours[name] != theirs[name]]


def _filled(some: dict[object, object]) -> dict[object, object]:
    return {key: value for key, value in some.items() if value}


class LogChecks:
    """Compares the log and the state of each agent with all that any agent has committed."""

    def __init__(self, world: Cluster) -> None:
        self._world = world
        self.leaders: dict[tuple[str, int, int], str] = {}
        self.committed: dict[tuple[str, int, int], LogPosition] = {}
        """The term and CRC of each applied entry, by cluster, generation and index."""
        self.digests: dict[tuple[str, int, int], int] = {}
        """The digest of the rows at each entry, from the first agent that applied it."""
        self.newest: dict[tuple[str, int], int] = {}
        """The index of the last entry that any agent has applied, by cluster and generation."""
        self.voting: dict[str, frozenset[str]] = {}
        """The voters of each cluster and generation, according to its leader."""
        self.cursors: dict[tuple[str, int], tuple[int, int]] = {}
        """Clock epoch and cursor of each job, by cluster."""
        self.hand_overs: dict[str, tuple[int, int]] = {}
        """The time of each cluster's last hand-over, and how long the next must wait."""
        self.chains: dict[tuple[str, int, int, int], int] = {}
        """The chain CRC of each checked entry, by cluster, generation, index and term."""
        self.folds: dict[tuple[str, int], tuple[Catalog, State]] = {}
        """A reference state for each cluster and generation, built by applying the log again."""

    def forget_log(self) -> None:
        """Forget the leaders and the entries seen so far."""
        for seen in (self.leaders, self.committed, self.digests, self.newest, self.cursors, self.chains, self.folds):
            seen.clear()

    def watch(self, host: Host) -> None:
        """Check what an event has changed in the log and the state of a host."""
        world = self._world
        agent = host.agent
        life = world.cluster_and_generation(agent)
        if agent.ledger.leads and life[0]:
            key = *life, agent.ledger.term
            assert self.leaders.setdefault(key, host.node_id) == host.node_id, f"1: two leaders in term {key[2]}"
            raft = agent.ledger._raft
            if not host.uses_etcd and (raft.term, raft.rosters[-1][0]) > host.checked_roster:
                self._check_rosters(raft, host.checked_roster)
                host.checked_roster = raft.term, raft.rosters[-1][0]
        applied = agent.state.applied
        if applied.index != host.checked_index and life[0]:
            host.checked_index = applied.index
            world.write_checks.check_read(host)
            first = applied.index > self.newest.get(life, 0)
            known = self.committed.setdefault((*life, applied.index), applied)
            if first:
                self.newest[life] = applied.index
                self._watch_state(agent)
            world.intended.update(agent.state.open)
            assert known == applied, f"4: entry {applied.index} was committed twice, differently"
            digest = agent.digest.at(applied.index)
            same = not digest or self.digests.setdefault((*life, applied.index), digest) == digest
            assert same or world.differ, f"5: entry {applied.index} came to other rows on {host.name}"
            agent.check()
            if host.uses_etcd:
                self._check_stored(agent)
            elif agent.ledger.leads:
                self._check_copies(agent, applied.index, applied.term)
        if agent.ledger.commit_index > host.checked_commit:
            if agent.ledger.leads and not host.uses_etcd:
                self._check_copies(agent, agent.ledger.commit_index, agent.ledger.term)
            host.checked_commit = agent.ledger.commit_index

    @staticmethod
    def _check_rosters(raft: RaftState, checked: tuple[int, int]) -> None:
        """13: a leader changes one voter at a time, after an entry of its term and the previous roster are committed.
        This is checked at the proposal, because an overwritten roster is in no log at the end."""
        for before, (index, after) in pairwise(raft.rosters):
            if index < raft.first_index or (raft.term, index) <= checked:
                continue
            if not isinstance(entries.decode(raft.log.row(index).body), entries.Roster):
                continue  # a cluster is formed, or recovered
            assert raft.commit_index >= raft.first_index, f"13: no entry of term {raft.term} is committed"
            assert before[0] <= raft.commit_index, "13: who votes changes before the last change is committed"
            assert len(before[1] ^ after) == 1, "13: more than one voter changed at once"

    def _watch_state(self, agent: Agent) -> None:
        """Check a state against the earlier states. Called for the first agent that applies an entry."""
        world = self._world
        state, cluster = agent.state, " ".join(map(str, world.cluster_and_generation(agent)))
        if agent.ledger.leads:
            voted, self.voting[cluster] = self.voting.get(cluster, frozenset()), agent.ledger.voters
            for gone in voted - agent.ledger.voters:
                host, member = world.by_node(gone), state.member_of(gone)
                dead = host is not None and not host.is_up and member is not None and not member.leaving
                world.happened["dead voter replaced"] += dead
        if state.hand_over != self.hand_overs.get(cluster, (0, 0)):
            last_us, hold_us = self.hand_overs.get(cluster, (0, 0))
            assert state.hand_over[0] >= last_us + hold_us, "15: two hand-overs within the hold-down"
            self.hand_overs[cluster] = state.hand_over
        world.local.committed(state)
        for uid, job in state.jobs.items():
            cursor = job.epoch, job.cursor_wall_us
            before = self.cursors.get((cluster, uid), cursor)
            assert cursor >= before, f"10: the cursor of job {job.job.name} fell from {before} to {cursor}"
            self.cursors[cluster, uid] = cursor
        world.execution_checks.note_attempt_limits(state)

    def check_samples(self) -> None:
        """The periodic check: each log agrees with all entries seen so far, and each state follows from its log."""
        holders = [(host, host.agent) for host in self._world.hosts if host.is_up and host.agent.is_replica]
        for host, agent in sorted(holders, key=lambda one: one[1].state.applied.index):
            life, rows = (agent.cluster, agent.generation), host.disk.log
            for index in range(max(1, host.disk.last_index - SAMPLED_ENTRIES), host.disk.last_index + 1):
                if index in rows:
                    crc = self.chains.setdefault((*life, index, rows[index].term), rows[index].crc)
                    assert crc == rows[index].crc, f"3: entry {index} of term {rows[index].term} differs on {host.name}"
            if host.build is Agent:
                self._check_replay(agent, life)

    def _check_replay(self, agent: Agent, life: tuple[str, int]) -> None:
        log, state = agent.ledger._raft.log, agent.state
        if life not in self.folds and log.base_index == 0:
            self.folds[life] = Catalog(fresh := State.load(Disk().load())), fresh
        if life not in self.folds:
            return
        catalog, ours = self.folds[life]
        if not log.base_index <= ours.applied.index <= state.applied.index:
            return
        for index in range(ours.applied.index + 1, state.applied.index + 1):
            row = log.row(index)
            catalog.apply(Committed(index, row.term, row.crc, entries.decode(row.body)))
        other = differing_fields(ours, state)
        assert not other or self._world.differ, f"5: up to entry {state.applied.index} the log comes to other {other}"

    def _check_copies(self, agent: Agent, index: int, term: int) -> None:
        """4: an entry that a leader has committed or acted on is on a majority of disks at this moment."""
        voters = agent.ledger.voters
        disks = [
            *self._world.lost_disks.items(),
            *((host.node_id, host.disk) for host in self._world.hosts),
        ]  # a copy has the same id
        holders = {node_id for node_id, disk in disks if node_id in voters and _holds(disk, index, term)}
        assert 2 * len(holders) > len(voters), f"4: entry {index} is committed, {len(holders)} disks hold it"

    def _check_stored(self, agent: Agent) -> None:
        """4: on etcd, every entry that an agent applies was committed in etcd. A recovery is exempt: it applies the
        log of its own disk, and then writes the result to etcd."""
        assert self._world.etcd is not None
        applied = agent.state.applied
        is_stored = self._world.etcd.has_stored(agent.state.cluster, applied.index, applied.term, applied.crc)
        assert is_stored or agent.leadership.is_recovering(), (
            f"4: entry {applied.index} is applied, but etcd never had it"
        )
