"""Failures are grouped by their status and their error line, without what varies between runs."""

import pytest

from meshcron.domain.problem_groups import cause_of, grouped

REFUSED = "connection to db1 refused"


def failure(job, status="failed", exit_code=1, output=REFUSED):
    return job, cause_of(status, exit_code, f"starting {job}\n{output}\n{job} took 1 s\n")


def groups_of(*failures):
    groups, alone = grouped(failures, lambda one: one[0], lambda one: one[1])
    return [(one.cause[:3], one.jobs, len(one.items)) for one in groups], [job for job, _ in alone]


def test_the_largest_group_comes_first_and_the_other_failures_keep_their_order():
    timeouts = [failure(job, "timeout", None) for job in "abc"]
    assert groups_of(failure("z", "lost"), *timeouts, *map(failure, "gfedd"), failure("y", output="")) == (
        [(("failed", 1, REFUSED), tuple("defg"), 5), (("timeout", None, REFUSED), tuple("abc"), 3)],
        ["z", "y"],
    )


@pytest.mark.parametrize(
    "third",
    [failure("a"), failure("c", "lost"), failure("c", output="connection to db2 refused")],
)
def test_a_group_needs_three_different_jobs_with_the_same_cause(third):
    assert groups_of(failure("a"), failure("b"), third) == ([], ["a", "b", third[0]])


@pytest.mark.parametrize("fields", [{"output": "3 rows copied"}, {"status": "success"}, {"status": "skipped"}])
def test_only_failures_with_an_error_line_are_grouped(fields):
    assert groups_of(*(failure(job, **fields) for job in "abc")) == ([], list("abc"))


def test_a_group_with_different_exit_codes_names_none():
    failures = [failure(job, exit_code=code) for job, code in zip("abc", (255, 12, 255), strict=True)]
    assert groups_of(*failures) == ([(("failed", None, REFUSED), tuple("abc"), 3)], [])


@pytest.mark.parametrize(
    ("line", "one", "other"),
    [
        ("{} ERROR cannot connect", "2026-12-31 23:59:59,999", "2027-01-01 00:00:00,004"),
        ("{}:ERROR:root:cannot connect", "2026-12-31 23:59:59,999", "2027-01-01 00:00:00,004"),
        ("{}-sync-ERROR cannot connect", "2026-12-31 23:59:59,999", "2027-01-01 00:00:00,004"),
        ("{} rsync: Connection refused (111)", "2026/12/31 23:59:59 [998]", "2027/01/01 00:00:00 [1002]"),
        ('time="{}" level=error msg=refused', "2026-12-31T23:59:59.25+01:00", "2027-01-01T00:00:00Z"),
        ("{}: connection refused", "Dec 31 23:59:59 nas sync[998]", "Jan  1 00:00:00 nas sync[1002]"),
        ("{} UTC 2026: upload failed", "Wed Dec 30 23:59:59", "Thu Dec 31 00:00:00"),
        ("[{} +0000] upload failed", "31/Dec/2026:23:59:59", "01/Jan/2027:00:00:00"),
        ("{}: upload failed", "31.12.2026 23:59", "01.01.2027 00:00"),
        ("{}: upload failed", "23:59:59", "00:00:00"),
        ("/usr/bin/sync[{}]: connection refused", "998", "1002"),
        ("error: no rows for {}.", "2026-12-31", "2027-01-01"),
        ("curl: (7) Failed to connect to db1 port 80 after {} ms: Couldn't connect to server", "0", "62"),
        ("curl: (28) Operation timed out after {} milliseconds with 0 bytes received", "5000", "5002"),
        ("request failed (took={}ms)", "0.5", "62.25"),
    ],
)
def test_dates_times_pids_and_milliseconds_split_no_group(line, one, other):
    failures = [failure(job, output=line.format(part)) for job, part in zip("abc", (one, other, other), strict=True)]
    assert groups_of(*failures) == ([(("failed", 1, line.format(one)), tuple("abc"), 3)], [])


@pytest.mark.parametrize(
    "template",
    [
        *("db{}", "10.0.0.{}", "10.0.0.12:{}", "port 54{}", "[::1]:{}", "[fd00::10:20:{}]", "10:20:{}:aa:bb:cc"),
        *("host-{}ms", "{}ms.example.org", "[Errno {}]", "HTTP 5{}", "/backup/2026-12-{}", "/data/day=2026-12-{}"),
        *("2026/12/{}/dump", "dump-2026-12-{}", "2026-12-{}.tar", "2026-12-{}-full", "2026-12-31T10:20:{}.tar"),
        *("http://db1/report?day=2026-12-{}", "/photos/scan[{}].png", "port [54{}]"),
    ],
)
def test_hosts_ports_paths_and_error_numbers_split_a_group(template):
    lines = [f"cannot use {template.format(number)}: failed" for number in (11, 11, 12)]
    assert groups_of(*(failure(job, output=line) for job, line in zip("abc", lines, strict=True))) == ([], list("abc"))
