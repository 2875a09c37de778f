"""The etcd ledger of one agent, request by request. The test plays both etcd and the rest of the agent."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from meshcron.core import effects, events
from meshcron.core.ledger.etcd import writer as etcd_writer
from meshcron.core.ledger.etcd.ledger import EtcdLedger
from meshcron.core.ledger.interface import Clocks, Membership
from meshcron.core.ledger.log import MemoryLog
from meshcron.core.settings import NOWHERE, Settings
from meshcron.core.timing import LAN, MS
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant, Member
from meshcron.formats import entries
from meshcron.formats.etcd_values import MOVED, RECOVERING, RESTORED, Head, LeaderRecord, StoredSnapshot
from meshcron.formats.ledger_messages import Append, Appended, Fence, TakeOver
from meshcron.formats.messages import Heartbeat, Profile
from meshcron.formats.protocol import PROTOCOL
from meshcron.formats.rows import LogPosition, LogRow
from meshcron.runtime.peers.snapshots import catalog_of

WALL_US = 1_800_000_000 * SECOND_US
LEASE = 7
OWNER = LeaderRecord(node_id="a", name="a", term=1, reachable=2)
NEWCOMER = Membership(cluster="", fence=Fence(), has_joined=False, is_listed=False, is_recovering=False)
MEMBER = replace(NEWCOMER, cluster="ours", has_joined=True, is_listed=True)


def log_of(*terms: int) -> list[LogRow]:
    """A log with one entry for each given term."""
    log = MemoryLog.load([], LogPosition())
    return [log.append(term, entries.encode(entries.Noop(at, 0, 0))) for at, term in enumerate(terms)]


def head_of(rows: Sequence[LogRow], **more: Any) -> Head:
    return replace(Head(cluster="ours", term=rows[-1].term, index=rows[-1].index, crc=rows[-1].crc), **more)


def heartbeat_of(node_id: str, **more: Any) -> Heartbeat:
    profile = Profile(node_id=node_id, name=node_id, public_key="", endpoint=NOWHERE, tags={}, facts={}, incarnation=1)
    fields = {"leader": "", "cluster_us": 0, "wall_us": WALL_US, "running": 0, "applied_index": 0, "roster_index": 0}
    return Heartbeat(profile=profile, **{"fence": Fence(), **fields, **more})  # type: ignore[arg-type]


LOG = log_of(1, 1, 1)
HEAD = head_of(LOG)


class Node:
    """The agent "c", which ranks first among the voters a, b and c. It is also its ledger's LedgerHost."""

    def __init__(self, log: Sequence[LogRow] = LOG, applied: int = 3, ours: Membership = MEMBER) -> None:
        self.ours = ours
        self.beats: dict[str, Heartbeat] = {}
        self.is_removed = False
        self.outlived_by = 0
        self.clocks: Clocks | None = None
        self.now_us = 100 * SECOND_US
        self.effects: list[effects.Effect] = []
        self.applied: list[int] = []
        self.has_working_disk = True
        self._persists = 0
        loaded = catalog_of([])
        loaded.log = list(log)
        if log:
            loaded.members = [Member(node_id=one, name=one, number=at, public_key="") for at, one in enumerate("abc")]
        settings = Settings(
            node_id="c", name="c", incarnation=1, tags={}, facts={}, slots=1, horizon_us=0, cluster="new", tokens=()
        )
        last = LogPosition(applied, log[applied - 1].term, log[applied - 1].crc) if applied else LogPosition()
        self.ledger = EtcdLedger(settings, loaded, last, self)
        self.do(self.ledger.start)

    def protocol(self) -> int:
        return PROTOCOL

    def priority_of(self, node_id: str) -> int:
        return 100

    def mark_cluster_us(self) -> int:
        return 5

    def membership(self) -> Membership:
        return self.ours

    def has_cluster_time(self) -> bool:
        return False

    def peers(self, now: Instant) -> dict[str, Heartbeat]:
        return self.beats

    def gates(self) -> tuple[tuple[str, int], ...]:
        return ()

    def check_may_lead(self, now: Instant, *, is_current: bool) -> bool:
        return not (self.is_removed and is_current)

    def on_leader_seen(self, cluster: str, leader: str, gates: Sequence[tuple[str, int]], turn: Turn) -> None:
        pass

    def on_cluster_recovered(self, generation: int, turn: Turn) -> None:
        self.outlived_by = generation

    def do(self, act: Callable[[Turn], object]) -> None:
        """Handle one event in the same steps as the agent, and then a timer if one is due."""
        for step in (act, self.ledger.on_timer):
            ledger, turn = self.ledger, Turn(Instant(self.now_us, WALL_US))
            ledger.enforce_lease(turn)
            step(turn)
            if clocks := ledger.take_election_win(self.now_us):
                self.clocks = clocks
                ledger.lead(turn)
                ledger.propose(entries.Noop(0, 0, 0), turn)
            while ledger.has_committed():
                self.applied.append(ledger.take_committed().index)
            ledger.send(turn, frozenset("abc"), 0)
            self._persists, new = turn.close(self._persists)
            self.effects += new
            ledger.on_turn_closed(self._persists, self.now_us)
            if self.has_working_disk:
                ledger.on_write_persisted(self._persists, self.now_us)

    def wait(self, for_us: int) -> None:
        self.now_us += for_us
        self.do(self.ledger.on_timer)

    def taken[T](self, kind: type[T]) -> list[T]:
        """Remove and return the effects of one kind."""
        found = [one for one in self.effects if isinstance(one, kind)]
        self.effects = [one for one in self.effects if not isinstance(one, kind)]
        return found

    def one[T](self, kind: type[T]) -> T:
        (found,) = self.taken(kind)
        return found

    def respond(self, response: events.EtcdResponse) -> None:
        self.do(lambda turn: self.ledger.on_etcd_response(response, turn))

    def hear(self, sender: str, message: Append | Appended | TakeOver) -> None:
        self.do(lambda turn: self.ledger.on_message(sender, message, turn))

    def read(self, head: Head | None = HEAD, leader: LeaderRecord | None = None, **more: Any) -> effects.ReadEtcd:
        """Respond to the read in progress, and return it."""
        request = self.one(effects.ReadEtcd)
        self.respond(events.EtcdRead(request=request.request, leader=leader, head=head, version=b"read", **more))
        return request

    def grant(self) -> effects.AcquireLeaderKey:
        request = self.one(effects.AcquireLeaderKey)
        self.respond(events.EtcdWritten(request=request.request, version=b"acquired", lease=LEASE))
        return request

    def confirm(self) -> effects.WriteEtcd:
        request = self.one(effects.WriteEtcd)
        self.respond(events.EtcdWritten(request=request.request, version=b"%d" % request.head.sequence))
        return request

    def propose(self) -> None:
        self.do(lambda turn: self.ledger.propose(entries.Noop(1, 0, 0), turn))

    def sent_indexes(self) -> set[int]:
        appends = [one.message for one in self.taken(effects.Send) if isinstance(one.message, Append)]
        return {head.index for one in appends for head in one.heads}


