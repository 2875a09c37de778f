"""The embedded ledger: durable votes and entries, log compaction, flow control, and waiting for a learner."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from meshcron.core.effects import Alarm, Send, SendSnapshot
from meshcron.core.ledger.election_timeout import idle_timeout_for
from meshcron.core.ledger.follower import Follower
from meshcron.core.ledger.log import KEPT_ENTRIES
from meshcron.core.ledger.raft.election import Election
from meshcron.core.ledger.raft_state import RaftState
from meshcron.core.ledger.replication import IN_FLIGHT_MAX, OFFLINE_BEATS, Replication
from meshcron.core.ledger.second_copy import LEARNER_TIMEOUT_US
from meshcron.core.timing import LAN
from meshcron.core.turn import Turn
from meshcron.domain import commands
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Instant, Job
from meshcron.errors import NoLeader
from meshcron.formats import entries
from meshcron.formats.entries import CHAIN_START, chain
from meshcron.formats.ledger_messages import Append, Appended, Forgotten, TakeOver, VoteReply
from meshcron.formats.protocol import PROTOCOL, PROTOCOL_SCHEMA
from meshcron.formats.rows import BallotRow, LogPosition, LogRow, MemberRow, MetaRow
from tests.fits import assert_fits
from tests.unit.core.disk import CLUSTER, NODE, START_WALL_US, Disk
from tests.unit.core.lab import Lab

JOB = Job(name="job", schedule="@manually", command="true")


def slow(disk: Disk | None = None) -> Lab:
    """Return an agent whose disk completes writes only when the test calls `sync`."""
    lab = Lab(disk=disk)
    lab.disk_answers = False
    return lab


def log_entries(lab: Lab) -> list[entries.Entry]:
    return [entries.decode(lab.disk.log[index].body) for index in sorted(lab.disk.log)]


def test_the_leader_applies_an_entry_as_decoded_from_the_log_just_like_its_followers() -> None:
    """The leader must store the same bytes as its followers, which see only the entry in the log. So it also applies
    the entry from the log, and not the original object in its memory."""
    lab = Lab().start()
    # The original could give other bytes, because the encoder omits a default value only if it is the identical object.
    handed = replace(JOB, concurrency=str(b"allow", "ascii"))  # equal to the default, not the very object
    assert lab.ask(commands.PutJob(handed)).view.job == JOB
    (row,) = lab.disk.load().jobs
    (read,) = [one.job for one in log_entries(lab) if isinstance(one, entries.JobPut)]
    assert row.definition == msgspec.json.encode(read).decode()


# ---- the vote


def test_an_agent_does_not_lead_before_its_own_vote_is_durable() -> None:
    """A vote that is lost in a crash could be cast twice. Until it is durable, the agent appends no entry and rejects
    writes."""
    lab = slow().start()
    lab.advance(5)
    rows = lab.unsynced_rows
    assert {row.voted_for for row in rows if isinstance(row, BallotRow)} == {NODE}
    assert not [row for row in rows if isinstance(row, LogRow)]
    assert not lab.agent.leading
    assert isinstance(lab.ask(commands.PutJob(JOB)), NoLeader)


def test_a_leader_is_elected_even_if_each_disk_write_takes_a_second() -> None:
    """The only voter votes for itself, and its disk is slow to store the vote. It waits for that write, instead of
    starting one election after another."""
    lab = slow().start()
    for _ in range(10):
        lab.advance(1.2)
        lab.sync(1)
    assert lab.agent.leading


def test_an_agent_writes_no_entry_in_a_term_before_its_vote_for_that_term_is_on_disk() -> None:
    """An agent with a slow disk votes for itself in several terms in a row. When the vote of an earlier term reaches
    the disk, it must not count as the vote of the current term."""
    lab = slow().start()
    lab.advance(3)
    for _ in range(10):
        lab.sync(1)
        durable = lab.disk.tables["ballot"][1].term
        assert all(row.term <= durable for row in lab.unsynced_rows if isinstance(row, LogRow))


def test_an_agent_does_not_lead_before_its_first_entry_is_durable() -> None:
    """The vote is durable, but the Noop that begins the term is not, so writes are still rejected."""
    lab = slow().start()
    lab.sync(1)
    assert [row for row in lab.unsynced_rows if isinstance(row, LogRow)]
    assert not lab.agent.leading
    assert isinstance(lab.ask(commands.PutJob(JOB)), NoLeader)
    lab.sync()
    lab.sync()
    lab.advance(1)
    lab.sync()
    assert lab.agent.leading


def test_a_single_agent_begins_a_new_term_each_time_it_starts() -> None:
    """An agent crashes and restarts several times. Each start has a higher term, even if the agent had written no log
    entry in the previous term."""
    lab = Lab().start()
    terms = [lab.disk.tables["ballot"][1].term]
    for _ in range(3):
        lab.disk_answers = False
        lab.crash()
        lab.advance(5)
        lab.write_unacknowledged()
        terms.append(lab.disk.tables["ballot"][1].term)
        lab.disk_answers = True
        lab.crash()
        lab.advance(5)
        assert lab.agent.leading
        terms.append(lab.disk.tables["ballot"][1].term)
    assert terms == sorted(set(terms))
    logged = [lab.disk.log[index].term for index in sorted(lab.disk.log)]
    assert logged == sorted(logged)
    assert set(logged) <= set(terms)


def test_each_term_begins_with_a_noop_entry() -> None:
    """Three starts write three Noop entries, but the cluster is formed only once."""
    lab = Lab().start()
    lab.crash()
    lab.crash()
    kinds = [type(entry).__name__ for entry in log_entries(lab)]
    assert kinds.count("Noop") == 3
    assert kinds.count("Formed") == 1
    firsts: dict[int, entries.Entry] = {}
    for index in sorted(lab.disk.log):
        firsts.setdefault(lab.disk.log[index].term, entries.decode(lab.disk.log[index].body))
    assert {type(entry) for entry in firsts.values()} == {entries.Noop}


# ---- committing


def test_an_entry_takes_effect_only_when_it_is_durable() -> None:
    """Until the entry is durable, the request gets no response, and reads do not show the change (P5)."""
    lab = Lab().start()
    lab.disk_answers = False
    assert lab.ask(commands.PutJob(JOB)) is None
    assert lab.agent.state.job_view("job") is None
    lab.sync(1)
    assert lab.agent.state.job_view("job") is not None
    assert lab.answers.get(lab.last_call) is None  # the resulting rows are not durable yet
    lab.sync()
    assert isinstance(lab.answers[lab.last_call], commands.JobResponse)


def test_entries_are_committed_in_order_as_far_as_they_are_durable() -> None:
    """Two writes are in flight. When the disk completes the first, only the first entry is applied."""
    lab = Lab().start()
    lab.disk_answers = False
    lab.ask(commands.PutJob(JOB))
    lab.ask(commands.PutJob(Job(name="other", schedule="@manually")))
    lab.sync(1)
    assert sorted(lab.agent.state.uids) == ["job"]
    lab.sync(1)
    assert sorted(lab.agent.state.uids) == ["job", "other"]


def test_an_entry_that_was_not_durable_is_lost_in_a_crash() -> None:
    """The request had no response yet, so no acknowledged write is lost."""
    lab = Lab().start()
    lab.disk_answers = False
    assert lab.ask(commands.PutJob(JOB)) is None
    lab.disk_answers = True
    lab.crash()
    assert lab.agent.state.job_view("job") is None


def test_a_durable_uncommitted_entry_survives_a_crash() -> None:
    """The entry is in the log, so the next term commits it."""
    lab = Lab().start()
    lab.disk_answers = False
    assert lab.ask(commands.PutJob(JOB)) is None
    lab.write_unacknowledged()
    lab.disk_answers = True
    lab.crash()
    assert lab.agent.state.job_view("job") is not None


def test_entries_of_an_earlier_term_are_committed_only_together_with_an_entry_of_the_new_term() -> None:
    """An agent restarts with an uncommitted entry in its log. It applies that entry only after it has committed an
    entry of its new term, as section 5.4.2 of the Raft paper requires."""
    lab = Lab().start()
    lab.disk_answers = False
    lab.ask(commands.PutJob(JOB))
    lab.write_unacknowledged()
    lab.crash()
    lab.advance(5)
    # With a single voter the entry would be safe, but in a larger cluster it would not.
    lab.sync(1)
    assert lab.agent.state.job_view("job") is None
    lab.sync()
    lab.sync()
    assert lab.agent.state.job_view("job") is not None


def test_a_disk_write_without_log_entries_commits_no_entry() -> None:
    """An agent restarts with an uncommitted log entry and a running process. It first writes a row about that process
    to disk. Finishing this unrelated write must not commit the entry."""
    lab = Lab().start()
    lab.put(schedule="@manually")
    lab.run()
    lab.disk_answers = False
    lab.ask(commands.PutJob(Job(name="another", schedule="@manually")))
    lab.write_unacknowledged()
    lab.crash()
    lab.sync(1)  # the vote
    lab.sync(1)  # the process
    assert not lab.agent.leading
    assert lab.agent.state.job_view("another") is None
    lab.sync()
    assert lab.agent.state.job_view("another") is not None


def test_the_log_is_one_unbroken_checksum_chain() -> None:
    """Each entry's CRC covers all earlier entries, and the indexes have no gap across terms and restarts."""
    lab = Lab().start()
    for n in range(5):
        lab.put(f"job{n}")
        lab.advance(1.3)
        lab.crash()
    lab.advance(1)
    crc, last = CHAIN_START, 0
    for index in sorted(lab.disk.log):
        row = lab.disk.log[index]
        assert row.index == last + 1
        crc, last = chain(crc, row.index, row.term, row.body), row.index
        assert row.crc == crc
    assert lab.agent.state.applied == LogPosition(last, lab.disk.log[last].term, crc)


