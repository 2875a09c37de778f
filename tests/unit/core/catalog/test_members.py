"""Membership in the catalog: formation, members, voters, leadership transfer, dissolution and recovery."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from meshcron.core.catalog.entry_context import DecideAgain
from meshcron.core.catalog.members import standing
from meshcron.core.catalog.state.state import State
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import AWAITS_AGENT
from meshcron.errors import Conflict, NotFound
from meshcron.formats import entries
from tests.unit.core.book import Book
from tests.unit.core.disk import CLUSTER, NODE, TOKEN, member, second


@pytest.fixture
def book() -> Book:
    """A cluster with one member and no jobs."""
    return Book()


def test_a_cluster_is_formed_once(book: Book) -> None:
    """A second Formed entry is not applied: the cluster keeps its ID, and gains no member or token."""
    applied = book.apply(entries.Formed("d" * 32, member(2), (replace(TOKEN, id="t2", name="other"),)))
    assert isinstance(applied.outcome, DecideAgain)
    assert book.state.cluster == CLUSTER
    assert list(book.state.members) == [1]
    assert list(book.state.token_map) == ["t1"]


def test_a_member_can_be_added_and_updated(book: Book) -> None:
    """A new member is stored under its roster number, with its own token, and is not a voter yet."""
    token = replace(TOKEN, id="local2", name="local 2", node_id=member(2).node_id)
    added = book.apply(entries.MemberPut(member(2), (token,)))
    assert added.outcome == replace(member(2), voter=False)
    assert book.state.token_by_hash(token.sha256) is not None
    book.apply(entries.MemberPut(replace(member(2), priority=7)))
    assert book.state.members == {1: member(1), 2: replace(member(2), voter=False, priority=7)}
    assert book.state.member_of(member(2).node_id) == book.state.members[2]


def test_a_roster_number_is_never_reused(book: Book) -> None:
    """Each member has a number in the roster. It stays reserved after the member has left, because intents in old
    copies of the log refer to it."""
    book.apply(entries.MemberPut(member(2)))
    assert isinstance(book.apply(entries.MemberPut(replace(member(3), number=2))).outcome, DecideAgain)
    book.apply(entries.MemberRemove(2, second(5)))
    assert book.state.last_number == 2
    assert State.load(book.disk.load()).last_number == 2


def test_two_members_cannot_share_a_public_key(book: Book) -> None:
    """A key must authenticate exactly one member."""
    book.apply(entries.MemberPut(replace(member(2), public_key="its own")))
    assert isinstance(book.apply(entries.MemberPut(replace(member(3), public_key="its own"))).outcome, Conflict)
    assert 3 not in book.state.members


@pytest.mark.parametrize("change", [{"public_key": "another"}, {"number": 9}])
def test_an_update_cannot_change_the_public_key_or_the_number_of_a_member(book: Book, change: dict[str, Any]) -> None:
    """An entry has the node ID of an existing member, but another key or member number. It is refused, so that no other
    agent can take over the member's identity."""
    book.apply(entries.MemberPut(replace(member(2), public_key="its own")))
    changed = entries.MemberPut(replace(member(2), **{"public_key": "its own", **change}))
    assert isinstance(book.apply(changed).outcome, Conflict)
    assert book.state.members[2].public_key == "its own"


def test_a_new_member_can_take_a_used_name_only_by_replacing_the_member_that_has_it(book: Book) -> None:
    """The log entry that adds the new member must say which member it replaces. The old member and its token are
    removed, and its open executions become `lost`."""
    token = replace(TOKEN, id="local2", name="local 2", node_id=member(2).node_id)
    book.apply(entries.MemberPut(member(2), (token,)))
    book.put()
    book.launch(1, targets=(1, 2))
    newcomer = replace(member(3), name="agent2")
    assert isinstance(book.apply(entries.MemberPut(newcomer)).outcome, Conflict)
    assert isinstance(book.apply(entries.MemberPut(newcomer, replaces=1)).outcome, Conflict)
    book.apply(entries.MemberPut(newcomer, replaces=2, cluster_us=second(40)))
    assert {one.number: one.node_id for one in book.state.members.values()} == {1: NODE, 3: member(3).node_id}
    assert [one.id for one in book.state.tokens()] == ["t1"]
    assert sorted(book.records) == [(1, "armed", ""), (1, "lost", "its agent was removed")]


