"""Failures are grouped by their status, exit code and error line."""

import pytest

from meshcron.domain.problem_groups import Cause, cause_of, grouped

REFUSED = "connection to db1 refused"


def failure(job, status="failed", exit_code=1, output=REFUSED):
    return job, cause_of(status, exit_code, f"starting {job}\n{output}\n{job} took 1 s\n")


def groups_of(*failures):
    groups, alone = grouped(failures, lambda one: one[0], lambda one: one[1])
    return [(one.cause, one.jobs, len(one.items)) for one in groups], [job for job, _ in alone]


def test_the_largest_group_comes_first_and_the_other_failures_keep_their_order():
    timeouts = [failure(job, "timeout", None) for job in "abc"]
    assert groups_of(failure("z", exit_code=2), *timeouts, *map(failure, "gfedd"), failure("y", output="")) == (
        [(Cause("failed", 1, REFUSED), tuple("defg"), 5), (Cause("timeout", None, REFUSED), tuple("abc"), 3)],
        ["z", "y"],
    )


@pytest.mark.parametrize(
    "third",
    [failure("a"), failure("c", "lost"), failure("c", exit_code=2), failure("c", output="connection to db2 refused")],
)
def test_a_group_needs_three_different_jobs_with_exactly_the_same_cause(third):
    assert groups_of(failure("a"), failure("b"), third) == ([], ["a", "b", third[0]])


@pytest.mark.parametrize("fields", [{"output": "3 rows copied"}, {"status": "success"}, {"status": "skipped"}])
def test_only_failures_with_an_error_line_are_grouped(fields):
    assert groups_of(*(failure(job, **fields) for job in "abc")) == ([], list("abc"))