# ---- compaction


def formed_disk(applied: int) -> Disk:
    """Return a disk with `applied` applied entries, all still in the log."""
    disk, crc = Disk(), CHAIN_START
    body = entries.encode(entries.Noop(START_WALL_US, START_WALL_US, 0))
    for index in range(1, applied + 1):
        crc = chain(crc, index, 1, body)
        disk.log[index] = LogRow(index, 1, crc, body)
    clock = f"{START_WALL_US} {START_WALL_US} 0 0"
    meta = {"applied": f"{applied} 1 {crc}", "cluster": CLUSTER, "clock": clock, "protocol": str(PROTOCOL)}
    disk.write([BallotRow(1, NODE), MemberRow(Lab().start().agent.state.members[1])])
    disk.write([MetaRow(key, value) for key, value in meta.items()])
    return disk


@pytest.mark.parametrize(("entries_kept", "cut"), [(2 * KEPT_ENTRIES - 50, False), (2 * KEPT_ENTRIES, True)])
def test_the_log_is_compacted_when_it_has_twice_as_many_entries_as_must_be_kept(entries_kept: int, cut: bool) -> None:
    """Old entries are deleted in bulk, not one by one. After a compaction, about `KEPT_ENTRIES` entries remain."""
    lab = Lab(disk=formed_disk(entries_kept)).start()
    for n in range(3):
        lab.put(f"job{n}", schedule="@manually")
    applied = lab.agent.state.applied.index
    assert applied > entries_kept
    if not cut:
        assert min(lab.disk.log) == 1
        return
    assert KEPT_ENTRIES <= len(lab.disk.log) <= KEPT_ENTRIES + 10
    assert max(lab.disk.log) == applied
    lab.crash()
    assert sorted(lab.agent.state.uids) == ["job0", "job1", "job2"]


