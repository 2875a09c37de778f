"""The titles and text of notifications."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import DAY_US, SECOND_US
from meshcron.domain.event_types import EventType
from meshcron.domain.notices import Message, Notice
from meshcron.runtime.notify.text import Formatter, headline, ordinal, plain

NOW_US = 1_893_456_000 * SECOND_US
"""2030-01-01T00:00:00Z."""

FAILED = Notice(event="failure", job="backup", at_wall_us=NOW_US, agent="db1")


def rendered(*notices: Notice, page: str = "", timezone: str = "") -> tuple[str, str]:
    found = Formatter(lambda: page).render(Message(id="m", receiver="ops", notices=notices), timezone)
    return found.title, found.text


def test_several_notices_are_combined_into_one_message() -> None:
    """The title counts the notices. For each notice, the text gives the reason and the last lines of output, if there
    are any."""
    output = "1\n2\n3\n4\n"
    title, text = rendered(
        replace(FAILED, reason="no space", output_tail=output, execution_id="x1"),
        Notice(event="recovery", job="mail", at_wall_us=NOW_US),
        replace(FAILED, job="sync", count=3),
        timezone="Europe/Berlin",
    )
    assert title == "2 jobs failed, mail recovered"
    assert text == (
        "backup failed on db1.\n"
        "Reason: no space\n"
        "When: Tue 1 Jan, 01:00 CET\n"
        "\n"
        "Last lines of its output:\n"
        "  2\n"
        "  3\n"
        "  4\n"
        "\n"
        "Read more: meshcron output backup x1\n"
        "\n"
        "sync failed on db1.\n"
        "When: Tue 1 Jan, 01:00 CET\n"
        "This was the 3rd time in a row.\n"
        "Read more: meshcron history sync\n"
        "\n"
        "mail recovered.\n"
        "When: Tue 1 Jan, 01:00 CET\n"
        "Read more: meshcron history mail\n"
    )


RECOVERED = replace(FAILED, event="recovery", status="success")
OUTDATED = "backup recovered (before its latest problem)."
DOWN = Notice(event="machine_down", job="", at_wall_us=NOW_US, agent="db1")


@pytest.mark.parametrize(
    ("notices", "headlines"),
    [
        ((FAILED, RECOVERED), ["backup failed on db1.", "backup recovered."]),
        ((RECOVERED, FAILED), ["backup failed on db1.", OUTDATED]),
        ((RECOVERED, replace(FAILED, job="sync")), ["sync failed on db1.", "backup recovered."]),
        (
            (RECOVERED, replace(FAILED, event="missed"), replace(FAILED, event="late")),
            ["backup did not run on db1.", "backup is late on db1.", OUTDATED],
        ),
        (
            (RECOVERED, replace(FAILED, run_id="1-m2-backfill", backfill_wall_us=1)),
            ["A backfill of backup failed on db1.", "backup recovered."],
        ),
        (
            (replace(DOWN, event="machine_up"), DOWN, FAILED),
            ["backup failed on db1.", "db1 is back online.", "db1 is offline."],
        ),
    ],
)
def test_failures_come_first_without_making_a_job_or_machine_look_healthy(
    notices: tuple[Notice, ...], headlines: list[str]
) -> None:
    assert [block.partition("\n")[0] for block in rendered(*notices)[1].split("\n\n")] == headlines


def test_a_summary_lists_failed_and_skipped_jobs() -> None:
    """The summary starts with the number of all runs, and gives a reason next to each job."""
    day = Notice(
        event="digest", job="", at_wall_us=NOW_US, count=82, started_wall_us=NOW_US - DAY_US, finished_wall_us=NOW_US
    )
    assert rendered(day)[0] == "Summary: 82 runs, all succeeded"
    failed = replace(day, job="backup", status="failed", count=3, reason="no space")
    title, text = rendered(day, failed, replace(failed, job="sync", status="skipped", count=1, reason="agent down"))
    assert title == "Summary: 82 runs, 1 job failed"
    assert text == (
        "82 runs from Mon 31 Dec, 00:00 UTC to Tue 1 Jan, 00:00 UTC.\n"
        "\n"
        "Failed:\n"
        "  backup, 3 times: no space\n"
        "\n"
        "Skipped:\n"
        "  sync: machine offline\n"
        "\n"
        "Read more: meshcron history --problems\n"
    )


@pytest.mark.parametrize(
    ("event", "status", "expected"),
    [
        ("failure", "timeout", "backup timed out on db1"),
        ("failure", "lost", "backup was lost on db1"),
        ("missed", "skipped", "backup did not run on db1"),
        ("long", "running", "backup is taking longer than usual on db1"),
    ],
)
def test_the_headline_names_the_job_the_event_and_the_machine(event: EventType, status: str, expected: str) -> None:
    """The headline uses the same terms as the web UI."""
    assert headline(replace(FAILED, event=event, status=status)) == expected


@pytest.mark.parametrize(
    ("reason", "expected"),
    [
        ("its agent is gone", "backup may have run on db1"),
        ("its agent was removed", "backup may have run on db1"),
        ("no ping within 30 min", "backup did not run on db1"),
    ],
)
def test_a_run_that_was_lost_before_its_start_was_reported_may_have_run(reason: str, expected: str) -> None:
    """The missing ping of a monitor is the exception."""
    assert headline(replace(FAILED, event="missed", status="lost", reason=reason)) == expected


def test_a_test_notification_names_its_sender() -> None:
    """Every agent that can become the leader sends its own test notification, so the recipient must be able to tell
    them apart."""
    assert rendered(Notice(event="test", job="", at_wall_us=NOW_US, agent="db1")) == (
        "Test from db1",
        "db1 can reach the receiver ops. Notifications about jobs arrive here.\n",
    )


def test_a_link_leads_to_the_run_or_the_job() -> None:
    """Job names are percent-encoded in the link."""
    formatter = Formatter(lambda: "http://one.lan:8080")
    assert formatter.url(replace(FAILED, job="a/b ü")) == "http://one.lan:8080/ui/jobs/a%2Fb%20%C3%BC"
    assert formatter.url(replace(FAILED, run_id="r", execution_id="x")) == "http://one.lan:8080/ui/runs/r?of=x"


def test_output_is_shown_without_control_sequences() -> None:
    """Color codes and terminal titles are removed, and tabs are expanded."""
    assert plain("\x1b]0;title\x07\x1b[1;31mred\x1b[0m\tand\x08 more\r") == "red     and more"


@pytest.mark.parametrize(
    ("output", "lines"),
    [
        ("copying\n\r 10%\r 50%\r 70%\nrsync: no space\n", ["copying", " 70%", "rsync: no space"]),
        ("10%\r50%\r", ["50%"]),
        ("10%\r\x1b[K50%\r\r\nstopped\r\n", ["50%", "stopped"]),
        ("one\r\n\r\ntwo\r\n", ["one", "", "two"]),
    ],
)
def test_only_the_last_step_of_a_progress_bar_is_shown(output: str, lines: list[str]) -> None:
    _, text = rendered(replace(FAILED, output_tail=output))
    shown = text.partition("Last lines of its output:\n")[2].partition("\n\nRead more")[0]
    assert shown.split("\n") == [f"  {line}" for line in lines]


def test_ordinal_numbers_get_their_english_suffix() -> None:
    assert [ordinal(count) for count in (2, 3, 4, 11, 12, 21, 113)] == [
        "2nd",
        "3rd",
        "4th",
        "11th",
        "12th",
        "21st",
        "113th",
    ]


def test_the_title_of_a_summary_counts_skipped_jobs() -> None:
    """No job failed, but one was skipped, so the title must not say that all runs succeeded."""
    day = Notice(event="digest", job="", at_wall_us=NOW_US, count=82)
    skipped = replace(day, job="sync", status="skipped", count=3, reason="agent down")
    assert rendered(day, skipped)[0] == "Summary: 82 runs, 1 job skipped"


@pytest.mark.parametrize(("count", "bytes_max"), [(1, None), (2, None), (1, 300)])
def test_a_notification_quotes_the_error_line_even_if_the_output_is_shortened(count, bytes_max):
    output = "tar: write: No space left on device\n" + "copied a file\n" * 100
    notices = (replace(FAILED, reason="killed by signal 9", output_tail=output),) * count
    text = Formatter(lambda: "").render(Message(id="m", receiver="ops", notices=notices), "", bytes_max).text
    assert "Reason: killed by signal 9 (out of memory?)\nError: tar: write: No space left on device\n" in text


def test_a_title_counts_a_job_once_even_if_it_has_notices_from_several_machines() -> None:
    missed = replace(FAILED, event="missed")
    everywhere = [replace(missed, agent=agent) for agent in ("n1", "n2", "n3")]
    others = [replace(missed, job=job) for job in ("a", "b", "c")]
    down = [Notice(event="machine_down", job="", at_wall_us=NOW_US, agent=agent) for agent in ("n1", "n2")]
    assert rendered(*everywhere, *others, *down)[0] == "4 jobs did not run, 2 machines are offline"
    assert rendered(*everywhere)[0] == "backup did not run on 3 machines"
    assert rendered(FAILED, replace(FAILED, agent="db2", status="timeout"))[0] == "backup failed on 2 machines"
    assert rendered(*[replace(FAILED, event="success")] * 2)[0] == "backup succeeded on db1"
    assert rendered(*[replace(FAILED, event="recovery", agent=one) for one in "ab"])[0] == "backup recovered"
    assert rendered(down[0], down[0])[0] == "n1 is offline"


@pytest.mark.parametrize(("agent", "title"), [("n2", "Check the clock of n2"), ("", "Check the clock of each machine")])
def test_a_clock_notification_says_which_clock_to_check(agent, title):
    notice = Notice(event="clock", job="", at_wall_us=NOW_US, agent=agent, reason="it is wrong")
    text = f"{title}.\nReason: it is wrong\nWhen: Tue 1 Jan, 00:00 UTC\nRead more: meshcron status\n"
    assert rendered(notice) == (title, text)


def test_the_notification_of_a_skipped_run_points_to_the_history_instead_of_the_output():
    missed = replace(FAILED, event="missed", status="skipped", execution_id="x1")
    assert rendered(missed)[1].endswith("Read more: meshcron history backup\n")


@pytest.mark.parametrize(
    ("timezone", "times"), [("", ["01:00 CET", "09:00 JST", "00:00 UTC"]), ("UTC", ["00:00 UTC"] * 3)]
)
def test_times_are_in_the_zone_of_each_job_unless_the_receiver_has_one(timezone: str, times: list[str]) -> None:
    notices = [replace(FAILED, timezone=zone) for zone in ("Europe/Berlin", "Asia/Tokyo", "")]
    lines = rendered(*notices, timezone=timezone)[1].splitlines()
    assert [line[-9:] for line in lines if line.startswith("When:")] == times


def test_a_notification_uses_utc_if_the_sending_machine_lacks_the_time_zone_of_the_job() -> None:
    assert "When: Tue 1 Jan, 00:00 UTC\n" in rendered(replace(FAILED, timezone="Europe/Atlantis"))[1]


@pytest.mark.parametrize("sequence", ["\x1b(B\x1b[m", "\x1b[1;31m", "\x1b]0;title\x07", "\x1b7"])
def test_no_part_of_a_terminal_sequence_remains_in_output(sequence: str) -> None:
    assert plain(f"done{sequence}\tok") == "done    ok"
