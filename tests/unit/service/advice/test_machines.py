"""The advice on the machines of a job."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.model import HOST_TAG, Job
from meshcron.service.advice.machines import woken_voters
from meshcron.service.cluster_views import FAILED, LEFT
from tests.unit.service.advice import reviewed
from tests.unit.service.advice.reviewed import member, messages, review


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
def test_a_job_that_would_wake_a_voter_gets_a_warning(settings, woken):
    """A job with `wake` gets a warning that names each voter that it would wake. That is the machine in its `needs` or,
    without `needs`, the machine that it runs on. A job for all machines gets no such warning."""
    members = [member("server", voter=True), member("nas", voter=True), member("laptop", voter=False)]
    found = woken_voters(Job(name="backup", schedule="@daily", command="true", wake=True, **settings), members)
    assert [one.partition(",")[0] for one in found] == [f'"backup" wakes {name}' for name in woken]


def test_advice_never_demotes_the_last_always_on_voter():
    members = [member("server", voter=True), member("nas", voter=True, sleeps=True)]
    job = Job(name="backup", schedule="@daily", command="true", wake=True, needs=("server", "nas"))
    [found] = woken_voters(job, members)
    assert found.startswith('"backup" wakes nas')
    assert "config set" not in found


@pytest.mark.parametrize(
    ("tags", "missing", "remedy"),
    [
        ({"role": "wbe"}, "role=wbe", "--tag role=web"),
        ({"rol": "web"}, "rol=web", "--clear tag.rol --tag role=web"),
        ({"rol": "web:2"}, "rol=web", "--clear tag.rol --tag role=web:2"),
        ({"meshcron.os": "linus"}, "meshcron.os=linus", "--tag meshcron.os=linux"),
        ({"role": "db", "site": "a"}, "all of role=db, site=a", ""),
        ({HOST_TAG: "one", "role": "db"}, "all of the name one, role=db", "--clear tag.meshcron.host"),
        ({"was": "old"}, "was=old", ""),
    ],
)
def test_a_job_whose_tags_match_no_agent_gets_a_warning_that_suggests_a_correction(tags, missing, remedy):
    """For a typo such as `role=wbe`, the warning suggests a command that sets `role=web`. If the key is misspelled, the
    command also removes the wrong tag."""
    # The tags of offline machines count, but not those of machines that have left.
    members = [
        member("one", tags={"role": "web", "site": "a"}),
        member("two", tags={"role": "db"}, status=FAILED),
        member("gone", tags={"was": "old"}, status=LEFT),
    ]
    [warning] = messages(members, tags=tags)
    assert warning.startswith(f"no agent has {missing}, so the job will not run; the agents have ")
    assert warning.partition(". Try: meshcron set dump ")[2] == remedy
    assert messages(members, tags={"role": "web:2", "meshcron.os": "linux"}) == []


def test_run_as_user_gets_a_hint_that_agents_must_allow_the_user():
    [hint] = messages([member("one")], hints=True, run_as_user="nobody")
    assert hint.startswith('The job needs run_as = ["nobody"] in the agent configuration')
    assert hint.endswith('"meshcron config set run_as nobody" (append its current values).')


@pytest.mark.parametrize(
    ("user", "facts", "hints"),
    [
        ("root", {"user": "root"}, []),
        ("root", {"user": "root", "run_as": "www,root"}, []),
        ("root", {"user": "anna"}, ["The job fails on machines whose agent does not run as root."]),
        ("anna", {"user": "anna"}, []),
        ("anna", {"user": "root", "run_as": "anna"}, []),
        ("anna", {"user": "root"}, ['The job needs run_as = ["anna"] in the agent configuration']),
    ],
)
def test_the_hint_about_the_user_is_given_only_if_a_machine_of_the_job_refuses_it(user, facts, hints):
    facts = {f"meshcron.{key}": value for key, value in facts.items()}
    members = [replace(member("one", tags={"role": "db"}), facts=facts), member("other")]
    found = messages(members, hints=True, run_as_user=user, tags={"role": "db"})
    assert [one.partition(",")[0] for one in found] == hints


@pytest.mark.parametrize(("standalone", "retries", "count"), [(True, 3, 1), (True, 0, 0), (False, 3, 0)])
def test_standalone_job_with_retries_gets_a_hint_that_they_need_the_leader(standalone, retries, count):
    found = messages([member("one")], hints=True, standalone=standalone, retries=retries)
    assert [one.partition(":")[0] for one in found] == ["retries need the leader"] * count


@pytest.mark.parametrize(
    ("count", "fields", "remedies"),
    [
        (2, {"parent_jobs": ["a"]}, ["--on-parent"]),
        (2, {"parent_jobs": ["a", "b"]}, ["--on NAME"]),
        (2, {"parent_job": "a"}, ["--on-parent"]),
        (1, {"parent_jobs": ["a"]}, []),
        (2, {"parent_jobs": ["a"], "on_parent": True}, []),
        (2, {"parent_jobs": ["a"], "tags": {HOST_TAG: "one"}}, []),
    ],
)
def test_a_child_job_that_selects_no_machines_is_advised_to_run_where_its_parent_ran(count, fields, remedies):
    found = messages([member("one"), member("two")][:count], **fields)
    assert [one.partition("meshcron set dump ")[2] for one in found] == remedies


def test_unknown_machine_name_gets_a_warning_that_lists_the_machines():
    text = "no agent has the name servr, so the job will not run; the machines are nas, server"
    found = messages([member("server"), member("nas")], tags={HOST_TAG: "servr"})
    assert found == [f"{text}. Try: meshcron set dump --on server"]


@pytest.mark.parametrize(("key", "value"), [("role!", "db"), ("!role", "db"), ("role", "!db")])
def test_a_negated_tag_is_not_corrected_to_its_opposite(key, value):
    [found] = messages([member("db1", tags={"role": "db"})], tags={key: value})
    assert found.startswith(f"no agent has {key}={value}, so the job will not run; a tag cannot exclude machines")
    assert found.endswith("--tag KEY=VALUE")
    assert messages([member("db1", tags={key: value})], tags={key: value}) == []


@pytest.mark.parametrize(
    ("parent", "child", "where"),
    [
        ({}, {}, "none"),
        ({"tags": {"role": "db:2"}}, {}, "none"),
        ({}, {"when": "failure"}, "all"),
        ({}, {"when": "always"}, ""),
        ({}, {"on_parent": False, "tags": {HOST_TAG: "a"}}, ""),
        ({}, {"max_parallel": 1}, ""),
        ({"max_parallel": 1}, {}, ""),
        ({"tags": {"role": "db:1"}}, {}, ""),
        ({"tags": {HOST_TAG: "a"}}, {}, ""),
        ({"standalone": True}, {}, ""),
        ({"container": "db"}, {}, ""),
        ({"parent_jobs": ["first"], "on_parent": True}, {}, ""),
    ],
)
def test_a_child_gets_a_warning_if_one_machine_of_its_parent_decides_for_the_others(parent, child, where):
    advice = review([member(name, tags={"role": "db"}) for name in "abc"], unsaved=[reviewed.job(**parent)])
    upload = reviewed.job(name="upload", schedule="@manually", parent_jobs=["dump"], **{"on_parent": True} | child)
    expected = [f'if "dump" fails on one of its machines, "upload" runs on {where} of them'] if where else []
    for found in (advice.of_write(upload), advice.of_write(upload, {"on_parent": True}), advice.of_stored(upload)):
        assert [one.text for one in found] == expected
    assert advice.of_write(upload, {"timeout": "1h"}) == []
