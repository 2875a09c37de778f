"""Tests that the outcome check notices a wrong outcome in a cluster.

Each case plays a story, and judges its record as if the user had asked for something else, or had seen something else.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache

import pytest

from tests.simulation.outcomes.check.judging import judge
from tests.simulation.outcomes.playing import play
from tests.simulation.outcomes.record import Record
from tests.simulation.outcomes.story import parse

STORY = """
machine web1 role=web
machine web2 role=web
job each second=10 lasts=8
job child parents=each on=web1
job retried second=12 on=web1 retries=1 retry_delay=10
job failing second=40 on=web1
23:58:05 fail retried
23:58:50 power_cut 50 web2
23:59:30 fail failing
00:00:05 slow retried 70
00:01:50 misplace each
00:01:51 rename_in_file child
00:01:52 pause_machines 5 role=db
"""


@cache
def correct() -> Record:
    record = play(parse(STORY))
    assert judge(record).violations == []
    return record


def found(record):
    return {(one.rule, one.job) for one in judge(record).violations}


@pytest.mark.parametrize(
    ("job", "options", "rule"),
    [
        ("each", "on=web1", "machine"),
        ("each", "tags=role=web:1", "twice"),
        ("each", "max_parallel=1", "overlap"),
        ("each", "catch_up=skip", "unwanted"),
        ("each", "start_deadline=10", "condition"),
        ("each", "only_if=check", "condition"),
        ("each", "starts_at=23:58:30", "unwanted"),
        ("child", "when=failure", "condition"),
        ("retried", "retries=0", "twice"),
        ("retried", "retry_delay=20", "condition"),
        ("retried", "retry_delay=1", "late"),
        ("retried", "needs=web2", "condition"),
        ("retried", "timeout=30", "unstopped"),
        ("retried", "concurrency=queue", "overlap"),
        ("retried", "overdue_after=20", "never"),
        ("failing", "retries=1", "dropped"),
        ("failing", "pause_after=1", "unstopped"),
        ("failing", "skip=tomorrow", "unwanted"),
    ],
)
def test_the_check_notices_that_an_option_was_ignored(job, options, rule):
    wanted = parse(f"job {job} {options}").jobs[job]
    requests = [
        replace(request, options=request.options | wanted) if request.options and request.job == job else request
        for request in correct().requests
    ]
    assert (rule, job) in found(replace(correct(), requests=requests))


def test_the_check_notices_a_machine_that_does_not_catch_up_even_if_the_user_is_notified():
    record = correct()
    [late] = (one for one in record.processes if one.machine == "web2" and 60 < one.at < 120)
    alert = replace(record.notifications[0], at=late.at, job="each", event="missed")
    processes = [one for one in record.processes if one is not late]
    assert ("dropped", "each") in found(
        replace(record, processes=processes, notifications=[*record.notifications, alert])
    )


def test_the_check_notices_a_failure_without_an_alert():
    assert found(replace(correct(), notifications=[])) == {("never", "failing")}


def test_the_check_notices_an_alert_without_a_failure():
    alerts = [*correct().notifications, replace(correct().notifications[0], job="retried")]
    assert found(replace(correct(), notifications=alerts)) == {("false alert", "retried")}


def test_the_check_notices_a_failed_job_that_needs_no_attention():
    statuses = [replace(one, needs_attention=False) for one in correct().statuses]
    assert found(replace(correct(), statuses=statuses)) == {("green", "failing")}


def test_the_check_notices_a_job_that_needs_attention_after_it_has_recovered():
    last = [replace(one, needs_attention=True) for one in correct().statuses if one.job == "failing"][-1]
    assert found(replace(correct(), statuses=[*correct().statuses, last])) == {("red", "failing")}


@pytest.mark.parametrize(
    ("action", "subject"), [("misplace", "each"), ("rename_in_file", "child"), ("pause_machines", "role=db")]
)
def test_a_mistake_that_the_cluster_accepts_is_noticed(action, subject):
    requests = [replace(request, error="") if request.action == action else request for request in correct().requests]
    assert found(replace(correct(), requests=requests)) == {("accepted", subject)}