# ---- crashes and restarts


def test_the_members_and_the_cluster_id_survive_restarts() -> None:
    lab = Lab().start()
    for _ in range(3):
        lab.crash()
    assert lab.agent.state.cluster == CLUSTER
    assert [one.node_id for one in lab.agent.state.members.values()] == [NODE]


@given(st.lists(st.sampled_from(("put", "edit", "delete", "sync", "half", "crash", "untold")), max_size=30))
@settings(max_examples=60)
def test_an_acknowledged_write_is_never_lost(scenario: list[str]) -> None:
    """After a crash at any point, acknowledged edits are still there, and deleted jobs stay deleted (P5)."""
    lab = Lab().start()
    lab.disk_answers = False
    for n, what in enumerate(scenario):
        match what:
            case "put":
                lab.ask(commands.PutJob(Job(name="brief", schedule="@manually", command=str(n))))
            case "edit":
                lab.ask(commands.PutJob(Job(name="lasting", schedule="@manually", command=str(n))))
            case "delete":
                lab.ask(commands.DeleteJob("brief"))
            case "sync":
                lab.sync()
            case "half":
                lab.sync(1)
            case _:
                if what == "untold":
                    lab.write_unacknowledged()
                lab.crash()
                lab.disk_answers = True
                lab.sync()
                lab.disk_answers = False
                assert_acknowledged_writes_survive(lab)


