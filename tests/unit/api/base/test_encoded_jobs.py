"""The cache of the job list: what outdates a job, and the limits of its memory.

tests/simulation/test_cached_job_list.py compares whole lists after random changes.
"""

from __future__ import annotations

import inspect
import json
from typing import get_args, get_type_hints
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from meshcron.api.base import encoded_jobs
from meshcron.api.base.encoded_jobs import EncodedJobs
from meshcron.api.base.job_list import JobLists
from meshcron.domain.model import Status
from meshcron.service.health.status import JobStatus
from meshcron.service.last_run import LastRun, LastRuns
from meshcron.service.schema import views
from tests.unit.api.api_fake import FakeCluster

VIEW = replace(FakeCluster().add_job("a", tags={"x": "1", "y": "2"}), next_wall_us=9_000_000)
INPUTS = {
    "view": VIEW,
    "skip_reason": "",
    "last_run": LastRun(),
    "armed_wall_us": None,
    "wait_reason": "",
    "waits_for": [],
    "status": JobStatus("new", ("The job has not run yet.",)),
    "standalone_state": None,
}
CHANGES = [
    ("view", replace(VIEW, success_count=1)),
    ("view", replace(VIEW, job=replace(VIEW.job, command="other"))),
    ("view", replace(VIEW, job=replace(VIEW.job, tags={"y": "2", "x": "1"}))),
    ("skip_reason", "paused"),
    ("last_run", LastRun(agents=("db1",))),
    ("armed_wall_us", 8_000_000),
    ("wait_reason", "lock db is held by backup on db1"),
    ("waits_for", ["laptop"]),
    ("status", replace(INPUTS["status"], asleep=("laptop",))),
    ("standalone_state", {"machines": ["db1"], "notes": []}),
]


def test_the_inputs_are_all_arguments_of_the_function_that_renders_a_job():
    """A list would silently use the default of an argument that `JobInputs` lacks."""
    names, hints = list(inspect.signature(views.job).parameters), get_type_hints(views.job)
    assert get_args(views.JobInputs) == tuple(hints[name] for name in names)
    assert list(INPUTS) == list(dict(CHANGES)) == names


@pytest.mark.parametrize(("argument", "value"), CHANGES)
def test_a_job_is_rendered_again_only_after_an_input_has_changed(argument, value):
    jobs, changed = EncodedJobs(), tuple((INPUTS | {argument: value}).values())
    before = jobs.render(tuple(INPUTS.values()))
    assert jobs.render(tuple(INPUTS.values())) is before
    after = jobs.render(changed)
    assert views.encode([after]) == views.encode([views.job(*changed)]) != views.encode([before])
    assert jobs.render(changed) is after


class Lister:
    """Lists the jobs of a fake cluster."""

    def __init__(self, names):
        self.cluster = FakeCluster()
        for name in names:
            self.cluster.add_job(name)
        self.service = self.cluster.service()
        self.lists = JobLists(self.service, LastRuns(self.service), float, lambda: self.cluster.wall_us)
        self.cache = self.lists._encoded

    def rendered(self, names=None):
        """List jobs, check the result, and return the names of those that did not come from the cache."""
        names = names or self.service.job_names()
        with patch.object(views, "job", wraps=views.job) as render:
            listed = views.encode(list(self.lists.encoded(names, {})))
        assert listed == views.encode(list(self.lists.rendered(names, {})))
        assert self.cache._bytes == sum(job.size for job in self.cache._by_name.values()) <= encoded_jobs.BYTES_MAX
        return "".join(call.args[0].job.name for call in render.call_args_list)


def test_a_list_with_more_jobs_than_the_cache_holds_still_finds_the_first_ones(monkeypatch):
    monkeypatch.setattr(encoded_jobs, "JOBS_MAX", 3)
    lister = Lister("abcde")
    assert [lister.rendered(), lister.rendered()] == ["abcde", "de"]
    lister.cluster.add_job("b", command="changed")
    assert [lister.rendered(), lister.rendered()] == ["bde", "de"]


def test_the_cache_stays_within_its_bytes_even_if_cached_jobs_grow(monkeypatch):
    """A command is three times in an entry: twice in the JSON, and once in the inputs."""
    monkeypatch.setattr(encoded_jobs, "BYTES_MAX", 35_000)
    lister = Lister("abcd")
    assert [lister.rendered(), lister.rendered()] == ["abcd", ""]
    for name in "abc":
        lister.cluster.add_job(name, command="x" * 4000)
    lister.cluster.add_job("e")
    assert [lister.rendered(), lister.rendered()] == ["abce", "ce"]


def test_a_job_with_a_long_command_leaves_the_cache():
    lister = Lister("ab")
    lister.rendered()
    lister.cluster.add_job("a", command="x" * encoded_jobs.JOB_BYTES_MAX)
    assert [lister.rendered(), lister.rendered()] == ["a", "a"]
    assert list(lister.cache._by_name) == ["b"]


def test_any_list_removes_the_deleted_jobs_from_the_cache():
    lister = Lister("abc")
    lister.rendered()
    del lister.cluster.views["b"]
    lister.cluster.add_job("d")
    assert lister.rendered(["a"]) == ""
    assert list(lister.cache._by_name) == ["a", "c"]


def test_a_run_that_is_skipped_while_a_list_pauses_is_shown_with_its_reason():
    lister = Lister("ab")
    items = lister.lists.encoded(["a", "b"], {})
    next(items)
    lister.cluster.add_execution("b", status=Status.SKIPPED, reason="paused")
    assert json.loads(views.encode(next(items)))["skip_reason"] == "paused"
