"""The outline of a long message."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.notices import OVERDUE, Message, Notice
from meshcron.runtime.notify.draft import Draft
from meshcron.runtime.notify.text import Formatter, size

PAGE = "http://one.lan"
REFUSED, FULL = "psql: connection to db1 refused", "tar: No space left on device"


def failed(job: str, error: str = REFUSED) -> Notice:
    output = f"{job} starts\n{error}\ndone\n"
    notice = Notice(event="failure", job=job, at_wall_us=1, run_id=job, agent="web1")
    return replace(notice, status="failed", exit_code=2, output_tail=output)


def recovered(job: str) -> Notice:
    return Notice(event="recovery", job=job, at_wall_us=1, status="success")


def message(*notices: Notice) -> Message:
    return Message(id="m", receiver="ops", notices=notices)


def body(*notices: Notice, bytes_max: int | None = None, page: str = PAGE) -> str:
    text = Draft(message(*notices), page, "").render(bytes_max).text
    assert bytes_max is None or size(text) <= bytes_max
    return text


NAMES = [f"job{n:02}" for n in range(40)]
OUTAGE = (*map(failed, NAMES), failed("archive", FULL))
OUTLINE = (
    f"40 jobs failed on web1\nError: {REFUSED}\nJobs: {', '.join(NAMES)}\nRead more: {PAGE}/ui/runs/job39\n\n"
    f"archive failed on web1\nError: {FULL}\nRead more: {PAGE}/ui/runs/archive\n\n"
)


def test_a_long_message_has_each_error_once_with_its_jobs_and_a_link() -> None:
    assert body(*OUTAGE, bytes_max=2000) == f"{OUTLINE}Overview: {PAGE}/ui/\n"
    assert body(*OUTAGE, bytes_max=2000, page="").endswith("meshcron history archive\n\nOverview: meshcron status\n")


def test_without_a_size_limit_all_details_follow_the_outline() -> None:
    assert body(*OUTAGE) == f"{OUTLINE}Details:\n\n{Formatter(lambda: PAGE).render(message(*OUTAGE)).text}"


def test_a_message_that_fits_and_has_no_group_has_no_outline() -> None:
    """A backfill joins no group, because its job has not failed."""
    notices = (*OUTAGE[-3:], replace(failed("old"), backfill_wall_us=1))
    assert body(*notices, bytes_max=2000) == Formatter(lambda: PAGE).render(message(*notices)).text


@pytest.mark.parametrize("bytes_max", [160, 250, 500, 1024, 4095, 8000])
def test_both_errors_and_a_link_fit_into_small_messages(bytes_max: int) -> None:
    text = body(*(recovered(f"other{n}") for n in range(40)), *OUTAGE, bytes_max=bytes_max)
    assert [part for part in (REFUSED, FULL, f"{PAGE}/ui/") if part not in text] == []


@pytest.mark.parametrize(("bytes_max", "errors"), [(4000, 40), (2000, 29)])
def test_of_many_different_errors_as_many_are_shown_as_fit_beside_all_names(bytes_max: int, errors: int) -> None:
    text = body(*(failed(name, f"{name}: connection refused here") for name in NAMES), bytes_max=bytes_max)
    assert (text.count("failed on web1\n"), text.count("connection refused here\n")) == (40, errors)


def test_an_outline_shows_pauses_reasons_and_which_recoveries_still_hold() -> None:
    paused = replace(failed("c"), paused_after="3 failed runs in a row")
    notices = (recovered("a"), failed("a"), failed("b"), paused, failed("d", "hello"), *map(recovered, "bxy"))
    assert body(*notices).partition("Details:")[0] == (
        f"3 jobs failed on web1 (1 paused)\nError: {REFUSED}\nJobs: a, b, c\nRead more: {PAGE}/ui/runs/c\n\n"
        f"d failed on web1\nReason: exit code 2\nRead more: {PAGE}/ui/runs/d\n\n"
        "a recovered (before its latest problem)\n\n"
        "3 jobs recovered\nJobs: b, x, y\n\n"
    )


@pytest.mark.parametrize(
    ("machines", "start"),
    [
        (["nas"], f"10 jobs failed on nas\nError: {FULL}\nJobs: "),
        (["nas", "db2", "db1"], f"10 jobs failed on db1, db2, nas\nError: {FULL}\nJobs: "),
        (["d", "c", "b", "a"], f"10 jobs failed on 4 machines\nError: {FULL}\nMachines: a, b, c, d\nJobs: "),
        ([""], f"10 jobs failed\nError: {FULL}\nJobs: "),
    ],
)
def test_a_group_names_its_machines(machines: list[str], start: str) -> None:
    notices = (replace(failed(NAMES[n], FULL), agent=machines[n % len(machines)]) for n in range(10))
    assert body(*notices, bytes_max=500).startswith(start)


@pytest.mark.parametrize("bytes_max", [None, 8000, 2000, 300])
@pytest.mark.parametrize(
    ("problem", "headline"),
    [
        (failed("backup"), "backup failed on web1"),
        (failed("backup", "no line that looks like a cause"), "backup failed on web1"),
        (Notice(event="missed", job="backup", at_wall_us=1), "backup did not run"),
        (Notice(event="machine_down", job="", at_wall_us=1, agent="db1"), "db1 is offline"),
    ],
)
def test_a_problem_comes_before_the_successes_that_preceded_it(
    problem: Notice, headline: str, bytes_max: int | None
) -> None:
    successes = (replace(recovered(name), event="success") for name in NAMES[20:])
    lines = body(*map(recovered, NAMES[:20]), *successes, problem, bytes_max=bytes_max).splitlines()
    assert next(line for line in lines if not line.endswith(":")).rstrip(".") == headline


def test_an_outline_of_overdue_jobs_says_how_to_stop_the_reminders() -> None:
    notices = (Notice(event="missed", job=name, at_wall_us=1, status=OVERDUE) for name in NAMES)
    assert "job39 is overdue\nTo stop the reminders: meshcron acknowledge job39\n" in body(*notices, bytes_max=4000)


def test_the_title_that_replaces_a_rejected_message_has_no_output() -> None:
    assert Draft(message(*OUTAGE), PAGE, "", is_title_only=True).render().text == "41 jobs failed\n"


def test_many_recoveries_are_one_list() -> None:
    expected = f"40 jobs recovered\nJobs: {', '.join(NAMES)}\n\nOverview: {PAGE}/ui/\n"
    assert body(*map(recovered, NAMES), bytes_max=2000) == expected
