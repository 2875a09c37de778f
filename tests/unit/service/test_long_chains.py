"""The work for a chain of jobs is proportional to its length."""

from __future__ import annotations

from itertools import pairwise
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from meshcron.service.actions.job_sets import JobSet
from meshcron.service.health.status import Statuses
from tests.unit.api.api_fake import NOW_US, FakeCluster

LENGTH = 200
NAMES = [f"job-{number}" for number in range(LENGTH)]
LINKS = list(pairwise(NAMES))


@pytest.mark.parametrize("order", [1, -1], ids=["parents first", "children first"])
@pytest.mark.parametrize(("disabled", "note"), [(False, ""), (True, "paused because job-0 is disabled")])
def test_a_list_looks_up_each_parent_once(order, disabled, note):
    cluster = FakeCluster()
    cluster.add_job(NAMES[0], disabled=disabled)
    for parent, name in LINKS:
        cluster.add_job(name, schedule="@manually", parent_jobs=(parent,))
        cluster.views[name] = replace(cluster.views[name], next_wall_us=None)
    children = [cluster.named(name) for name in NAMES[1:]]
    cluster.named = Mock(wraps=cluster.named)
    statuses = Statuses(cluster, cluster.member_views(), NOW_US)
    assert {statuses.of(child).note for child in children[::order]} == {note}
    assert cluster.named.call_count == len(LINKS)


def job_set(cluster, parents):
    jobs = JobSet(cluster.service(), "", parents)
    for at, (name, names) in enumerate(parents.items()):
        jobs.add(at, {"name": name, "command": "true", "schedule": "@manually", "parent_jobs": names})
    return jobs


def groups(jobs):
    return [[wanted.job.name for wanted in group] for group in jobs.changed()]


def test_a_set_is_checked_and_ordered_without_walking_the_ancestors_of_each_job():
    jobs = job_set(FakeCluster(), {name: [parent] for parent, name in reversed(LINKS)} | {NAMES[0]: []})
    jobs._parents = Mock(wraps=jobs._parents)
    jobs.reject_cycles()
    assert (jobs.errors, groups(jobs)) == ([], [[name] for name in NAMES])
    assert jobs._parents.call_count <= 2 * LENGTH


def test_a_job_is_stored_after_an_ancestor_even_if_the_job_between_them_is_not_in_the_set():
    cluster = FakeCluster()
    cluster.add_job("top")
    cluster.add_job("middle", parent_jobs=("top",))
    assert groups(job_set(cluster, {"bottom": ["middle"], "top": [], "other": []})) == [["top", "other"], ["bottom"]]


def test_only_the_jobs_in_a_cycle_are_rejected():
    jobs = job_set(FakeCluster(), {"above": [], "a": ["above", "b"], "b": ["a"], "below": ["b"]})
    jobs.reject_cycles()
    assert [error["name"] for error in jobs.errors] == ["a", "b"]