APPEND = Append(term=1, prev_index=3, prev_term=1, commit_index=3, sent_boot_us=0, cluster_us=0)


def follower(**more: Any) -> Node:
    """A voter that follows "a" in term 1."""
    node = Node(**more)
    node.read(leader=OWNER)
    node.hear("a", APPEND)
    return node


def leader() -> Node:
    """The leader of term 2, whose first entry (4) is committed."""
    node = follower()
    node.wait(LAN.sticky_us)
    node.read()
    node.grant()
    node.confirm()
    node.effects.clear()
    return node


def test_on_etcd_an_entry_is_committed_only_when_etcd_confirms_it() -> None:
    """The entry is on the leader's disk, but is neither applied nor sent to followers before etcd confirms it."""
    node = leader()
    node.propose()
    node.hear("a", Appended(term=2, ok=True, match_index=5, last_index=5, sent_boot_us=node.now_us))
    assert (node.applied, node.sent_indexes()) == ([4], set())
    node.confirm()
    assert (node.applied, node.sent_indexes()) == ([4, 5], {5})


def test_entries_proposed_during_an_etcd_write_share_the_next_write() -> None:
    node = leader()
    for _ in range(3):
        node.propose()
    first, second = node.confirm(), node.confirm()
    assert [[row.index for row in one.rows] for one in (first, second)] == [[5], [6, 7]]
    assert (second.lease, second.expected, second.head.sequence) == (LEASE, b"3", 4)
    assert (second.head.index, second.head.crc) == (7, second.rows[-1].crc)


