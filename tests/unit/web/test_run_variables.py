"""Below the role editor, no way to start a run can replace a variable that the job sets."""

from __future__ import annotations

import pytest

from meshcron.domain.commands import RunJob
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import SECRETS

ENV = {"DIR": "/home/x"}

SETS_IT = {
    "env": {"env": {"DIR": "/srv"}},
    "empty env": {"env": {"DIR": ""}},
    "secret": {"secrets": {"DIR": "env"}},
    "secret file": {"secrets": {"DIR": "file"}},
    "container": {"container": "db"},
}


def statuses(visit, cluster, role, env=ENV, /, **fields):
    """Starts a job with a variable in each way. The repeated run is an editor's."""
    view = cluster.add_job("backup", command="tar cf $DIR/$USER.tar /etc", **fields)
    record = cluster.add_execution("backup", run_id=f"{view.uid}-m1", env=env, trigger="manual")
    cluster.add_token("hook", "mc_hook", "local", jobs=(view.uid,))
    browser = visit().sign_in(role)
    client, typed = Client(browser.port, SECRETS[role]), "\n".join(f"{name}={value}" for name, value in env.items())
    requests = {
        "/v1/jobs/backup": {"env": env},
        "/v1/jobs/backup/run": {"env": env},
        "/v1/jobs/backup/run-on": {"env": env, "agents": ["agent1"]},
        "/v1/jobs/backup/run-as-of": {"env": env, "time": "2020-01-31T02:00:00Z"},
        f"/v1/runs/{record.run_id}/rerun": {},
    }
    found = [client("POST", path, body).status for path, body in requests.items()]
    found.append(browser.send("/ui/jobs/backup", do="run", env=typed).status)
    return found, Client(browser.port, "mc_hook")("POST", "/v1/jobs/backup/run", {"env": env}).status


def started(cluster):
    return sum(isinstance(command, RunJob) for command, _ in cluster.commands)


@pytest.mark.parametrize("how", SETS_IT)
def test_a_variable_that_the_job_sets_is_refused(visit, cluster, how):
    assert (statuses(visit, cluster, "operator", **SETS_IT[how]), started(cluster)) == (([403] * 6, 403), 0)


def test_the_name_of_the_jobs_user_is_refused(visit, cluster):
    assert (statuses(visit, cluster, "operator", {"USER": "../x"}), started(cluster)) == (([403] * 6, 403), 0)


@pytest.mark.parametrize("fields", [{}, SETS_IT["env"] | {"parameters": ("DIR",)}], ids=["unset", "parameter"])
def test_a_parameter_or_an_unset_variable_is_accepted(visit, cluster, fields):
    assert (statuses(visit, cluster, "operator", **fields), started(cluster)) == (([200] * 5 + [303], 200), 7)


def test_an_editor_replaces_any_variable(visit, cluster):
    assert (statuses(visit, cluster, "editor", **SETS_IT["env"]), started(cluster)) == (([200] * 5 + [303], 403), 6)
