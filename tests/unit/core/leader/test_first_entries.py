"""The entries with which a new leader records its ledger and admits itself, and how the catalog applies them."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core.catalog.catalog import Catalog
from meshcron.core.catalog.members import EXPIRED_MAX
from meshcron.core.catalog.state.state import State
from meshcron.core.leader.first_entries import ledger_entries, self_admission
from meshcron.core.ledger.interface import Committed
from meshcron.core.settings import Settings
from meshcron.domain.model import Member
from meshcron.formats import entries
from tests.unit.core.disk import CLUSTER, TOKEN, Disk

ON_ETCD = Settings(
    node_id="new",
    name="a",
    incarnation=1,
    tags={},
    facts={},
    slots=1,
    horizon_us=1,
    cluster=CLUSTER,
    tokens=(),
    local_token=TOKEN,
    ledger="etcd",
)
EMBEDDED = replace(ON_ETCD, ledger="embedded")
A, B = Member(node_id="old-a", name="a", number=1), Member(node_id="old-b", name="b", number=2)
FORMED = entries.Formed(CLUSTER, A, (replace(TOKEN, node_id=A.node_id),))


def state_after(*log: entries.Entry) -> State:
    """Apply entries, none of which may fail, and load the state from the resulting rows."""
    disk, catalog = Disk(), Catalog(State())
    for index, entry in enumerate(log, 1):
        applied, rows = catalog.apply(Committed(index, 1, 0, entry))
        assert not isinstance(applied.outcome, Exception), entry
        disk.write(tuple(rows))
    return State.load(disk.load())


def test_the_leader_logs_which_ledger_it_uses_only_when_the_ledger_changes() -> None:
    """A cluster starts on etcd, and later switches to the embedded log. Each change is recorded once."""
    assert ledger_entries(EMBEDDED, State(), []) == []
    first = ledger_entries(ON_ETCD, State(), [])
    assert first == [entries.LedgerSet("etcd")]
    assert ledger_entries(ON_ETCD, State(), first) == []
    state = state_after(*first, FORMED)
    assert (state.ledger, state.unused) == ("etcd", False)
    assert ledger_entries(ON_ETCD, state, []) == []
    back = ledger_entries(EMBEDDED, state, [])
    assert state_after(*first, FORMED, *back).ledger == "embedded"


@pytest.mark.parametrize(
    ("name", "others"), [("a", [("b", "old-b")]), ("b", [("a", "old-a")]), ("c", [("a", "old-a"), ("b", "old-b")])]
)
def test_a_new_agent_that_becomes_the_leader_on_etcd_admits_itself_as_the_only_voter(
    name: str, others: list[object]
) -> None:
    """A new agent becomes the leader of an existing cluster on etcd, before it is a member. It adds itself, and
    replaces any old member with the same name. Tags that were assigned to that name are kept."""
    log = FORMED, entries.MemberPut(B), entries.TagsAssigned(A.node_id, {"disk": "big"})
    ourselves = Member(node_id="new", name=name, number=1)
    state = state_after(*log, *self_admission(ourselves, ON_ETCD, state_after(*log), 1))
    assert state.member_of("new") == replace(ourselves, number=3, voter=True)
    assert [(one.name, one.node_id) for one in state.members.values() if not one.voter] == others
    assert {one.node_id for one in state.token_map.values()} == {"new"} | ({A.node_id} if name != "a" else set())
    assert state.assigned == {"a": {"disk": "big"}}


def test_the_catalog_remembers_only_a_limited_number_of_expired_members() -> None:
    log: list[entries.Entry] = [FORMED]
    for number in range(2, EXPIRED_MAX + 3):
        member = Member(node_id=str(number), name="container", number=number)
        expiry = entries.MemberPut(replace(member, leaving=True), expired=True)
        log += [entries.MemberPut(member), expiry, entries.MemberRemove(number, 1)]
    assert state_after(*log).expired == tuple(map(str, range(3, EXPIRED_MAX + 3)))