@pytest.mark.parametrize(("kind", "problem"), [("conflict", ""), ("unavailable", "why"), ("rejected", "why")])
def test_a_leader_steps_down_when_a_write_to_etcd_fails(kind: Any, problem: str) -> None:
    """A write to etcd fails, so the leader steps down and revokes its lease. If a success is reported for that write
    later, the entry is still not applied."""
    node = leader()
    node.propose()
    request = node.one(effects.WriteEtcd).request
    node.respond(events.EtcdFailed(request=request, kind=kind, why="why"))
    node.respond(events.EtcdWritten(request=request, version=b"late"))
    assert (node.ledger.leads, node.applied, node.ledger.problem) == (False, [4], problem)
    assert node.one(effects.RevokeLease).lease == LEASE


def test_the_lease_of_the_leader_is_measured_from_the_time_of_its_renewal_request() -> None:
    node = leader()
    node.wait(500 * MS)
    request = node.one(effects.RenewLease).request
    node.wait(SECOND_US)
    node.respond(events.LeaseRenewed(request=request))
    node.wait(899 * MS)
    assert node.ledger.leads
    node.wait(MS)
    assert not node.ledger.leads


def test_a_former_leader_deletes_its_own_stale_leader_key_from_etcd() -> None:
    """The leader's lease ran out while etcd was unavailable. When etcd returned, it extended the lease, so the key that
    names the leader still exists."""
    node = leader()
    node.wait(2 * SECOND_US)
    node.read(head_of(LOG, term=2, index=5), replace(OWNER, node_id="c", term=2))
    assert node.one(effects.ReadEtcd).evict == ("c", 2)


def test_a_leader_with_a_stalled_disk_steps_down() -> None:
    node = leader()
    node.has_working_disk = False
    node.propose()
    node.wait(LAN.fsync_us + 1)
    assert not node.ledger.leads


def test_a_follower_takes_over_at_once_when_the_leader_process_has_exited() -> None:
    """The follower replaces the leader's key in etcd without waiting, even if a delayed `Append` message from the dead
    leader still arrives."""
    node = follower()
    node.do(lambda turn: node.ledger.on_agent_exited("b", turn))
    assert not node.taken(effects.ReadEtcd)
    node.do(lambda turn: node.ledger.on_agent_exited("a", turn))
    node.hear("a", APPEND)
    assert node.read().evict == ("a", 1)
    acquire = node.grant()
    assert (acquire.expected, acquire.head) == (b"read", replace(HEAD, term=2, leader="c", sequence=1))
    assert node.ledger.leads


def test_a_follower_stops_trying_to_replace_a_leader_that_turns_out_to_be_alive() -> None:
    """A follower believes that the leader is dead, but cannot take over while etcd is unavailable. Then a message from
    the leader arrives. The follower no longer tries to delete the leader's key in etcd."""
    node = follower()
    node.do(lambda turn: node.ledger.on_agent_exited("a", turn))
    node.respond(events.EtcdFailed(request=node.one(effects.ReadEtcd).request, kind="unavailable"))
    node.hear("a", APPEND)
    node.wait(10 * SECOND_US)
    assert node.one(effects.ReadEtcd).evict is None


def test_a_voter_that_is_far_behind_the_etcd_log_waits_before_it_tries_to_lead() -> None:
    head = head_of(log_of(1, 1, 1, 1), snapshot=StoredSnapshot(name="s", index=4, chunks=1, size_bytes=1))
    node = follower()
    for wait_us in (LAN.sticky_us, 3 * SECOND_US):
        assert not node.taken(effects.AcquireLeaderKey)
        node.wait(wait_us)
        node.read(head)
    assert node.grant().head.term == 2


def test_a_candidate_gives_up_the_etcd_leader_key_if_it_has_heard_of_a_newer_leader() -> None:
    node = follower()
    node.wait(LAN.sticky_us)
    node.read()
    node.hear("b", replace(APPEND, term=3))
    node.grant()
    assert (node.ledger.role, node.one(effects.RevokeLease).lease) == ("follower", LEASE)


