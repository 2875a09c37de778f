"""The largest possible entry of each kind, given the limits of the code that proposes it, fits into the log.

A leader exits if its own entry is too large, and so would the next leader. A new entry kind needs a row here.
"""

from __future__ import annotations

from typing import Any, get_args

import pytest
from msgspec.structs import replace

from meshcron.api.access.settings import HEADER_BYTES_MAX
from meshcron.core.catalog.state.notice_queues import ERROR_CHARS_MAX
from meshcron.core.chunks import ENTRY_ITEMS_BYTES, chunked, json_bytes
from meshcron.core.due_ticks import COUNT_MOST
from meshcron.core.leader import notifier, reports, sleep_watch
from meshcron.core.leader.clock_watch import CLOCKS_MAX
from meshcron.core.leader.machine_watch import MACHINES_MAX
from meshcron.core.leader.member_changes import MEMBER_TEXT_MAX
from meshcron.core.leader.placement import overlap
from meshcron.core.leader.scheduling import overdue, pairing, reboots, scheduler
from meshcron.core.leader.standalone import exchange, watch
from meshcron.core.leader.wake import waker
from meshcron.core.ledger.voters import SIZES
from meshcron.domain.commands import Ping
from meshcron.domain.constants import OUTPUT_TAIL_BYTES
from meshcron.domain.field_types import LINE_CHARS_MAX
from meshcron.domain.health import Problem
from meshcron.domain.invitations import Use
from meshcron.domain.model import JOB_BYTES_MAX, RESOURCE_BYTES_MAX, Ending, Job, Member, Resource, Token, Usage
from meshcron.domain.notices import NAMES_MAX, Outage
from meshcron.domain.rollbacks import Rollback
from meshcron.formats import entries
from meshcron.formats.entries import ENTRY_BYTES_MAX, Entry, Intent
from meshcron.formats.messages import JobReports, Report, ResultItem, StartedItem
from meshcron.formats.pending import ParentRun
from meshcron.formats.wake import RUNS_MAX, Wake
from meshcron.migrations import health
from meshcron.net.codec import CLUSTER_LETTERS_MAX, INTEGER_MAX, MESSAGE_BYTES_MAX
from meshcron.service.schema.fields import NAME_BYTES_MAX, TAG_CHANGES_MAX
from meshcron.service.schema.forms import RUN_ENV_BYTES_MAX
from meshcron.text.values import TAG_BYTES_MAX

WORST = "\x01"
"""The character with the longest JSON encoding: six bytes."""

MEMBERS = MESSAGE_BYTES_MAX // 200
"""The maximum number of members: about as many as fit into one Welcome message."""

NUMBER = 10**7
"""The highest member number, after ten million members have joined and left."""

INDEX = 10**12 - 1
"""The highest log index, and so the highest job uid or manual run number: a thousand entries a second for thirty years.
"""

INSTANT = 253_402_300_799_000_000
"""The last second of the year 9999."""

RUN = f"{INDEX}-b{NUMBER}-{INTEGER_MAX}"
"""The longest run id, which is that of a @reboot run."""

