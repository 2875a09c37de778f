"""Stored reasons never change: these are the texts that released agents write, parse and compare."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.core.catalog.waiting import store
from meshcron.core.leader.placement import intents, overlap
from meshcron.domain.model import AWAITS_AGENT, Status
from meshcron.domain.pauses import Paused
from meshcron.domain.reasons import Reason, explained, reason_of, reworded, shortlist
from meshcron.domain.results import problem_of
from meshcron.formats.messages import AGENT_WAS_AWAY, ORDER_TOO_LATE
from tests.unit.api.api_fake import FakeCluster

CODES = {
    "agent down": (Reason.AGENT_DOWN, "missed"),
    "agent down: it starts when the agent is back": (Reason.AGENT_DOWN, "missed"),
    "agent down for longer than start_deadline (2 s)": (Reason.AGENT_DOWN, "missed"),
    "agent down: a later run makes up for it": (Reason.AGENT_DOWN_SUPERSEDED, ""),
    "its agent is no member any more": (Reason.NOT_A_MEMBER, "missed"),
    "missed: nobody could run it in time; a run for a past time has delayed the job": (Reason.LEFT_UNDONE, "missed"),
    "missed: nobody could run it in time; its only run was skipped (paused)": (Reason.LEFT_UNDONE, "missed"),
    "stopped: the job was moved to @at 2030-01-31T03:00:00Z": (Reason.STOPPED, ""),
    "its agent was removed": (Reason.AGENT_GONE, ""),
    "its agent is gone": (Reason.AGENT_SILENT, ""),
    "the machine restarted": (Reason.MACHINE_RESTARTED, ""),
    "its process is gone and left no exit status": (Reason.NO_EXIT_STATUS, ""),
    "no agent matches its tags": (Reason.NO_MATCHING_AGENT, "missed"),
    "missed: nobody could run it in time": (Reason.MISSED, "missed"),
    "missed: a later tick makes up for it": (Reason.MISSED_SUPERSEDED, ""),
    "recovered": (Reason.CLUSTER_RECOVERED, "missed"),
    "late": (Reason.LATE, "missed"),
    "late: the agent was away": (Reason.LATE, "missed"),
    "late: no free slot in time": (Reason.LATE, "missed"),
    "late: no free slot in time; paused has the most slots (56 of 64)": (Reason.LATE, "missed"),
    "late: too many runs wait for a slot": (Reason.LATE, "missed"),
    "late: no free slot in time; user paused has 48 of 64 slots": (Reason.LATE, "missed"),
    "missed: nobody could run it in time; sync has the most slots (7 of 8)": (Reason.MISSED, "missed"),
    "missed: a later tick makes up for it; sync has the most slots (7 of 8)": (Reason.MISSED_SUPERSEDED, ""),
    "lock db was held by backup on db1": (Reason.LOCK, "missed"),
    "lock paused was held by paused on db1": (Reason.LOCK, "missed"),
    "it waited for lock db until it was too late to start": (Reason.LOCK, "missed"),
    "overlap: the last run is still open": (Reason.OVERLAP, ""),
    "paused until 2030-01-31 14:00 UTC by anna": (Reason.PAUSED, ""),
    "role=web is paused by anna": (Reason.PAUSED, ""),
    "blackout Mon-Fri 08:00-18:00": (Reason.BLACKOUT, ""),
    "calendar closed: site=a is paused": (Reason.CALENDAR, ""),
    "stopped": (Reason.STOPPED, ""),
    "waiting for nas": (Reason.WAITING, ""),
    "gave up waiting for only_if (exit code 1: a=b is paused): start_deadline is 1 h": (Reason.CONDITION, "missed"),
    "replaced by a later run while waiting for nas": (Reason.SUPERSEDED, ""),
    "not started: the run failed on db1": (Reason.ROLLOUT_FAILED, ""),
    "": (Reason.OTHER, ""),
}


def skipped(reason):
    cluster = FakeCluster()
    cluster.add_job("job")
    return replace(cluster.add_execution("job", Status.SKIPPED), reason=reason)


def test_each_stored_reason_text_maps_to_the_expected_reason_code_and_notification_event():
    assert {text: (reason_of(text), problem_of(skipped(text))) for text in CODES} == CODES


def test_the_test_cases_cover_the_reasons_that_meshcron_gives_for_skipping_a_run():
    written = {AWAITS_AGENT, AGENT_WAS_AWAY, ORDER_TOO_LATE, store.REPLACED, overlap.OVERLAP}
    assert written | {intents.NO_MATCH, intents.NO_MEMBER, Paused("role=web", by="anna").words} <= CODES.keys()


@pytest.mark.parametrize("tag", ["latency=low", "latest=yes", "recovered=no"])
def test_a_run_that_is_skipped_because_its_tag_is_paused_does_not_count_as_missed(tag):
    """The reason for the skip contains the tag, and these tags make it look like the reason of a missed run. It is
    still recognized as a pause."""
    final = skipped(Paused(tag).words)
    assert (reason_of(final.reason), problem_of(final)) == (Reason.PAUSED, "")


@pytest.mark.parametrize(
    ("stored", "shown"),
    [
        ("killed by signal 9", "killed by signal 9 (out of memory?)"),
        ("exit code 137", "killed by signal 9 (out of memory?), exit code 137"),
        ("exit code 139; disk full", "killed by signal 11 (segmentation fault), exit code 139; disk full"),
        ("killed by signal 6; was lost: recovered", "killed by signal 6 (aborted); was lost: recovered"),
        ("was lost: its agent is gone", "was lost: the machine stopped responding"),
        ("exit code 1; was lost: its agent is gone", "exit code 1; was lost: the machine stopped responding"),
    ],
)
def test_the_reasons_of_killed_and_lost_runs_are_displayed_with_an_explanation(stored, shown):
    assert explained(stored) == shown


@pytest.mark.parametrize(
    "text", ["", "exit code 9", "exit code 255", "killed by signal 10", "calendar a; exit code 137"]
)
def test_reasons_without_an_explanation_are_shown_as_stored(text):
    assert explained(text) == text


def test_displayed_reasons_contain_no_outdated_term():
    outdated = ("agent", "make", "tick", "away", "nobody", "still open")
    assert [text for text in map(reworded, CODES) if any(term in text for term in outdated)] == []


@pytest.mark.parametrize(
    ("stored", "shown"),
    [
        ("agent down for longer than start_deadline (2 s)", "machine offline for longer than start_deadline (2 s)"),
        ("exit code 1; was lost: its agent was removed", "exit code 1; was lost: the machine was removed"),
        ("was lost: its agent is gone", "was lost: the machine stopped responding"),
        ("stopped", "cancelled: the job was disabled, or the run was killed or replaced"),
        ("recovered=no is paused by anna", "recovered=no is paused by anna"),
        ("calendar a; agent down", "calendar a; agent down"),
    ],
)
def test_rewording_a_reason_for_display_keeps_its_details_and_names(stored, shown):
    assert reworded(stored) == shown


@pytest.mark.parametrize(
    ("items", "expected"),
    [("", ""), ("a", "a"), ("ab", "a, b"), ("abc", "a, b and 1 more"), ("a" * 1202, "a, a and 1200 more")],
    ids=["empty", "one", "full", "one too many", "thousands"],
)
def test_a_shortlist_counts_the_items_that_it_omits(items: str, expected: str) -> None:
    assert shortlist(list(items), 2) == expected


def test_a_shortlist_groups_the_digits_of_its_count_on_request() -> None:
    assert shortlist(["a"] * 1202, 2, groups_digits=True) == "a, a and 1,200 more"
