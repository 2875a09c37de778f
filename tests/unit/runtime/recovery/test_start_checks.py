"""An agent gives up its database only if etcd has the same cluster with at least the same data."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from meshcron.domain.model import Member
from meshcron.errors import DamagedStore, StartRefused
from meshcron.formats.etcd_values import RECOVERING, RESTORED, Claim, Head
from meshcron.runtime.recovery import etcd_note, marker, start_checks, voter_note
from meshcron.runtime.recovery.prefix import Prefix
from meshcron.runtime.recovery.survivors import Held
from meshcron.text import etcd_url
from tests.unit.formats.test_protocol import disk

URL = etcd_url.ledger("ledger", "etcd://127.0.0.1:2379/home")
MISTYPED = etcd_url.ledger("ledger", "etcd://127.0.0.1:2379/hoem")
HEAD = Head(cluster="ours", generation=5, index=100)
CLAIM = Claim(node_id="node-2", name="nas", generation=6, ledger="etcd", last=(1, 100))


def prefix(*heads, url=URL):
    """A prefix whose reads return these heads. The last one stays."""
    remaining = list(heads)

    def read():
        return SimpleNamespace(head=remaining.pop(0) if remaining[1:] else remaining[0])

    return Prefix(SimpleNamespace(read=read), url, lease_seconds=1)


def database(ledger):
    """The database of node-1, with the same generation and last entry as HEAD."""
    loaded = disk(cluster="ours", generation="5", applied="100 1 0", ledger=ledger)
    return replace(loaded, members=[Member(node_id="node-1", name="server", number=1)])


def check(data_dir, ledger, found):
    return start_checks.check_etcd(data_dir, database(ledger), "node-1", found)


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(start_checks, "POLL_SECONDS", 0)


@pytest.mark.parametrize("head", [HEAD, replace(HEAD, index=101), replace(HEAD, generation=6, index=1)])
def test_a_database_of_the_embedded_log_is_given_up_if_etcd_is_at_least_as_far(tmp_path, head):
    assert check(tmp_path, "embedded", prefix(head)) == "its cluster continues on etcd without this database"


@pytest.mark.parametrize(
    ("head", "message"),
    [
        (None, "which is not in etcd://"),
        (replace(HEAD, index=99), "which is not in etcd://"),
        (replace(HEAD, generation=4, index=1000), "which is not in etcd://"),
        (replace(HEAD, closed=RESTORED), "which is not in etcd://"),
        (replace(HEAD, cluster="theirs"), "belongs to another cluster"),
        (replace(HEAD, closed=RESTORED, claim=CLAIM), "a recovery has begun on nas"),
        (replace(HEAD, closed=RESTORED, claim=replace(CLAIM, ledger="embedded")), "moved to the embedded log on nas"),
    ],
)
def test_the_start_is_refused_if_the_database_may_be_the_best_copy(tmp_path, head, message):
    with pytest.raises(StartRefused, match=message):
        check(tmp_path, "embedded", prefix(head))
    assert list(tmp_path.iterdir()) == []


def test_the_start_waits_for_another_agent_that_is_writing_its_data_to_etcd(tmp_path):
    writing = replace(HEAD, closed=RECOVERING, claim=CLAIM)
    assert check(tmp_path, "embedded", prefix(writing, writing, replace(HEAD, generation=6)))


def test_a_salvaged_database_is_given_up_if_etcd_has_its_data(tmp_path):
    assert check(tmp_path, "etcd", prefix(HEAD)) == ""
    marker.begin_recovery(tmp_path, marker.Recovery("salvaged"))
    assert check(tmp_path, "etcd", prefix(HEAD))


def test_a_changed_setting_is_refused_if_its_prefix_is_empty(tmp_path):
    check(tmp_path, "etcd", prefix(HEAD))
    with pytest.raises(StartRefused, match="probably mistyped"):
        check(tmp_path, "etcd", prefix(None, url=MISTYPED))
    assert etcd_note.noted(tmp_path) == URL


@pytest.mark.parametrize(
    ("head", "saved"), [(HEAD, MISTYPED), (replace(HEAD, cluster="theirs"), URL), (replace(HEAD, closed=RESTORED), URL)]
)
def test_a_changed_setting_is_saved_only_if_the_cluster_runs_there(tmp_path, head, saved):
    etcd_note.note(tmp_path, URL)
    assert check(tmp_path, "etcd", prefix(head, url=MISTYPED)) == ""
    assert etcd_note.noted(tmp_path) == saved


@pytest.mark.parametrize(
    "head", [None, replace(HEAD, closed=RESTORED), replace(HEAD, index=0), replace(HEAD, cluster="theirs")]
)
def test_a_damaged_database_is_kept_unless_etcd_has_its_cluster(tmp_path, head):
    voter_note._write(tmp_path, voter_note.Others("ours", ()))
    damage = DamagedStore("page 7 is damaged")
    assert start_checks.confirm_rejoin(damage, tmp_path, prefix(HEAD)).endswith("the cluster continues on etcd")
    with pytest.raises(DamagedStore, match="cannot reload it"):
        start_checks.confirm_rejoin(damage, tmp_path, prefix(head))


@pytest.mark.parametrize(
    ("head", "message"),
    [
        (None, ""),
        (HEAD, ""),
        (replace(HEAD, claim=CLAIM), ""),
        (replace(HEAD, claim=replace(CLAIM, node_id="node-1", last=(1, 101))), ""),
        (replace(HEAD, claim=replace(CLAIM, last=(1, 101))), "a recovery with newer data has begun on nas"),
        (replace(HEAD, claim=replace(CLAIM, ledger="embedded")), "the cluster was moved to the embedded log"),
        (replace(HEAD, generation=6), "the cluster was recovered without this agent"),
        (replace(HEAD, cluster="theirs"), f"{URL} belongs to another cluster"),
    ],
)
def test_a_recovery_does_not_overwrite_newer_data_or_another_cluster(head, message):
    found = prefix(head)
    found.read()
    why = found.why_not_from(Held("node-1", "ours", 5, frozenset(), (1, 100), {}))
    assert why.startswith(message)
    assert bool(why) == bool(message)