def test_a_voter_that_is_replaced_by_a_new_member_keeps_voting_under_another_name(book: Book) -> None:
    """A new member takes over the name of a voter. The majority still depends on the old voter, so it is renamed
    instead of removed. It is marked as leaving once it is no longer a voter."""
    book.apply(entries.MemberPut(member(2)))
    book.apply(entries.Roster((NODE, member(2).node_id)))
    book.apply(entries.MemberPut(replace(member(3), name="agent2"), replaces=2, cluster_us=second(40)))
    assert {one.number: one.name for one in book.state.members.values()} == {1: "agent1", 2: "agent2~2", 3: "agent2"}
    assert standing(book.state.members[2]) == "voter"
    book.apply(entries.Roster((NODE, member(2).node_id, member(3).node_id)))
    book.apply(entries.Roster((NODE, member(3).node_id)))
    assert {number: standing(one) for number, one in book.state.members.items()} == {
        1: "voter",
        2: "leaving",
        3: "voter",
    }
    book.apply(entries.MemberRemove(2, second(50)))
    assert list(book.state.members) == [1, 3]


def test_removing_a_member_revokes_its_token_and_marks_its_runs_as_lost(book: Book) -> None:
    token = replace(TOKEN, id="local2", name="local 2", node_id=member(2).node_id)
    book.apply(entries.MemberPut(member(2), (token,)))
    book.put()
    book.launch(1, targets=(1, 2))
    book.apply(entries.MemberRemove(2, second(5)))
    assert list(book.state.members) == [1]
    assert [one.id for one in book.state.tokens()] == ["t1"]
    assert sorted(book.records) == [(1, "armed", ""), (1, "lost", "its agent was removed")]
    assert isinstance(book.apply(entries.MemberRemove(2, second(6))).outcome, NotFound)


def test_an_intent_ignores_machines_that_were_removed_from_the_cluster(book: Book) -> None:
    """The leader selects machines for a run, and one is removed before the intent is committed. The run starts on the
    remaining machines. If none remains, the leader must select again."""
    book.apply(entries.MemberPut(member(2)))
    book.put()
    book.apply(entries.MemberRemove(2, second(5)))
    assert [one.agent for one in book.launch(1, targets=(1, 2)).opened] == ["agent1"]
    assert isinstance(book.launch(2, targets=(2,)).outcome, DecideAgain)
    assert [tick for tick, _, _ in book.records] == [1]


@pytest.mark.parametrize(("catch_up", "reason"), [("skip", "agent down"), ("all", AWAITS_AGENT)])
def test_an_offline_machine_gets_its_own_record_of_a_run(catch_up, reason):
    """One of the machines selected for a run is offline. It gets a record with its name, and the run starts on the
    others (P2)."""
    book = Book(members=2)
    book.put(catch_up=catch_up)
    intent = replace(book.intent(1, targets=(1,)), down=(2,))
    assert [one.agent for one in book.apply(book.intents(intent)).opened] == ["agent1"]
    book.apply(book.intents(replace(book.intent(2, targets=()), down=(1, 2))))
    shown = sorted((one.agent, one.scheduled_wall_us, one.reason) for one in book.disk.executions())
    assert shown == [
        ("agent1", second(1), ""),
        ("agent1", second(2), reason),
        ("agent2", second(1), reason),
        ("agent2", second(2), reason),
    ]
    assert len({one.id for one in book.disk.executions()}) == 4


def test_a_run_whose_offline_machines_were_all_removed_gets_one_record(book: Book) -> None:
    """The leader selects two offline machines for a run. Both are removed from the cluster before the intent is
    committed. The run still gets a record (P2), which names no machine."""
    book.apply(entries.MemberPut(member(2)))
    book.apply(entries.MemberPut(member(3)))
    book.put()
    decided = book.intents(replace(book.intent(1, targets=()), down=(2, 3)))
    book.apply(entries.MemberRemove(2, second(1)))
    book.apply(entries.MemberRemove(3, second(1)))
    book.apply(decided)
    assert [(one.agent, one.reason) for one in book.disk.executions()] == [("", "agent down")]


