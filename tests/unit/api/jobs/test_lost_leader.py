"""A request that stores several jobs fails midway. Most errors promise that nothing was changed."""

from __future__ import annotations

import pytest

from meshcron.errors import Conflict, NoLeader, NotLeader, PreconditionFailed, SchedulesPaused

PARENT = {"name": "backup", "schedule": "@daily", "command": "x"}
CHILD = {"name": "check", "command": "y", "parent_jobs": ["backup"]}
UNRELATED = PARENT | {"name": "report"}

REQUESTS = {
    "apply of a chain": ("/v1/apply", {"jobs": [PARENT, CHILD]}),
    "apply of unrelated jobs": ("/v1/apply", {"jobs": [PARENT, UNRELATED]}),
    "apply that prunes": ("/v1/apply", {"jobs": [PARENT], "source": "files", "prune": ["old"]}),
    "restore": ("/v1/restore", [PARENT, CHILD]),
    "import": ("/v1/import", {"crontab": "0 3 * * * backup\n0 4 * * * report\n", "user": "root"}),
}


def refuse_writes(cluster, monkeypatch, numbers, error):
    """Refuse the writes with these numbers. The next write has the number 0."""
    propose, before = cluster.propose, len(cluster.commands)

    async def propose_or_refuse(command, key):
        cluster.fails = error if len(cluster.commands) - before in numbers else None
        return await propose(command, key)

    monkeypatch.setattr(cluster, "propose", propose_or_refuse)


@pytest.mark.parametrize("error", [NoLeader("no leader"), NotLeader("not the leader")], ids=repr)
@pytest.mark.parametrize("refused", [(0, 1), (1,)], ids=str)
@pytest.mark.parametrize("name", REQUESTS)
def test_the_outcome_is_unknown_if_a_job_was_stored_before(admin, cluster, monkeypatch, name, refused, error):
    assert admin("POST", "/v1/apply", {"jobs": [PARENT | {"name": "old"}], "source": "files"}).status == 200
    refuse_writes(cluster, monkeypatch, refused, error)
    response = admin("POST", *REQUESTS[name])
    expected = (1, error.code) if 0 in refused else (2, "outcome_unknown")
    assert (response.status, len(cluster.views), response.error["code"]) == (503, *expected)


def test_the_outcome_is_unknown_if_a_concurrent_write_succeeds_after_the_refusal(admin, cluster, monkeypatch):
    refuse_writes(cluster, monkeypatch, (0,), NoLeader("no leader"))
    response = admin("POST", *REQUESTS["apply of unrelated jobs"])
    assert (list(cluster.views), response.error["code"]) == (["report"], "outcome_unknown")


@pytest.mark.parametrize(
    "error", [SchedulesPaused("paused"), PreconditionFailed("edited"), Conflict("name", "used")], ids=repr
)
@pytest.mark.parametrize("name", REQUESTS)
def test_an_error_after_the_first_stored_job_names_that_job(admin, cluster, monkeypatch, name, error):
    assert admin("POST", "/v1/apply", {"jobs": [PARENT | {"name": "old"}], "source": "files"}).status == 200
    refuse_writes(cluster, monkeypatch, (0, 1), error)
    assert admin("POST", *REQUESTS[name]).error["code"] == error.code
    assert list(cluster.views) == ["old"]
    monkeypatch.undo()
    refuse_writes(cluster, monkeypatch, (1,), error)
    response = admin("POST", *REQUESTS[name])
    [stored] = cluster.views.keys() - {"old"}
    assert (response.status, response.error["code"], response.error["changed"]) == (409, "partly_applied", [stored])
    assert response.error["message"].endswith(f", but this request has already changed {stored}")
