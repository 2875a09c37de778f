"""The commands that pause and resume, against a small agent."""

from __future__ import annotations

import json
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.cli.conftest import Reply, make_job, make_member, refused

NOTHING = {"paused": False, "until": None, "by": "", "tags": [], "jobs": []}
FAR = "2999-01-01T14:00:00Z"


def body(agent: Any) -> Any:
    """What was sent last."""
    return [one for one in agent.requests if one.method == "POST"][-1].body


def test_all_schedules_are_paused_and_resumed(cli: Any, agent: Any) -> None:
    """For a night of maintenance: nobody has to remember which jobs were enabled. An older agent does it, too."""
    agent.will_answer("POST", "/v1/pause", Reply(200, {"paused": True}))
    agent.will_answer("POST", "/v1/unpause", Reply(200, {"paused": False}))
    assert cli("pause").stdout == "Paused all schedules. To resume: meshcron resume\n"
    assert json.loads(cli("resume", "--json").stdout) == {"paused": False}


def test_for_a_time(cli: Any, agent: Any) -> None:
    agent.will_answer("GET", "/v1/pause", Reply(200, NOTHING))
    agent.will_answer("POST", "/v1/pause", Reply(200, NOTHING | {"paused": True, "until": FAR, "by": "anna"}))
    said = cli("pause", "--for", "2h", "--utc").stdout
    assert said.startswith("Paused all schedules until 2999-01-01 14:00:00Z")
    assert body(agent) == {"for": 7200.0, "allow_new_jobs": True}


@pytest.mark.parametrize("option", ["--on", "--agent"])
def test_a_machine_is_resumed_as_it_was_paused(cli: Any, agent: Any, option: str) -> None:
    """The suggested command has the typed option, not the tag that it stands for."""
    pauses(agent, [], ["meshcron.host=web1"])
    agent.will_answer(
        "POST", "/v1/pause", Reply(200, NOTHING | {"tags": [{"tag": "meshcron.host=web1", "until": None}]})
    )
    assert cli("pause", option, "web1").stdout.endswith(f". To resume: meshcron resume {option} web1\n")


def test_machines_with_a_tag(cli: Any, agent: Any) -> None:
    """What else is paused is named, so that nobody forgets it."""
    one = {"tag": "role=web", "until": None, "by": "anna"}
    agent.will_answer("GET", "/v1/pause", Reply(200, NOTHING), Reply(200, NOTHING | {"tags": [one]}))
    agent.will_answer("POST", "/v1/pause", Reply(200, NOTHING | {"tags": [one]}))
    agent.will_answer("POST", "/v1/unpause", Reply(200, NOTHING | {"jobs": [{"job": "a", "until": None, "by": ""}]}))
    said = cli("pause", "--tag", "role=web").stdout
    assert said == "Paused machines with role=web. To resume: meshcron resume --tag role=web\n"
    assert body(agent) == {"tag": "role=web"}
    result = cli("unpause", "--tag", "role=web")
    assert result.stdout == "Resumed machines with role=web.\n"
    assert result.stderr == 'Other pauses: "a" is paused\n'


def test_jobs(cli: Any, agent: Any) -> None:
    agent.will_answer("GET", "/v1/pause", Reply(200, NOTHING))
    found = [{"job": name, "until": None, "by": "anna"} for name in ("a b", "c")]
    agent.will_answer("POST", "/v1/pause", Reply(200, NOTHING | {"jobs": found}))
    assert cli("pause", "a b", "c").stdout == 'Paused "a b", "c". To resume: meshcron resume \'a b\' c\n'
    assert body(agent) == {"jobs": ["a b", "c"]}


def test_an_older_agent_pauses_nothing_by_mistake(cli: Any, agent: Any) -> None:
    """It would not read the body, and pause the whole cluster."""
    refused = {"code": "method_not_allowed", "message": "this path has no such method", "hint": "see Allow"}
    agent.will_answer("GET", "/v1/pause", Reply(405, {"error": refused}))
    result = cli("pause", "backup")
    assert result.exit_code == 2
    assert "this agent can only pause the whole cluster" in result.stderr
    assert all(request.method == "GET" for request in agent.requests)


@pytest.mark.parametrize(
    "words",
    [("--for", "0s"), ("--for", "soon"), ("--for", "1h", "--until", "20:00"), ("a", "--tag", "role=web"), ("",)],
)
def test_wrong_words(cli: Any, agent: Any, words: tuple[str, ...]) -> None:
    assert cli("pause", *words).exit_code == 2
    assert not agent.requests


def test_a_paused_job_says_so(cli: Any, agent: Any) -> None:
    """A pause that is over does not."""
    agent.jobs["a"] = make_job("a", status="success", paused_until=FAR)
    agent.jobs["b"] = make_job("b", status="success", paused_until="2020-01-01T00:00:00Z")
    agent.jobs["c"] = make_job("c", status="success", paused_until="9999-12-31T23:59:59Z")
    lines = cli("ls", "--utc").stdout.splitlines()
    assert ["paused until 2999-01-01 14:00:00Z" in line for line in lines] == [False, True, False, False]
    assert ["paused" in line for line in lines] == [False, True, False, True]
    assert "paused_until" not in cli("show", "b").stdout
    assert "resumed manually" in cli("show", "c").stdout


def test_a_tag_that_no_agent_has(cli, agent):
    """A typo would let the jobs run through the maintenance."""
    agent.will_answer("GET", "/v1/pause", Reply(200, NOTHING))
    agent.will_answer("POST", "/v1/pause", Reply(200, NOTHING))
    assert "no machine has role=wbe" in cli("pause", "--tag", "role=wbe").stderr