def test_a_roster_entry_in_the_log_determines_which_members_are_voters(book: Book) -> None:
    """A `Roster` entry lists the voters. A member that it lists cannot be removed from the cluster until a later entry
    omits it."""
    book.apply(entries.MemberPut(member(2)))
    nodes = tuple(member(n).node_id for n in (1, 2))
    book.apply(entries.Roster(nodes))
    assert [one.voter for one in book.state.members.values()] == [True, True]
    assert isinstance(book.apply(entries.MemberRemove(2, second(5))).outcome, DecideAgain)
    book.apply(entries.Roster(nodes[:1]))
    assert [one.voter for one in book.state.members.values()] == [True, False]
    book.apply(entries.MemberRemove(2, second(6)))
    assert list(book.state.members) == [1]


def test_a_member_cannot_become_a_worker_while_it_is_still_a_voter(book: Book) -> None:
    """The majority depends on each voter's vote and on its copy of the log. So a member can become a worker only after
    a `Roster` entry has removed it from the voters."""
    book.apply(entries.MemberPut(member(2)))
    nodes = tuple(member(n).node_id for n in (1, 2))
    book.apply(entries.Roster(nodes))
    # See `can_vote` in core/members/members.
    worker = entries.MemberPut(replace(member(2), can_vote=False))
    assert isinstance(book.apply(worker).outcome, DecideAgain)
    assert book.state.members[2].can_vote
    book.apply(entries.Roster(nodes[:1]))
    book.apply(worker)
    assert not book.state.members[2].can_vote


def test_a_delayed_update_of_a_member_does_not_cancel_its_removal(book: Book) -> None:
    """A member is marked as leaving, and then an older update of that member is committed. The member stays marked as
    leaving. Once it is removed, such an update does not add it again."""
    book.apply(entries.MemberPut(member(2)))
    gone = replace(member(2), leaving=True)
    book.apply(entries.MemberPut(gone))
    assert isinstance(book.apply(entries.MemberPut(replace(member(2), priority=7))).outcome, DecideAgain)
    assert book.state.members[2] == replace(gone, voter=False)
    book.apply(entries.MemberRemove(2, second(5)))
    assert isinstance(book.apply(entries.MemberPut(gone)).outcome, DecideAgain)
    assert list(book.state.members) == [1]


def test_a_delayed_update_does_not_restore_a_leaving_voter(book: Book) -> None:
    """A voter is marked as leaving, and then a change of its priority is committed. The voter is still marked as
    leaving."""
    book.apply(entries.MemberPut(member(2)))
    book.apply(entries.Roster((member(1).node_id, member(2).node_id)))
    book.apply(entries.MemberPut(replace(member(2), leaving=True)))
    assert isinstance(book.apply(entries.MemberPut(replace(member(2), priority=7))).outcome, DecideAgain)
    assert standing(book.state.members[2]) == "leaving voter"


def test_every_membership_change_increases_the_version_of_the_roster(book: Book) -> None:
    """`roster_index` is the log index of the last membership change. Workers have no log, so they use this number to
    ask for a newer roster."""
    indexes = [book.state.roster_index]
    for entry in (
        entries.MemberPut(member(2)),
        entries.Roster((member(1).node_id, member(2).node_id)),
        entries.Roster((member(1).node_id,)),
        entries.MemberRemove(2, second(5)),
    ):
        book.apply(entry)
        indexes.append(book.state.roster_index)
    assert indexes == [1, 3, 4, 5, 6]
    book.put()
    assert book.state.roster_index == 6


def test_leadership_transfers_are_rate_limited(book: Book) -> None:
    """The leadership can be handed over at most once in five minutes. That interval doubles if handovers keep following
    each other, and is reset after a long time without one."""
    minute = 60
    entry = entries.HandOver(member(2).node_id, second(0))
    assert book.apply(entry).outcome is None
    assert isinstance(book.apply(replace(entry, cluster_us=second(4 * minute))).outcome, DecideAgain)
    assert book.apply(replace(entry, cluster_us=second(6 * minute))).outcome is None
    assert isinstance(book.apply(replace(entry, cluster_us=second(15 * minute))).outcome, DecideAgain)
    assert book.apply(replace(entry, cluster_us=second(17 * minute))).outcome is None
    assert book.state.hand_over == (second(17 * minute), 20 * minute * SECOND_US)
    assert book.apply(replace(entry, cluster_us=second(600 * minute))).outcome is None
    assert book.state.hand_over == (second(600 * minute), 5 * minute * SECOND_US)


