"""Crontabs of cronie and BusyBox, and texts that only look like crontabs.

The expectations for cronie come from src/entry.c, src/env.c and src/do_command.c of its release 1.7.2. Its later source
also reads `fri-sun`. tests/integration/cli/test_busybox_crond.py compares schedules with the real BusyBox.
"""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from meshcron.core.schedule.schedule import parse
from meshcron.text.cron import crontab
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import FakeCluster
from tests.unit.api.samples import imported

ANACRONTAB = "SHELL=/bin/sh\n# period delay name command\n1\t5\tdaily\tnice tidy\n@monthly 15 cron.monthly report -a\n"


def planned(admin: Client, cron: str, line: str, **more: Any) -> dict[str, Any]:
    return imported(admin, f"{line}\n", **{"user": "root", "cron": cron} | more)[-1]


@pytest.mark.parametrize(
    ("cron", "line", "schedule", "command"),
    [
        ("cronie", "0 3 * * mon,sat-sun x", "0 3 * * mon,6-7", "x"),
        ("cronie", "0 3 * * fri-sun x", "0 3 * * 5-7", "x"),
        ("cronie", "0 3 1 * 4-0 x", "0 3 1 * 4-7", "x"),
        ("cronie", "0~30 3 * * * x", "H(0-30) 3 * * *", "x"),
        ("cronie", "~ ~5 20~ * mon~fri x", "H H(0-5) H(20-31) * H(1-5)", "x"),
        ("cronie", "0~9,20-40/10 3 * * * x", "20,30,40,H(0-9) 3 * * *", "x"),
        ("cronie", "0 3 * * * -n  x -n", "0 3 * * *", "x -n"),
        ("cronie", "-@daily -n x", "@daily", "x"),
        ("cronie", "-*/5 * * * * x", "*/5 * * * *", "x"),
        ("cronie", r"@daily a\\b \%F", "@daily", r"a\\b %F"),
        ("busybox", r"0 3 * * * date +%F \%T", "0 3 * * *", r"date +%F \%T"),
        ("busybox", "0 22-2 * * * x", "0 0-2,22,23 * * *", "x"),
        ("busybox", "0 3 */2 * * x", "0 3 2-30/2 * *", "x"),
        ("busybox", "0 3 13 * 0-6 x", "0 3 13 * *", "x"),
        ("busybox", "0 3 13 * */3 x", "0 3 13 * 0,3,6", "x"),
        ("busybox", "5 3 * nov-feb fri-mon x", "5 3 * 1,2,11,12 0,1,5,6", "x"),
        ("busybox", "0 3 * * * curl host/#top", "0 3 * * *", "curl host/"),
        ("busybox", "@daily curl host/#top", "@daily", "curl host/#top"),
        ("busybox", "0 3 * * * a \\\n  b", "0 3 * * *", "a   b"),
    ],
)
def test_cronie_and_busybox_lines_are_imported_by_their_own_rules(
    admin: Client, cron: str, line: str, schedule: str, command: str
) -> None:
    """Each line yields the expected schedule and command, and a second import recognizes the job."""
    job = planned(admin, cron, line)["job"]
    assert (job.get("schedule"), job.get("command"), job.get("payload")) == (schedule, command, None)
    assert planned(admin, cron, line)["kind"] == "same"


@pytest.mark.parametrize(
    ("cron", "line", "kind", "why"),
    [
        ("cronie", "30~0 3 * * * x", "error", "the lower value first"),
        ("cronie", "0~30/5 3 * * * x", "error", "cannot be the minute"),
        ("cronie", "0 3 * * fri#2 x", "error", "cannot be the day of week"),
        ("cronie", "0 3 * * * -q x", "error", "a single -n"),
        ("cronie", "0 3 * * * -n  -n x", "error", "a single -n"),
        ("cronie", "-0 3 * * * x", "error", "only in the crontabs of root"),
        ("cronie", "0 22-2 * * * x", "left", "runs backward"),
        ("cronie", "0 3 * * fri-sun x", "job", "cronie 1.7.2 and older do not run"),
        ("cronie", "~ 3 * * * x", "job", "one value per job"),
        ("busybox", "0 3 * * 7 x", "error", "use 0-6"),
        ("busybox", "0 3 */40 * * x", "left", "selects no day"),
        ("busybox", "RATE=5", "error", "set the variable in the commands"),
        ("busybox", "30 2 * * * x", "job", "may skip or repeat this time"),
        ("debian", "@daily x\n@monthly 15 cron.monthly y", "error", "anacrontab"),
    ],
)
def test_import_plan_explains_dialect_specific_errors_and_differences(
    admin: Client, cron: str, line: str, kind: str, why: str
) -> None:
    found = planned(admin, cron, line, user="alice")
    assert (found["kind"], why in str(found["remarks"])) == (kind, True), found