@pytest.mark.parametrize("stored", [LOG, log_of(1, 1, 1, 1), log_of(1, 1, 1, 2), log_of(1, 1, 1, 2, 2, 2)])
def test_a_new_leader_replaces_its_uncommitted_entries_with_those_in_etcd(stored: list[LogRow]) -> None:
    node = follower(log=log_of(1, 1, 1, 1, 1))
    node.wait(LAN.sticky_us)
    node.read(head_of(stored), rows=tuple(stored[3:]))
    term = node.grant().head.term
    (first,) = node.confirm().rows
    assert (first.index, first.crc) == (len(stored) + 1, entries.chain(stored[-1].crc, first.index, term, first.body))


def loading_newcomer(head: Head) -> tuple[Node, effects.AcquireLeaderKey]:
    node = Node([], 0, NEWCOMER)
    node.read(head)
    node.wait(2900 * MS)
    node.read(head)
    assert not node.taken(effects.AcquireLeaderKey), "the voters go first"
    node.wait(100 * MS)
    assert node.read(head).after_index is None, "an agent that loses the election stays empty"
    return node, node.grant()


@pytest.mark.parametrize("has_working_disk", [True, False])
def test_an_agent_without_data_loads_snapshot_and_log_from_etcd_before_it_leads(has_working_disk: bool) -> None:
    """An agent with an empty disk is about to become the leader. It first stores the snapshot from etcd, because a
    leader sends snapshots to other agents from its disk."""
    node, acquire = loading_newcomer(replace(HEAD, snapshot=StoredSnapshot(name="s", index=1, chunks=1, size_bytes=1)))
    node.read(acquire.head, acquire.leader)
    assert node.one(effects.DownloadSnapshot).snapshot == acquire.head.snapshot

    def install(turn: Turn) -> None:
        assert node.ledger.on_snapshot_downloaded(events.SnapshotArrived("", 0, 1, 1, LOG[0].crc, catalog_of([])), turn)
        node.ledger.on_snapshot_installed(1, 1, LOG[0].crc, frozenset("a"))

    node.has_working_disk = has_working_disk
    node.do(install)
    assert node.read(acquire.head, acquire.leader, rows=(LOG[1],)).after_index == 1
    assert node.clocks is None
    node.read(acquire.head, acquire.leader, rows=(LOG[2],))
    assert (node.applied, node.ledger.leads) == ([2, 3], has_working_disk)
    # An agent whose disk is stalled gives up the leader key in etcd.
    if not has_working_disk:
        node.wait(61 * SECOND_US)
        assert node.one(effects.RevokeLease).lease == LEASE


def test_an_agent_gives_up_the_etcd_leader_key_when_the_log_shows_that_it_was_removed() -> None:
    node, acquire = loading_newcomer(HEAD)
    node.is_removed = True
    node.read(acquire.head, acquire.leader, rows=tuple(LOG))
    assert (node.clocks, node.one(effects.RevokeLease).lease) == (None, LEASE)


@pytest.mark.parametrize("head", [None, Head(cluster="its first leader died", term=1, sequence=1)])
def test_an_agent_without_data_forms_a_cluster_if_etcd_has_none(head: Head | None) -> None:
    node = Node([], 0, NEWCOMER)
    node.read(head)
    assert (node.grant().head.cluster, node.ledger.leads) == ("new", True)


@pytest.mark.parametrize(
    ("head", "rows"),
    [
        pytest.param(None, (), id="emptied"),
        pytest.param(head_of(LOG[:2]), (), id="an earlier index"),
        pytest.param(replace(HEAD, term=0), (), id="an earlier term"),
        pytest.param(head_of(log_of(1, 1, 2)), (), id="another last entry"),
        pytest.param(head_of(log_of(1, 1, 2, 2)), (log_of(1, 1, 2, 2)[3],), id="continued differently"),
    ],
)
def test_an_etcd_log_that_has_lost_entries_is_closed_to_further_writes(
    head: Head | None, rows: tuple[LogRow, ...]
) -> None:
    node = Node()
    node.read(head, rows=rows)
    close = node.one(effects.CloseHead)
    assert (close.expected, close.head.cluster, close.head.closed) == (b"read", "ours", RESTORED)
    assert "meshcron recover" in node.ledger.problem