def test_an_unused_cluster_can_be_dissolved_to_merge_into_another(book: Book) -> None:
    """A cluster that was never used may give itself up, so that its agents can join another. It commits a `Dissolve`
    entry, and its catalog then ignores all later entries."""
    book.apply(entries.TokenPut(replace(TOKEN, id="local2", name="l2", node_id=member(2).node_id)))
    assert book.state.unused
    assert book.apply(entries.Dissolve("e" * 32)).outcome is None
    assert book.state.dissolved == "e" * 32
    assert isinstance(book.put().outcome, DecideAgain)
    assert book.state.uids == {}


@pytest.mark.parametrize("by", ["job", "token"])
def test_a_cluster_that_was_used_does_not_dissolve(book: Book, by: str) -> None:
    """A cluster counts as used once it has had a job or a user's token, even if that was deleted again."""
    if by == "job":
        book.put()
        book.apply(entries.JobDelete(book.uid(), book.uid()))
    else:
        book.apply(entries.TokenPut(replace(TOKEN, id="t2", name="ci")))
        book.apply(entries.TokenRevoke("t2"))
    assert not book.state.unused
    assert isinstance(book.apply(entries.Dissolve("e" * 32)).outcome, DecideAgain)
    assert book.state.dissolved == ""


def test_a_recovery_marks_open_executions_as_lost(book: Book) -> None:
    """After `meshcron recover`, the results of executions that were still open are unknown, so they are recorded as
    `lost`."""
    book.put()
    book.launch(1)
    book.launch(2)
    book.apply(entries.Started(()))
    book.apply(entries.Recovered(member(1), second(9)))
    assert book.records == [(1, "lost", "recovered"), (2, "lost", "recovered")]
    # The catalog also stores up to which time the old cluster may have started runs.
    assert book.state.recovered[0] == second(9)
    assert not book.state.open


def test_19_a_recovery_removes_all_other_replicas() -> None:
    """The other replicas and their tokens are removed, in memory and on disk, so a returning voter is not counted and
    has no access. Workers stay members."""
    book = Book(members=3)
    token = replace(TOKEN, id="local2", name="local 2", node_id=member(2).node_id)
    worker = replace(member(4), can_vote=False, voter=False)
    book.apply(entries.MemberPut(member(2), (token,)))
    book.apply(entries.MemberPut(worker))
    book.apply(entries.Recovered(replace(member(1), number=9), second(9), 5 << 32))
    assert book.state.members == {1: member(1), 4: worker}
    assert {one.number: one for one in book.disk.load().members} == book.state.members
    assert "local2" not in book.state.token_map
    assert State.load(book.disk.load()).generation == book.state.generation == 5 << 32


def test_an_agent_recovered_from_a_salvaged_database_becomes_a_new_member() -> None:
    """After a salvage, an agent has a new node ID. The catalog replaces its old member record, and gives it a new
    member number. The old number is not reused, because old log entries refer to it."""
    book = Book(members=2)
    alone = replace(member(1), node_id="f" * 32)
    book.apply(entries.Recovered(alone, second(9)))
    assert book.state.members == {3: replace(alone, number=3)}
    assert book.disk.load().members == [replace(alone, number=3)]
    assert State.load(book.disk.load()).last_number == 3


def test_the_tags_of_a_member_are_kept_until_it_leaves(book: Book) -> None:
    """A new leader needs the stored tags to select a member from which it has had no heartbeat yet."""
    book.apply(entries.MemberPut(member(2)))
    original = entries.Described(2, {"role": "db"}, {"meshcron.os": "linux"})
    book.apply(entries.MemberTags((original, entries.Described(9, {"role": "nobody"}, {}))))
    assert State.load(book.disk.load()).described == {2: original}
    changed = entries.Described(2, {"role": "web"}, {})
    book.apply(entries.MemberTags((changed,)))
    assert book.state.described == {2: changed}
    book.apply(entries.MemberRemove(2, second(5)))
    assert State.load(book.disk.load()).described == {}