def assert_acknowledged_writes_survive(lab: Lab) -> None:
    """Check every response so far against the current state."""
    assert lab.agent.leading
    for call, reply in lab.answers.items():
        if not isinstance(reply, commands.JobResponse):
            continue
        if isinstance(lab.asked[call], commands.DeleteJob):
            assert lab.agent.state.job_name(reply.view.uid) is None
        elif reply.view.job.name == "lasting":
            assert lab.view("lasting").revision >= reply.view.revision


# ---- flow control


def leading_voter() -> tuple[Replication, Turn]:
    """A leader of term 1 with five entries, and a follower that has acknowledged three of them at second 1."""
    rows: list[LogRow] = []
    crc = CHAIN_START
    for index in range(1, 6):
        body = entries.encode(entries.Noop(index, 0, 0))
        crc = chain(crc, index, 1, body)
        rows.append(LogRow(index, 1, crc, body))
    raft = RaftState("a", LAN, PROTOCOL_SCHEMA, BallotRow(1, "a"), rows, LogPosition(0, 0, CHAIN_START))
    raft.rosters = [(0, frozenset("abc"))]
    leader, turn = Replication(raft), Turn(Instant(SECOND_US, 0))
    raft.become("candidate")
    leader.lead(turn)
    leader.follow({"b", "c"}, turn)
    leader.on_append_response("b", ack(ok=True, match=3, sent_us=900_000), turn)
    return leader, Turn(Instant(2 * SECOND_US, 0))


def ack(*, ok: bool, match: int, sent_us: int, last: int = 3) -> Appended:
    return Appended(term=1, ok=ok, match_index=match, sent_boot_us=sent_us, last_index=last)


def grow(leader: Replication) -> None:
    """Append one entry to the leader's log."""
    log = leader._raft.log
    body, index = entries.encode(entries.Noop(9, 0, 0)), log.last_index + 1
    assert log.take(LogRow(index, 1, chain(log.last_crc, index, 1, body), body))


def sent(leader: Replication, at_us: int) -> list[Append]:
    """Return the Append messages that the leader sends to follower b at `at_us`."""
    turn = Turn(Instant(at_us, 0))
    leader.send(turn, 0)
    _, wanted = turn.close(0)
    found = [one.message for one in wanted if isinstance(one, Send) and one.to == "b"]
    return [message for message in found if isinstance(message, Append)]


def test_the_leader_raises_the_election_timeout_before_it_starts_a_run_on_many_machines() -> None:
    """Before a run on 50 machines, the leader asks its followers to use a longer election timeout for ten seconds. A
    run on a few machines does not change the timeout."""
    leader, _ = leading_voter()

    def requested_at(second: int) -> int:
        at_us = second * SECOND_US
        leader.on_append_response("b", ack(ok=True, match=5, sent_us=at_us - 1000, last=5), Turn(Instant(at_us, 0)))
        return sent(leader, at_us)[-1].election_timeout_us

    leader.expect_runs(12, 2 * SECOND_US)
    assert requested_at(2) == idle_timeout_for(LAN)
    leader.expect_runs(50, 3 * SECOND_US)
    assert sent(leader, 3 * SECOND_US)[-1].election_timeout_us == 3 * SECOND_US
    leader.expect_runs(1, 4 * SECOND_US)
    assert [requested_at(second) for second in (4, 8, 12, 13)] == [3 * SECOND_US] * 3 + [idle_timeout_for(LAN)]