@pytest.mark.parametrize("args", [("wbe1",), ("WEB1",), ("web1 ",), ("wbe1", "--json")])
def test_pausing_an_unknown_machine_fails_and_pauses_nothing(cli, agent, args):
    """A maintenance script must not continue as if the machine were paused."""
    pauses(agent, [], [])
    agent.will_answer("POST", "/v1/pause", Reply(200, NOTHING))
    result = cli("pause", "--agent", *args)
    assert (result.exit_code, result.stdout) == (3, "")
    assert "no machine named" in result.stderr
    assert all(request.method == "GET" for request in agent.requests)


def test_a_job_is_resumed_in_a_paused_cluster(cli, agent):
    """It does not run yet."""
    agent.will_answer("GET", "/v1/pause", Reply(200, NOTHING | {"paused": True, "jobs": [{"job": "a"}]}))
    agent.will_answer("POST", "/v1/unpause", Reply(200, NOTHING | {"paused": True}))
    assert cli("resume", "a").stdout == 'Resumed "a", but the whole cluster is still paused.\n'


@pytest.mark.parametrize(("answer", "warns"), [({"allow_new_jobs": True}, False), ({}, True)])
def test_pause_warns_if_the_cluster_refuses_new_jobs(cli, agent, answer, warns):
    """A cluster with an older agent pauses, but does not store `allow_new_jobs`."""
    agent.will_answer("POST", "/v1/pause", Reply(200, {"paused": True} | answer))
    assert ("refuses new jobs" in cli("pause").stderr) is warns
    assert body(agent) == {"allow_new_jobs": True}


def pauses(agent, before, after):
    """Two machines with role=web, and their paused tags before and after `resume`."""
    agent.members = [
        make_member(name) | {"Tags": {"role": "web"}, "facts": {"meshcron.host": name}} for name in ("web1", "web2")
    ]
    for method, path, tags in (("GET", "/v1/pause", before), ("POST", "/v1/unpause", after)):
        agent.will_answer(method, path, *[Reply(200, NOTHING | {"tags": [{"tag": tag} for tag in tags]})] * 2)


@pytest.mark.parametrize("words", [("--agent", "wbe1"), ("--tag", "role=wbe"), ("--agent", "wbe1", "--json")])
def test_resume_with_a_typo_fails(cli, agent, words):
    pauses(agent, ["meshcron.host=web1"], ["meshcron.host=web1"])
    result = cli("resume", *words)
    assert result.exit_code == 3
    assert "Resumed" not in result.stdout
    assert "no pause or machine matches" in result.stderr


@pytest.mark.parametrize(
    ("words", "before", "after", "said"),
    [
        (("--tag", "role=web"), [], [], "No active pause for machines with role=web."),
        (("--agent", "web1"), ["role=web"], ["role=web"], "No active pause for machines with meshcron.host=web1."),
        (("backup",), [], [], 'No active pause for "backup".'),
        ((), ["role=web"], ["role=web"], "No active pause for the whole cluster."),
        (
            ("--tag", "role=web"),
            ["role=web", "meshcron.host=web2"],
            ["meshcron.host=web2"],
            "Resumed machines with role=web, but another pause applies to web2.",
        ),
    ],
)
def test_resume_does_not_claim_that_jobs_run_again(cli, agent, words, before, after, said):
    """The exit code is 0: a script may resume after its pause has expired."""
    pauses(agent, before, after)
    result = cli("resume", *words)
    assert (result.exit_code, result.stdout) == (0, f"{said}\n")
    assert ("Other pauses" in result.stderr) is bool(after)


@pytest.mark.parametrize("command", ["members", "status"])
@pytest.mark.parametrize(
    ("status", "code", "warns"),
    [(403, "forbidden", True), (503, "no_leader", True), (405, "method_not_allowed", False)],
)
def test_unreadable_pauses_are_not_hidden_silently(cli, agent, command, status, code, warns):
    """An agent that answers 405 is too old to have pauses of machines."""
    agent.will_answer("GET", "/v1/pause", refused(status, code, "the cause"))
    result = cli(command)
    assert result.exit_code == 0
    assert ("paused machines and jobs are not shown: the cause" in result.stderr) is warns


def test_wait_needs_one_machine_and_an_agent_that_can_drain(cli: Any, agent: Any) -> None:
    """An older agent would pause the machine, and never say whether it is in use."""
    agent.will_answer("GET", "/v1/pause", Reply(200, NOTHING))
    without, old = cli("pause", "--tag", "role=web", "--wait"), cli("pause", "--agent", "nas", "--wait")
    assert (without.exit_code, "add --on NAME" in without.stderr) == (2, True)
    assert (old.exit_code, "too old for --wait" in old.stderr) == (2, True)
    assert [one for one in agent.requests if one.method == "POST"] == []


def test_an_interrupted_wait_says_that_the_pause_stays(cli: Any, agent: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    agent.members = [make_member("nas")]
    drained = {"tags": [{"tag": "meshcron.host=nas", "until": None}], "drained": [{"machine": "nas", "used_by": "a"}]}
    agent.will_answer("GET", "/v1/pause", Reply(200, NOTHING | {"drained": []}))
    agent.will_answer("POST", "/v1/pause", Reply(200, NOTHING | drained))
    monkeypatch.setattr("meshcron.cli.jobs.pauses.time", Mock(sleep=Mock(side_effect=KeyboardInterrupt)))
    result = cli("pause", "--on", "nas", "--wait")
    assert result.exit_code == 130
    assert result.stderr.endswith("meshcron: stopped waiting; the pause stays. To resume: meshcron resume --on nas\n")