def test_an_etcd_log_that_lost_entries_is_closed_to_writes_even_after_new_entries_were_added() -> None:
    node = Node()
    node.read(head_of(LOG[:2]))
    node.respond(events.EtcdFailed(request=node.one(effects.CloseHead).request, kind="conflict"))
    node.wait(SECOND_US)
    node.read(replace(HEAD, term=2, index=9))
    assert node.one(effects.CloseHead).head.index == 9


def test_an_agent_reads_etcd_a_second_time_before_it_concludes_that_etcd_lost_entries() -> None:
    """A member reports a log entry that the agent's read of etcd does not show. The entry may simply be newer than that
    read. Only when a second read also lacks it does the agent close the log to writes."""
    node = Node()
    node.do(lambda turn: node.ledger.on_heartbeat(heartbeat_of("b", applied_index=4), turn, can_vote=True))
    node.read(leader=OWNER)
    assert not node.taken(effects.CloseHead)
    node.wait(SECOND_US)
    node.read(leader=OWNER)
    assert node.one(effects.CloseHead).head.closed == RESTORED


def test_a_leader_steps_down_when_a_replica_has_entries_that_etcd_lacks() -> None:
    node = leader()
    node.do(
        lambda turn: node.ledger.on_heartbeat(
            heartbeat_of("b", applied_index=4, fence=Fence(0, 2)), turn, can_vote=True
        )
    )
    assert node.ledger.leads
    node.do(lambda turn: node.ledger.on_heartbeat(heartbeat_of("b", applied_index=5), turn, can_vote=True))
    assert not node.ledger.leads


def test_the_leader_only_warns_when_a_worker_reports_a_newer_term_than_etcd_has() -> None:
    """A worker reports a higher term than the leader's, which could mean that the leader was replaced. The leader
    renews its lease in etcd, which rules that out. Only then does it warn, and it keeps leading."""
    node, beat = leader(), heartbeat_of("w", fence=Fence(0, 3))
    for _ in range(2):
        node.do(lambda turn: node.ledger.on_heartbeat(beat, turn, can_vote=False))
    assert not node.ledger.problem
    node.wait(500 * MS)
    node.respond(events.LeaseRenewed(request=node.one(effects.RenewLease).request))
    node.do(lambda turn: node.ledger.on_heartbeat(beat, turn, can_vote=False))
    assert (node.ledger.leads, node.one(effects.Alarm).text) == (True, node.ledger.problem)


@pytest.mark.parametrize("closed", [MOVED, RESTORED, RECOVERING])
def test_no_agent_leads_while_the_etcd_log_is_closed_to_writes(closed: str) -> None:
    for node in Node(), Node([], 0, NEWCOMER):
        for _ in range(3):
            node.read(replace(HEAD, closed=closed))
            node.wait(5 * SECOND_US)
        assert not node.taken(effects.AcquireLeaderKey)
        assert [one.text for one in node.taken(effects.Alarm)] == [node.ledger.problem]


def test_an_agent_halts_if_the_etcd_prefix_belongs_to_another_cluster() -> None:
    node = Node()
    node.read(replace(HEAD, cluster="theirs"))
    assert [type(one) for one in node.effects] == [effects.Halt]


def test_a_member_does_not_try_to_lead_if_etcd_holds_a_later_generation_of_the_cluster() -> None:
    node = Node()
    node.read(head_of(LOG[:1], generation=9))
    assert (node.outlived_by, node.effects) == (9, [])


@pytest.mark.parametrize(("reachable", "evict"), [(0, ("a", 1)), (1, None)])
def test_on_etcd_a_follower_evicts_a_silent_leader_if_the_follower_reaches_more_members(
    reachable: int, evict: object
) -> None:
    node = follower()
    node.beats = {"b": heartbeat_of("b")}
    for wait_us in (LAN.sticky_us, 4900 * MS, 100 * MS):
        node.wait(wait_us)
        assert node.read(leader=replace(OWNER, reachable=reachable)).evict is None
    node.wait(SECOND_US)
    assert node.one(effects.ReadEtcd).evict == evict