def test_variables_and_concurrency_follow_the_cron_dialect(admin: Client) -> None:
    text = "A=\"'a' \"\nPATH=/opt/bin # ours\n@daily x"
    cronie, busybox = planned(admin, "cronie", text)["job"], planned(admin, "busybox", text.partition("\n")[2])["job"]
    assert (cronie["env"], cronie.get("concurrency")) == ({"A": "'a' ", "PATH": "/opt/bin # ours"}, None)
    assert (busybox["env"], busybox.get("concurrency")) == ({"PATH": "/opt/bin"}, "forbid")


def test_cronie_ignores_an_unfinished_last_line(admin: Client) -> None:
    lines = imported(admin, "@daily root a\n@daily root b", cron="cronie")
    assert ["does not run today" in str(line["remarks"]) for line in lines] == [False, True]


@pytest.mark.parametrize(
    ("cron", "line"),
    [
        ("busybox", "0 3 * * * date +%F"),
        ("busybox", "A=1\n0 3 */2 * * x"),
        ("busybox", "0 3 13 * 0-6 x"),
        ("cronie", "SHELL=/bin/bash\n@daily -n x"),
    ],
)
def test_importing_a_crontab_line_again_in_another_cron_dialect_creates_no_second_job(
    admin: Client, cluster: FakeCluster, cron: str, line: str
) -> None:
    """A line from cronie or BusyBox was mistakenly imported by the rules of Debian's cron. Importing it again with the
    right rules recognizes the existing job, and prints a warning."""
    name = planned(admin, "debian", line)["job"]["name"]
    head, end, last = line.rpartition("\n")
    taken = f"{head}{end}{crontab.TAKEN_OVER}{last}"
    # With `--take-over`, the line is left to cron.
    plans = [planned(admin, cron, line), planned(admin, cron, line, take_over=True), planned(admin, cron, taken)]
    assert [one["kind"] for one in plans] == ["same", "left", "differs"]
    assert all(f"{name} was imported by Debian's rules" in str(one["remarks"]) for one in plans)
    assert list(cluster.views) == [name]


def test_a_correct_job_whose_command_sets_the_umask_is_not_called_misread(admin: Client) -> None:
    """Beside an old agent, an import puts the umask into the command."""
    line = "0 3 * * * date +%F"
    name = planned(admin, "busybox", line)["job"]["name"]
    admin("PATCH", f"/v1/jobs/{name}", {"umask": None, "command": "umask 022; date +%F"})
    taken = planned(admin, "busybox", f"{crontab.TAKEN_OVER}{line}")
    assert taken["remarks"][0] == f"{name} is disabled, so nothing runs this line. Try: meshcron enable {name}"


@pytest.mark.parametrize("line", ["5-55/10 3 * * Mon-Fri x", "*/5 * * * 0-6 x", "0 3 * */3 */2 x", "0 3 1,15 * 3 x"])
@pytest.mark.parametrize("cron", ["cronie", "busybox"])
def test_line_that_means_the_same_in_all_cron_dialects_is_recognized_as_already_imported(
    admin: Client, cron: str, line: str
) -> None:
    planned(admin, "debian", line, timezone="UTC")
    again = planned(admin, cron, line, timezone="UTC", take_over=True)
    assert (again["kind"], "rules" in str(again["remarks"])) == ("same", False)


@pytest.mark.parametrize(
    "text", [ANACRONTAB, "\ufeff" + ANACRONTAB.replace("\n", "\r\n"), "7 10 w a b c d", "@daily 0 a b"]
)
@pytest.mark.parametrize("user", ["", "root"])
def test_an_anacrontab_is_refused(admin: Client, cluster: FakeCluster, text: str, user: str) -> None:
    response = admin("POST", "/v1/import", {"crontab": text, "user": user})
    assert (response.status, "is an anacrontab" in str(response.json), cluster.views) == (400, True, {})


@pytest.mark.parametrize(
    "comment",
    [
        "# *  *  *  *  * user-name command to be executed",
        "# *  *  *  *  * user-name  command to be executed",
        "# * * * * * <command to execute>",
        "# 0 5 * * 1 tar -zcf /var/backups/home.tgz /home/",
    ],
)
@pytest.mark.parametrize("user", ["", "root"])
def test_example_comments_in_stock_crontabs_are_not_imported_as_jobs(admin: Client, comment: str, user: str) -> None:
    lines = imported(admin, f"{comment}\n# 0 5 * * 1 root tar\n", user=user)
    assert [(line["line"], line["kind"]) for line in lines] == [(2, "off")]


FRAGMENTS = ["* ", "1 ", "* * * * ", "@daily ", "sun", "-n ", "PATH=", *"*-/,07#=%~\\'\" \t\r\n\0²x"]


@pytest.mark.slow
@seed(36)
@given(st.lists(st.sampled_from(FRAGMENTS), max_size=30), st.booleans())
def test_any_text_parses_into_valid_jobs_or_explained_errors_in_each_dialect(
    fragments: list[str], system: bool
) -> None:
    for dialect in crontab.DIALECTS:
        for line in crontab.read("".join(fragments), system=system, dialect=dialect):
            assert parse(line.schedule, name="a") if line.command else line.why or line.kind == "setting"