ID = "f" * 32
CALL = "c" * 64
ONCE = entries.Once("f" * 64, INSTANT)
TEXT = WORST * MEMBER_TEXT_MAX
NAME = "\u00e4" * (NAME_BYTES_MAX // 2)
MEMBER = Member(
    node_id=TEXT, name=TEXT, number=NUMBER, public_key=TEXT, priority=INTEGER_MAX, can_vote=False, started=INTEGER_MAX
)
TOKEN = Token(
    id=TEXT, name=TEXT, role="operator", sha256=TEXT, created_wall_us=INTEGER_MAX, expires_wall_us=INTEGER_MAX
)
ENV = {f"A{n:03}": '"' * (RUN_ENV_BYTES_MAX // 256 - 4) for n in range(256)}
"""The largest environment of a manual run. No allowed character takes more than two bytes in JSON."""

MAIL = "\u00e4" * LINE_CHARS_MAX

PROBLEM = Problem(
    kind="failure",
    status="timeout",
    run_id=RUN,
    execution_id=ID,
    machine=NAME,
    reason=WORST * health.REASON_CHARS_MAX,
    due_wall_us=INSTANT,
    ended_wall_us=INSTANT,
)

JOB = Job(name="job", schedule="@daily", command="")
JOB = replace(JOB, command="x" * (JOB_BYTES_MAX - json_bytes(replace(JOB, command="x")) + 1))

INTENT = Intent(
    INDEX,
    INDEX,
    NUMBER,
    INSTANT,
    1000,
    "schedule",
    INSTANT,
    INSTANT,
    (NUMBER,) * (MEMBERS // 2),
    INSTANT,
    RUN,
    f"retry|{ID}",
    "x" * 100,
    ENV,
    (NUMBER,) * (MEMBERS // 2),
)
SHORT_INTENT = Intent(2, 2, 0, INSTANT, 1, "schedule", INSTANT, INSTANT, (1,))
TAIL = Ending(
    exit_code=None,
    signal=INTEGER_MAX,
    finished_wall_us=INTEGER_MAX,
    output_tail=WORST * 2 * OUTPUT_TAIL_BYTES,
    output_bytes=INTEGER_MAX,
    output_truncated=True,
    usage=Usage(reports.USAGE_MAX, reports.USAGE_MAX),
)
RESULT = reports.bounded(
    ResultItem(
        execution_id=WORST * reports.ID_CHARS_MAX,
        kind="timeout",
        reason=WORST * 2 * reports.REASON_CHARS_MAX,
        started_wall_us=INTEGER_MAX,
        success=True,
        ending=TAIL,
        has_warning=True,
    )
)
SHORT_RESULT = ResultItem(execution_id="", kind="lost")


def intents(items: list[Intent]) -> list[Entry]:
    cut = chunked(items, json_bytes, ENTRY_ITEMS_BYTES)
    return [entries.Intents(INSTANT, INSTANT, INSTANT, tuple(some), CALL, ONCE) for some in cut]


def results(item: ResultItem) -> Entry:
    """Return a Results entry with as many copies of the item as fit."""
    count = max(1, ENTRY_ITEMS_BYTES // json_bytes(item))
    return entries.Results(INSTANT, (item,) * count, TEXT)


LARGEST: dict[type[Any], list[Entry]] = {
    entries.Noop: [entries.Noop(INSTANT, INSTANT, INSTANT)],
    entries.Formed: [entries.Formed(TEXT, MEMBER, (TOKEN, TOKEN))],
    entries.Recovered: [entries.Recovered(MEMBER, INSTANT, INTEGER_MAX)],
    entries.LedgerSet: [entries.LedgerSet("embedded")],
    entries.MemberPut: [entries.MemberPut(MEMBER, (TOKEN, TOKEN), NUMBER, ONCE, INSTANT, expired=True)],
    entries.MemberTags: [entries.MemberTags((entries.Described(NUMBER, {"a": "x" * (ENTRY_ITEMS_BYTES - 30)}, {}),))],
    entries.MemberStarted: [
        entries.MemberStarted(
            number=NUMBER, start=INTEGER_MAX, cluster_us=INSTANT, wall_us=INSTANT, uids=(INDEX,) * reboots.JOBS_MAX
        )
    ],
    entries.MemberRemove: [entries.MemberRemove(NUMBER, INSTANT, CALL)],
    entries.Roster: [entries.Roster((TEXT,) * (SIZES[0] + 1))],
    entries.HandOver: [entries.HandOver(TEXT, INSTANT)],
    entries.Dissolve: [entries.Dissolve(WORST * CLUSTER_LETTERS_MAX)],
    entries.ProtocolVersion: [entries.ProtocolVersion(INTEGER_MAX)],
    entries.JobPut: [
        entries.JobPut(
            job=JOB,
            seen_revision=INDEX,
            seen_cursor_wall_us=INSTANT,
            wall_us=INSTANT,
            cursor_wall_us=INSTANT,
            next_wall_us=INSTANT,
            call=CALL,
            once=ONCE,
        )
    ],
    entries.JobDelete: [entries.JobDelete(INDEX, INDEX, CALL, ONCE)],
    entries.Intents: [
        *intents([INTENT] * 20),
        *intents([INTENT]),
        *intents([SHORT_INTENT] * 10_000),
    ],
    entries.Started: [entries.Started((StartedItem(ID, INTEGER_MAX),) * reports.STARTED_ITEMS_MAX)],
    entries.Results: [results(RESULT), results(SHORT_RESULT)],
    entries.Skip: [
        entries.Skip(
            uid=INDEX,
            revision=INDEX,
            epoch=NUMBER,
            from_wall_us=INSTANT,
            to_wall_us=INSTANT,
            count=COUNT_MOST,
            late=True,
            reason="x" * 100,
            next_wall_us=INSTANT,
            lost=True,
        )
    ],
    entries.Queued: [
        entries.Queued(
            uid=INDEX,
            revision=INDEX,
            epoch=NUMBER,
            tick_wall_us=INSTANT,
            next_wall_us=INSTANT,
            kind="replace",
            trigger="catch_up",
            run_id=RUN,
            pending_key=f"child|{RUN}",
            env=ENV,
            node_id=TEXT,
            call=CALL,
            once=ONCE,
        )
    ],
    entries.Reseat: [entries.Reseat(((INDEX, INDEX, NUMBER, INSTANT, INSTANT),) * scheduler.SLICE)],
    entries.Paired: [  # the first one after an upgrade adds a run for each parent
        entries.Paired(
            uid=INDEX,
            run_id=RUN,
            added=(ParentRun(INDEX, "x" * 28, INSTANT, INSTANT, "schedule", False, INSTANT),) * pairing.RUNS_MAX,
            dropped=tuple(range(pairing.RUNS_MAX)),
            due_wall_us=INSTANT,
            logical_time="x" * 28,
        )
    ],
    entries.StopEntry: [
        entries.StopEntry((ID,) * overlap.STOPS_MAX, (RUN,) * overlap.STOPS_MAX, kill=True),
        entries.StopEntry((ID,) * MEMBERS, (RUN,), kill=True, call=CALL, once=ONCE),
    ],
    entries.Pause: [entries.Pause(True, INSTANT, CALL, ONCE)],
    entries.PingUrlSet: [entries.PingUrlSet(INDEX, "f" * 64, INSTANT, ONCE)],
    entries.Pinged: [
        entries.Pinged(
            uid=INDEX,
            revision=INDEX,
            epoch=NUMBER,
            cluster_us=INSTANT,
            wall_us=INSTANT,
            ping=Ping("end", 255, "f" * 64, WORST * OUTPUT_TAIL_BYTES, OUTPUT_TAIL_BYTES + 1),
            cursor_wall_us=INSTANT,
            next_wall_us=INSTANT,
        )
    ],
    entries.PingsMissed: [
        entries.PingsMissed(
            uid=INDEX,
            revision=INDEX,
            epoch=NUMBER,
            cluster_us=INSTANT,
            wall_us=INSTANT,
            from_wall_us=INSTANT,
            to_wall_us=INSTANT,
            count=INTEGER_MAX,
            reason=TEXT,
            next_wall_us=INSTANT,
        )
    ],
    entries.LocalTicks: [
        entries.LocalTicks(
            INSTANT,
            INSTANT,
            INSTANT,
            (entries.LocalTick(INDEX, INDEX, NUMBER, INSTANT, INSTANT, INSTANT, False, False),) * watch.JOBS_PER_CHECK,
        )
    ],
    entries.LocalRuns: [
        entries.LocalRuns(
            INSTANT,
            TEXT,
            INTEGER_MAX,
            (JobReports(INDEX, INDEX, (Report("skipped", reason="x" * exchange.REPORTS_BYTES_MAX),), 0),),
        )
    ],
    entries.HoldersSilent: [entries.HoldersSilent(INSTANT, ((INDEX, NUMBER),) * watch.JOBS_PER_CHECK)],
    entries.Prune: [entries.Prune(INDEX, INTEGER_MAX, INSTANT, True, CALL, ONCE)],
    entries.TagsAssigned: [
        entries.TagsAssigned("f" * 32, {str(n): '"' * TAG_BYTES_MAX for n in range(TAG_CHANGES_MAX)}, ONCE)
    ],
    entries.JobRename: [entries.JobRename(INSTANT, INSTANT, NAME, CALL, ONCE)],
    entries.TokenPut: [entries.TokenPut(replace(TOKEN, name=NAME), CALL, ONCE)],
    entries.SignOut: [entries.SignOut("e" * 64, "f" * 16, INSTANT)],
    entries.DeviceRenew: [entries.DeviceRenew("f" * 16, INSTANT)],
    entries.TokenRevoke: [entries.TokenRevoke(WORST * HEADER_BYTES_MAX, CALL, ONCE)],
    entries.ResourcePut: [entries.ResourcePut(Resource("calendar", NAME, '"' * RESOURCE_BYTES_MAX), CALL, ONCE)],
    entries.ResourceDelete: [entries.ResourceDelete("calendar", NAME, CALL, ONCE)],
    entries.InvitationUse: [entries.InvitationUse(ID, Use(NAME, "k" * 40, INSTANT), CALL, ONCE)],
    entries.Overdue: [
        entries.Overdue(INSTANT, (entries.OverdueItem(ID, "late", "x" * 100),) * notifier.CHECKS_MAX),
    ],
    entries.JobsOverdue: [
        entries.JobsOverdue(INSTANT, (entries.OverdueJob(INDEX, INDEX, ID, INDEX, False),) * overdue.ITEMS_MAX)
    ],
    entries.ProblemsDerived: [entries.ProblemsDerived(((INDEX, PROBLEM),) * health.PROBLEMS_PER_ENTRY, False)],
    entries.JobSuspended: [entries.JobSuspended(INSTANT, INDEX, INDEX, "suspended", NAME, WORST * ERROR_CHARS_MAX)],
    entries.RollbackFound: [
        entries.RollbackFound(
            INSTANT,
            Rollback(voter=NAME, until_wall_us=INSTANT, decided_wall_us=INSTANT, found_wall_us=INSTANT, replica=NAME),
        )
    ],
    entries.TakenOver: [entries.TakenOver(INSTANT, NAME, NAME)],
    entries.JobResumed: [entries.JobResumed(INSTANT, INDEX, INDEX, False)],
    entries.SummaryDue: [entries.SummaryDue(NAME, INSTANT, INSTANT)],
    entries.NoticeTry: [entries.NoticeTry(INSTANT, ((NAME, MAIL),) * notifier.ADDRESSES_MAX)],
    entries.NoticeOutcome: [
        entries.NoticeOutcome(
            INSTANT,
            ((ID, NAME, MAIL, WORST * ERROR_CHARS_MAX),) * notifier.OUTCOMES_MAX,
            ((ID, (MAIL,)),) * notifier.OUTCOMES_MAX,
        )
    ],
    entries.MachineStates: [
        entries.MachineStates(
            INSTANT,
            INSTANT,
            ((TEXT, INSTANT),) * MACHINES_MAX,
            (TEXT,) * MACHINES_MAX,
            Outage(number=INSTANT, sender=TEXT, since_wall_us=INSTANT, offline=(TEXT,) * NAMES_MAX),
        ),
        entries.MachineStates(INSTANT, INSTANT, clocks=((TEXT, 3 * TEXT + "x" * 100),) * CLOCKS_MAX),
    ],
    entries.MachinesAsleep: [
        entries.MachinesAsleep(
            INSTANT,
            heard=((ID, INSTANT),) * sleep_watch.MACHINES_MAX,
            awake=(ID,) * sleep_watch.MACHINES_MAX,
            stopped=(ID,) * sleep_watch.MACHINES_MAX,
            started=(ID,) * sleep_watch.MACHINES_MAX,
        )
    ],
    entries.MachinesWake: [
        entries.MachinesWake(
            (entries.WakeItem(Wake(NUMBER, INSTANT, INSTANT, (RUN,) * RUNS_MAX), INSTANT, (NUMBER,) * 200),)
            * waker.MACHINES_MAX,
            ONCE,
            (NUMBER,) * MEMBERS,
        )
    ],
    entries.ClockStep: [entries.ClockStep(INSTANT, INSTANT, INSTANT, INSTANT)],
}


def test_the_table_of_largest_possible_entries_covers_every_entry_kind() -> None:
    assert LARGEST.keys() == set(get_args(Entry))
    assert all(isinstance(entry, kind) for kind, some in LARGEST.items() for entry in some)


@pytest.mark.parametrize("kind", LARGEST, ids=lambda kind: kind.__name__)
def test_the_largest_entry_of_each_kind_fits_into_the_log(kind: type[Any]) -> None:
    assert max(len(entries.encode(entry)) for entry in LARGEST[kind]) <= ENTRY_BYTES_MAX
