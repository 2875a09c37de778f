"""While an agent of release 8034c91 is in the cluster, features of later protocols are refused with an error that names
its machine."""

from __future__ import annotations

from urllib.parse import urlencode

import pytest

from meshcron.domain import field_types as types
from meshcron.domain.job_fields import FIELDS, default_of
from meshcron.formats.protocol import UNASKED
from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import RealAgent, refusal, wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster
from tests.released.releases import R_8034C91, OldAgent

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("release", [R_8034C91], indirect=True, ids=str)]

OLD = "veteran"

NEW_FIELDS = [field for field in FIELDS if field.protocol > R_8034C91.protocol]

REQUIRES = {"on_parent": {"parent_jobs": ["base"]}, "keep_going": {"max_parallel": 1}}
REQUIRES |= {"otherwise": {"only_if": "true"}}
REQUIRES |= {"pipe_to": {"container": "db", "tags": {"meshcron.host": "new"}}}
REQUIRES |= {"inherit_parameters": {"parent_jobs": ["base"], "parameters": ["DAY"]}}
REQUIRES |= {"grace": {"executor": "monitor", "command": ""}}
"""The other fields without which a field is invalid."""


def sample(kind, default):
    """A valid value other than the default. A string is the name of a machine."""
    match kind:
        case types.Boolean():
            return not default
        case types.Integer(least, most):
            return least if least != default else most
        case types.Duration():
            return "7m"
        case types.Choice(labels):
            return next(value for value in labels if value != default)
        case types.List(types.Integer(_, most)):
            return [most]  # the exit code 0 is a success by default
        case types.List(item):
            return [sample(item, None)]
        case types.String(form):
            return "022" if form == "umask" else "new"
    raise AssertionError(f"add a sample of {kind}")


def edited(field):
    """Returns the name of a stored job on which this field can be set."""
    return "base" if field.key == "standalone" else "child"


def requests():
    """Yields (method, path, body) for each API request that needs a newer protocol."""
    for field in NEW_FIELDS:
        given = {field.key: sample(field.type, default_of(field)), **REQUIRES.get(field.key, {})}
        job = {"name": "fresh", "schedule": "@manually", "command": "true", **given}
        yield "POST", "/v1/jobs", job
        if "executor" not in given:  # a job cannot become a monitor
            yield "PATCH", f"/v1/jobs/{edited(field)}", given
        yield "POST", "/v1/apply", {"jobs": [job]}
        yield "POST", "/v1/restore", [job]
    yield "POST", "/v1/jobs", {"name": "fresh", "schedule": "@daily", "executor": "monitor"}
    yield "POST", "/v1/exec", {"command": "true", "all": True, "max_parallel": 1}
    yield "POST", "/v1/jobs/base/rename", {"new_name": "other"}
    yield "POST", "/v1/tokens", {"name": "hook", "jobs": ["base"]}


def commands():
    """Yields (command, *arguments) for each CLI command that needs a newer protocol."""
    for field in NEW_FIELDS:
        value = sample(field.type, default_of(field))
        option = [
            field.flags[0].partition("/")[0],
            *([] if value is True else value if isinstance(value, list) else [value]),
        ]
        required = ["--max-parallel", 1] if "max_parallel" in REQUIRES.get(field.key, ()) else []
        required += ["--only-if", "true"] if "only_if" in REQUIRES.get(field.key, ()) else []
        required += ["--container", "db", "--on", "new"] if "container" in REQUIRES.get(field.key, ()) else []
        required += ["--parameter", "DAY"] if "parameters" in REQUIRES.get(field.key, ()) else []
        if "executor" not in REQUIRES.get(field.key, ()):
            yield "set", edited(field), *option, *required
    yield "add", "fresh", "@manually", "--all", "--pause-after", 3, "--", "true"
    yield "exec", "--all", "--max-parallel", 1, "--", "true"
    yield "exec", "--all", "--reboots", "--", "true"
    yield "monitor add", "router", "@daily"
    yield "rename", "base", "other"
    yield "wake", "new"
    yield "token add", "hook", "--job", "base"


def forms():
    """Yields (path, fields) for each web form submission that needs a newer protocol."""
    for field in NEW_FIELDS:
        value = sample(field.type, default_of(field))
        yield f"/ui/jobs/{edited(field)}/edit", {field.key: str(value).lower()}
    yield "/ui/new", {"name": "fresh", "schedule": "@daily", "executor": "monitor"}
    yield "/ui/jobs/base/rename", {"new_name": "other"}
    yield "/ui/settings", {"do": "make", "name": "hook", "role": "operator", "jobs": "base"}


@pytest.fixture(params=[pytest.param("new", marks=pytest.mark.named), OLD])
def cluster(request, tmp_path, old_build):
    """A current agent and an old one. The parameter names the leader, which is the only voter."""
    real = RealCluster(tmp_path / "mixed", [OLD, "new"])
    real.agents[0] = OldAgent(real.directory / OLD, real.key_file, old_build)
    try:
        leader = real[request.param]
        leader.start()
        wait_for(lambda: leader.leader_name, "a cluster", FORM_SECONDS)
        if request.param == "new":  # its first job would raise the protocol, and keep the old agent out
            real.heal(1, FORM_SECONDS)
        leader.add("base")
        leader.add("child", parent_jobs=["base"])
        real.heal(1, FORM_SECONDS)
        assert real.leader is leader
        yield real
    finally:
        real.close()


def test_new_options_are_refused_with_an_error_that_names_the_machine_to_upgrade(cluster):
    """While one member runs an old release, the API, the CLI and the web forms refuse the features that this release
    lacks."""
    leader, new = cluster.leader, cluster["new"]
    before = [leader.call("GET", path) for path in ("/v1/jobs", "/v1/tokens")]
    # The cases come from the table of job fields, so a new field is covered automatically.
    assert "umask" in {field.key for field in NEW_FIELDS}
    for method, path, body in requests():
        response = new.client(method, path, body)
        assert (response.status, f"upgrade {OLD}".encode() in response.body) == (409, True), (path, body, response.body)
    for agent in cluster.agents:
        for command, *args in commands():
            assert f"upgrade {OLD}" in cli(*command.split(), "--data-dir", agent.directory, *args, code=2), args
    for path, fields in forms() if leader is not new else ():  # a current leader gets the requests above from its forms
        response = new.client("POST", path, raw=urlencode(fields).encode())
        assert (response.status, f"upgrade {OLD}".encode() in response.body) == (409, True), (path, fields)
    assert [leader.call("GET", path) for path in ("/v1/jobs", "/v1/tokens")] == before


def test_the_old_release_refuses_to_start_on_data_that_has_a_token_limited_to_certain_jobs(tmp_path, old_build):
    """The old release does not know that a token can be limited to certain jobs. After a downgrade it must refuse to
    start, and must not quarantine the database as damaged."""
    agent = RealAgent(tmp_path / "data")
    agent.start()
    try:
        agent.add("base")
        agent.call("POST", "/v1/tokens", {"name": "hook", "jobs": ["base"]})
    finally:
        agent.stop()
    assert f"the cluster speaks protocol {UNASKED}, this agent only 3" in refusal(agent.directory, **old_build)
    assert list(agent.directory.glob("set-aside*")) == []