@pytest.mark.parametrize(("skew_s", "leads"), [(29, True), (-29, True), (31, False), (-3600, False)])
def test_an_agent_does_not_lead_if_its_clock_is_far_from_that_of_etcd(skew_s: int, leads: bool) -> None:
    for node in Node([], 0, NEWCOMER), follower():
        node.wait(LAN.sticky_us)
        node.read(HEAD if node.ours.cluster else None, etcd_wall_us=WALL_US + skew_s * SECOND_US)
        assert (bool(node.taken(effects.AcquireLeaderKey)), "NTP" in node.ledger.problem) == (leads, not leads)


def test_a_new_leader_trusts_the_clocks_of_a_majority_of_voters_over_the_clock_of_etcd() -> None:
    node = follower()
    node.beats = {"b": heartbeat_of("b", cluster_us=8), "worker": heartbeat_of("worker", cluster_us=99)}
    node.wait(LAN.sticky_us)
    node.read(etcd_wall_us=WALL_US + 3600 * SECOND_US)
    node.grant()
    assert node.clocks == Clocks({"b": 8, "c": 5}, {"b": WALL_US, "c": WALL_US})


def test_the_leader_hands_over_only_after_all_its_entries_are_committed() -> None:
    node = leader()
    node.hear("b", Appended(term=2, ok=True, match_index=4, last_index=4, sent_boot_us=node.now_us))
    node.propose()
    node.do(lambda turn: node.ledger.hand_over("b", turn))
    node.confirm()
    assert effects.Send("b", TakeOver(2)) not in node.effects
    node.hear("b", Appended(term=2, ok=True, match_index=5, last_index=5, sent_boot_us=node.now_us))
    assert (node.effects[-2:], node.ledger.leads) == (
        [effects.RevokeLease(lease=LEASE), effects.Send("b", TakeOver(2))],
        False,
    )


def test_the_leader_replaces_a_long_log_in_etcd_with_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader keeps committing entries while it uploads the snapshot. If the upload fails, the leader stays in
    charge and tries again later."""
    node = leader()
    monkeypatch.setattr(etcd_writer, "SNAPSHOT_AFTER_BYTES", 1)
    monkeypatch.setattr(etcd_writer, "SNAPSHOT_RETRY_US", 100 * MS)
    node.wait(0)
    failed = node.one(effects.UploadSnapshot)
    node.respond(events.EtcdFailed(request=failed.request, kind="unavailable"))
    assert not node.taken(effects.UploadSnapshot)
    node.wait(100 * MS)
    upload = node.one(effects.UploadSnapshot)
    node.propose()
    (row,) = node.confirm().rows
    stored = StoredSnapshot(name=upload.name, index=4, chunks=1, size_bytes=1000)
    node.respond(events.SnapshotUploaded(request=upload.request, snapshot=stored))
    write = node.confirm()
    assert (write.compact, write.head.snapshot, write.head.log_bytes) == (True, stored, len(row.body))
    assert upload.name != failed.name
    assert not node.taken(effects.UploadSnapshot)


def test_erasing_log_entries_uploads_a_new_snapshot_to_etcd() -> None:
    node = leader()
    node.do(lambda turn: node.ledger.erase(2, turn))
    assert node.one(effects.UploadSnapshot).lease == LEASE


def test_a_recovery_uploads_a_snapshot_and_its_entries_before_it_reopens_the_etcd_log() -> None:
    """The log in etcd is closed to writes, and an agent recovers the cluster from its own disk. The log stays closed
    until the agent has uploaded its data."""
    node = Node(log_of(1, 1, 1, 1), ours=replace(MEMBER, fence=Fence(9, 0), is_recovering=True))
    node.read(replace(HEAD, closed=RESTORED))
    node.wait(SECOND_US)
    node.read(replace(HEAD, closed=RESTORED))
    acquire = node.grant()
    assert (acquire.clear, acquire.head.generation, acquire.head.closed) == (True, 9, RECOVERING)
    assert not node.taken(effects.WriteEtcd)
    upload = node.one(effects.UploadSnapshot)
    stored = StoredSnapshot(name=upload.name, index=3, chunks=1, size_bytes=1)
    node.respond(events.SnapshotUploaded(request=upload.request, snapshot=stored))
    write = node.confirm()
    # The agent keeps its uncommitted entry 4, which the old cluster may have committed.
    assert (write.head.closed, write.head.snapshot, node.applied) == ("", stored, [4, 5])