@pytest.mark.parametrize(
    ("voters", "confirms", "responds", "interval_us"),
    [
        ("abc", True, True, LAN.beat_us),
        ("ac", True, True, LAN.pause_us),
        ("a", True, True, LAN.pause_us),
        ("abc", False, True, LAN.append_us),
        ("ac", False, True, LAN.append_us),
        ("abc", True, False, LAN.append_us),
    ],
)
def test_the_leader_sends_append_messages_less_often_once_a_follower_confirms_its_timeout(
    voters: str, confirms: bool, responds: bool, interval_us: int
) -> None:
    """The leader tells each follower which election timeout to use. Only after a follower confirms it can the leader
    safely send `Append` messages less often."""
    leader, _ = leading_voter()
    leader._raft.rosters = [(0, frozenset(voters))]
    times_us = []
    for at_us in range(2 * SECOND_US, 6 * SECOND_US + 1, 50_000):
        for append in sent(leader, at_us):
            times_us.append(at_us)
            response = ack(ok=True, match=5, sent_us=at_us, last=5)
            # The short interval stays if the follower does not respond, or confirms no timeout.
            response = replace(response, election_timeout_us=append.election_timeout_us if confirms else 0)
            if responds or at_us < 5 * SECOND_US:
                leader.on_append_response("b", response, Turn(Instant(at_us + 1000, 0)))
    assert times_us[-1] - times_us[-2] == interval_us


def test_the_leader_limits_the_unacknowledged_entries_that_it_sends_to_a_slow_follower() -> None:
    """A follower with a slow disk responds to heartbeats at once, but has not yet stored the new entries. The leader
    sends it at most `IN_FLIGHT_MAX` messages with entries, and more only as it acknowledges them."""
    leader, turn = leading_voter()
    appends: list[Append] = []
    now_us = SECOND_US
    for _ in range(3 * IN_FLIGHT_MAX):
        now_us += 10_000
        grow(leader)
        appends += (new := sent(leader, now_us))
        for beat in new:
            if not beat.heads:
                leader.on_append_response("b", ack(ok=True, match=3, sent_us=beat.sent_boot_us, last=5), turn)
    assert len([one for one in appends if not one.heads]) >= 3
    loaded = [one for one in appends if one.heads]
    assert len(loaded) == IN_FLIGHT_MAX
    leader.on_append_response("b", ack(ok=True, match=loaded[1].heads[-1].index, sent_us=now_us, last=99), turn)
    (rest,) = sent(leader, now_us)
    assert [rest.heads[0].index, rest.heads[-1].index] == [loaded[-1].heads[-1].index + 1, leader._raft.log.last_index]
    grow(leader)
    assert [len(one.heads) for one in sent(leader, now_us)] == [1]
    grow(leader)
    assert not sent(leader, now_us)


@pytest.mark.parametrize("entry", [entries.Pause(True, 0), entries.Prune(1, 1)])
def test_a_large_backlog_of_entries_is_sent_in_several_append_messages(entry: entries.Entry) -> None:
    """A follower is 12,000 entries behind. A message holds at most 4,096 frames, one for each entry, so the leader
    sends several messages."""
    leader, _ = leading_voter()
    body, log = entries.encode(entry), leader._raft.log
    for index in range(log.last_index + 1, log.last_index + 12_001):
        log.take(LogRow(index, 1, chain(log.last_crc, index, 1, body), body))
    loaded = [one for one in sent(leader, SECOND_US) if one.heads]
    for append in loaded:
        assert_fits(append)
    assert [head.index for one in loaded for head in one.heads][-1] == log.last_index


