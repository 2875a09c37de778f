"""Warnings about jobs that are valid, but probably not what the user meant."""

from __future__ import annotations

import pytest

from meshcron.domain.model import HOST_TAG, Job
from meshcron.domain.notices import SOMETIMES_OFFLINE
from meshcron.service.cluster_views import ALIVE, MemberView
from meshcron.service.schema.job_warnings import likely_mistakes


def member(name, *, voter, sleeps=False):
    unused = {"address": "", "port": 0, "tags": {}, "leader": False, "version": "", "running": 0}
    facts = {HOST_TAG: name} | ({SOMETIMES_OFFLINE: "true"} if sleeps else {})
    return MemberView(node_id=name, name=name, facts=facts, status=ALIVE, voter=voter, **unused)


@pytest.mark.parametrize(
    ("settings", "woken"),
    [
        ({"tags": {HOST_TAG: "nas"}}, ["nas"]),
        ({"tags": {HOST_TAG: "server"}, "needs": ("nas",)}, ["nas"]),
        ({"tags": {HOST_TAG: "server"}, "needs": ("laptop",)}, []),
        ({"tags": {HOST_TAG: "laptop"}}, []),
        ({}, []),
    ],
)
def test_a_job_wakes_a_voter(settings, woken):
    """The machine that runs a job with `needs` is expected to be on, and a job for all machines singles out none."""
    members = [member("server", voter=True), member("nas", voter=True), member("laptop", voter=False)]
    found = likely_mistakes(Job(name="backup", schedule="@daily", command="true", wake=True, **settings), members)
    assert [one.partition(",")[0] for one in found] == [f'"backup" wakes {name}' for name in woken]


def test_the_remedy_never_takes_the_vote_from_the_last_machine_that_is_always_on():
    members = [member("server", voter=True), member("nas", voter=True, sleeps=True)]
    job = Job(name="backup", schedule="@daily", command="true", wake=True, needs=("server", "nas"))
    [found] = likely_mistakes(job, members)
    assert found.startswith('"backup" wakes nas')
    assert "config set" not in found