def test_leadership_is_transferred_only_once_the_successor_has_the_whole_log() -> None:
    """A successor that lacks the latest entry would lose the election. The rate limit on transfers would then keep it
    from leading for five minutes."""
    leader, _ = leading_voter()
    grow(leader)
    (append, *_) = [one for one in sent(leader, SECOND_US) if one.heads]
    turn = Turn(Instant(SECOND_US, 0))
    leader.hand_over("b", turn)
    assert turn.close(0)[1] == []
    last = leader._raft.log.last_index
    leader.on_append_response("b", ack(ok=True, match=last, sent_us=append.sent_boot_us, last=last), turn)
    assert turn.close(0)[1] == [Send("b", TakeOver(leader._raft.term))]
    late = Turn(Instant(3 * SECOND_US, 0))
    leader.on_append_response("b", ack(ok=True, match=last, sent_us=append.sent_boot_us, last=last), late)
    assert late.close(0)[1] == []


def commit_while_silent(leader: Replication, entries_per_second: int, seconds: int) -> list[Append]:
    """Commit entries from second 1 on, and return the Append messages for follower b, which does not respond."""
    appends: list[Append] = []
    for now_us in range(SECOND_US, (1 + seconds) * SECOND_US, SECOND_US // entries_per_second):
        leader._raft.commit_index = leader._raft.log.last_index
        grow(leader)
        appends += sent(leader, now_us)
    return appends


@pytest.mark.parametrize("voters", ["abc", "ac", "a"])
@pytest.mark.parametrize("entries_per_second", [50, 500])
def test_a_silent_follower_gets_one_window_of_entries_and_then_only_probes(
    voters: str, entries_per_second: int
) -> None:
    """libzmq can abort a stopped agent whose receive queue is full. It may hold only 128 messages. Half of that must
    suffice until the connection times out, which takes up to 8.5 s in a large cluster."""
    leader, _ = leading_voter()
    leader._raft.rosters = [(0, frozenset(voters))]
    appends = commit_while_silent(leader, entries_per_second, seconds=9)
    assert len([append for append in appends if append.heads]) == IN_FLIGHT_MAX
    assert len(appends) <= 64
    assert appends[-1].sent_boot_us >= 10 * SECOND_US - LAN.beat_us


@pytest.mark.parametrize("received", [0, 5, IN_FLIGHT_MAX])
def test_a_follower_that_responds_to_a_probe_gets_exactly_the_entries_that_it_lacks(received: int) -> None:
    """Before its silence, the follower has received none, some or all of the Append messages in flight."""
    leader, _ = leading_voter()
    probe = commit_while_silent(leader, 50, seconds=5)[-1]
    last = 5 + received
    response = ack(ok=last == probe.prev_index, match=last, sent_us=probe.sent_boot_us, last=last)
    leader.on_append_response("b", response, Turn(Instant(6 * SECOND_US, 0)))
    indexes = [head.index for append in sent(leader, 6 * SECOND_US) for head in append.heads]
    assert indexes == list(range(last + 1, leader._raft.log.last_index + 1))


def test_the_leader_creates_a_snapshot_for_an_offline_follower_only_when_it_responds() -> None:
    """The entries that the follower lacks are compacted during its silence."""
    leader, _ = leading_voter()
    commit_while_silent(leader, 50, seconds=5)
    leader._raft.log.cut_through(100)

    def effects_for_follower(at_us: int) -> list[object]:
        turn = Turn(Instant(at_us, 0))
        leader.send(turn, 0)
        return [effect for effect in turn.close(0)[1] if isinstance(effect, Send | SendSnapshot) and effect.to == "b"]

    (probe,) = effects_for_follower(7 * SECOND_US)
    assert isinstance(probe, Send)
    leader.on_append_response(
        "b", ack(ok=False, match=5, sent_us=7 * SECOND_US, last=5), Turn(Instant(7 * SECOND_US, 0))
    )
    assert effects_for_follower(7 * SECOND_US) == [SendSnapshot("b", 1)]


def test_the_leader_resends_entries_whose_append_message_was_lost() -> None:
    """An `Append` message with new entries is lost. The follower notices the gap and rejects the next message, so the
    leader sends the entries again."""
    leader, turn = leading_voter()
    grow(leader)
    first = [one for one in sent(leader, SECOND_US) if one.heads]
    refused = ack(ok=False, match=first[0].prev_index, sent_us=SECOND_US, last=first[0].prev_index)
    leader.on_append_response("b", refused, turn)
    again = [one for one in sent(leader, SECOND_US + 1) if one.heads]
    assert [one.heads for one in again] == [one.heads for one in first]


# ---- a follower that has lost what it acknowledged


@pytest.mark.parametrize("ok", [True, False])
def test_a_follower_that_lost_acknowledged_entries_no_longer_counts_toward_the_majority(ok: bool) -> None:
    """A follower acknowledges entries, and later reports a shorter log. The leader ignores its further acknowledgments,
    informs it with a `Forgotten` message, and raises an alarm."""
    leader, turn = leading_voter()
    leader.on_append_response("b", ack(ok=ok, match=2, sent_us=1_500_000, last=2), turn)
    leader.on_append_response("b", ack(ok=True, match=5, sent_us=1_600_000, last=5), turn)
    found = leader.progress("b")
    assert found is not None
    assert (found.match_index, found.forgotten_index, found.acked_sent_us) == (0, 3, SECOND_US)
    leader.send(turn, 0)
    _, wanted = turn.close(0)
    assert [one.message for one in wanted if isinstance(one, Send) and one.to == "b"] == [
        Forgotten(term=1, match_index=3)
    ]
    assert [one.code for one in wanted if isinstance(one, Alarm)] == ["amnesia"]


@pytest.mark.parametrize(
    "reply",
    [
        ack(ok=False, match=2, sent_us=1_000_000, last=2),
        ack(ok=False, match=1, sent_us=1_500_000, last=8),
        ack(ok=True, match=2, sent_us=1_500_000, last=3),
    ],
    ids=["sent before we knew", "other entries follow", "an old append again"],
)
def test_the_leader_does_not_conclude_from_an_ambiguous_reply_that_a_follower_lost_entries(reply: Appended) -> None:
    """A follower has acknowledged entry 3. Then the leader gets a reply that only seems to contradict that, such as a
    delayed one. The leader still counts the entry as stored on that follower."""
    leader, turn = leading_voter()
    # The reply may be delayed, or belong to a repeated `Append`. The follower may also have extra entries from an old
    # leader, or be too old to report its last index.
    leader.on_append_response("b", reply, turn)
    found = leader.progress("b")
    assert found is not None
    assert (found.match_index, found.forgotten_index) == (3, 0)


@pytest.mark.parametrize(
    ("sender", "message", "is_accepted"),
    [
        ("b", Forgotten(term=1, match_index=6), True),
        ("b", Forgotten(term=1, match_index=5), False),
        ("b", Forgotten(term=2, match_index=6), False),
        ("c", Forgotten(term=1, match_index=6), False),
    ],
)
def test_a_follower_accepts_a_report_of_its_lost_entries_only_from_the_current_leader(
    sender: str, message: Forgotten, is_accepted: bool
) -> None:
    """A leader sends a `Forgotten` message to a follower that has lost entries which it had acknowledged. The follower
    checks the sender, and that its log really lacks those entries."""
    leader, _ = leading_voter()
    raft = leader._raft
    raft.become("follower")
    raft.leader = "b"
    assert Follower(raft).has_forgotten(sender, message) is is_accepted


# ---- terms


def effects_of(turn: Turn) -> tuple[list[object], list[str]]:
    """Return the rows that a turn writes, and the codes of its alarms."""
    rows = list(turn.rows)
    return rows, [one.code for one in turn.close(0)[1] if isinstance(one, Alarm)]


def test_a_leader_steps_down_when_a_follower_responds_with_a_higher_term() -> None:
    leader, turn = leading_voter()
    leader.on_append_response("b", replace(ack(ok=False, match=0, sent_us=SECOND_US), term=2), turn)
    assert (leader._raft.role, effects_of(turn)) == ("follower", ([BallotRow(2, "")], []))


def test_a_candidate_gives_up_when_a_voter_responds_with_a_higher_term() -> None:
    leader, turn = leading_voter()
    raft = leader._raft
    raft.become("follower")
    raft.become("candidate")
    Election(raft, lambda _: 0, lambda: 0).on_vote_reply("b", VoteReply(term=2, granted=False), turn)
    assert (raft.role, effects_of(turn)) == ("follower", ([BallotRow(2, "")], []))


def test_a_leader_raises_an_alarm_about_another_leader_of_its_term_and_does_not_follow_it() -> None:
    leader, turn = leading_voter()
    message = sent(leader, 2 * SECOND_US)[0]
    assert not Follower(leader._raft).append("b", message, turn)
    assert (leader._raft.role, effects_of(turn)) == ("leader", ([], ["two_leaders"]))


# ---- two machines


def sole_voter(*, learner_at: int) -> Replication:
    """Return the only voter, leading with five durable entries, and with a learner that has `learner_at` of them."""
    leader, turn = leading_voter()
    leader._raft.rosters = [(0, frozenset("a"))]
    leader._raft.commit_index = leader._raft.durable_index = 5
    leader.on_append_response("b", ack(ok=True, match=learner_at, sent_us=990_000, last=learner_at), turn)
    return leader


def commit(leader: Replication, at_us: int) -> int:
    """Make one more entry durable on the leader, and return the commit index."""
    grow(leader)
    leader._raft.durable_index += 1
    leader.count_copies(at_us)
    return leader._raft.commit_index


def test_the_only_voter_waits_a_moment_for_its_learner() -> None:
    """An entry is committed when the learner acknowledges it, or after 50 ms without the acknowledgment."""
    leader = sole_voter(learner_at=5)
    first_us = 2 * SECOND_US + 1_000
    assert commit(leader, first_us) == 5
    sent(leader, first_us)
    assert leader.next_wakeup(first_us) == first_us + LEARNER_TIMEOUT_US
    turn = Turn(Instant(first_us + 4_000, 0))
    leader.on_append_response("b", ack(ok=True, match=6, sent_us=first_us, last=6), turn)
    assert leader._raft.commit_index == 6
    assert commit(leader, first_us + 5_000) == 6
    leader.count_copies(first_us + 5_000 + LEARNER_TIMEOUT_US)
    assert leader._raft.commit_index == 7


def test_the_only_voter_does_not_wait_for_an_offline_learner() -> None:
    """The learner counts as offline after three heartbeat intervals without a response."""
    leader = sole_voter(learner_at=5)
    assert commit(leader, 2 * SECOND_US + OFFLINE_BEATS * LAN.append_us + 1) == 6


def test_the_only_voter_does_not_wait_for_a_new_or_lagging_learner() -> None:
    leader = sole_voter(learner_at=5)
    leader.follow(set(), Turn(Instant(2 * SECOND_US, 0)))
    leader.follow({"b"}, Turn(Instant(2 * SECOND_US, 0)))
    assert commit(leader, 2 * SECOND_US) == 6
    assert commit(sole_voter(learner_at=4), 2 * SECOND_US) == 6


def test_a_leader_without_other_replicas_commits_an_entry_at_once() -> None:
    """A leader that is the only voter normally waits briefly for its learner. With no learner, it commits at once and
    sets no timer."""
    leader = sole_voter(learner_at=5)
    leader.follow(set(), Turn(Instant(2 * SECOND_US, 0)))
    assert commit(leader, 2 * SECOND_US) == 6
    assert leader.next_wakeup(2 * SECOND_US) is None


def test_a_leader_with_other_voters_does_not_wait_for_learners() -> None:
    """A leader that is the only voter waits briefly for its learner before it commits an entry. Once a second voter has
    the entry, the leader commits it without the learner."""
    leader = sole_voter(learner_at=5)
    assert commit(leader, 2 * SECOND_US) == 5
    leader._raft.rosters.append((6, frozenset("ac")))
    leader.on_append_response("c", ack(ok=True, match=6, sent_us=SECOND_US, last=6), Turn(Instant(2 * SECOND_US, 0)))
    assert leader._raft.commit_index == 6
