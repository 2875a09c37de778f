"""The commands `pause` and `resume`."""

from __future__ import annotations

import json
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.cli.conftest import NO_PAUSES, Reply, make_job, make_member, refused

FAR_FUTURE = "2999-01-01T14:00:00Z"


def last_body(agent: Any) -> Any:
    """Return the body of the last POST request."""
    return [one for one in agent.requests if one.method == "POST"][-1].body


def test_all_schedules_are_paused_and_resumed(cli: Any, agent: Any) -> None:
    """Without arguments, `pause` and `resume` apply to the whole cluster."""
    agent.will_respond("POST", "/v1/pause", Reply(200, NO_PAUSES | {"paused": True}))
    agent.will_respond("POST", "/v1/unpause", Reply(200, NO_PAUSES))
    assert cli("pause").stdout == "Paused all schedules. To resume: meshcron resume\n"
    assert last_body(agent) == {"allow_new_jobs": True}
    assert json.loads(cli("resume", "--json").stdout) == NO_PAUSES


def test_a_pause_for_a_duration_prints_its_end_time(cli: Any, agent: Any) -> None:
    agent.will_respond("POST", "/v1/pause", Reply(200, NO_PAUSES | {"paused": True, "until": FAR_FUTURE, "by": "anna"}))
    output = cli("pause", "--for", "2h", "--utc").stdout
    assert output.startswith("Paused all schedules until 2999-01-01 14:00:00Z")
    assert last_body(agent) == {"for": 7200.0, "allow_new_jobs": True}


@pytest.mark.parametrize("option", ["--on", "--agent"])
def test_the_resume_hint_names_the_machine_that_was_paused(cli: Any, agent: Any, option: str) -> None:
    """After `pause --on web1`, the CLI suggests `resume --on web1`, and not the equivalent tag `meshcron.host=web1`."""
    pauses(agent, [], ["meshcron.host=web1"])
    agent.will_respond(
        "POST", "/v1/pause", Reply(200, NO_PAUSES | {"tags": [{"tag": "meshcron.host=web1", "until": None}]})
    )
    assert cli("pause", option, "web1").stdout.endswith(". To resume: meshcron resume --on web1\n")


def test_machines_are_paused_and_resumed_by_tag(cli: Any, agent: Any) -> None:
    """After resuming, the CLI lists the remaining pauses so that they are not forgotten."""
    one = {"tag": "role=web", "until": None, "by": "anna"}
    agent.members = [make_member("web1") | {"Tags": {"role": "web"}}]
    agent.will_respond("GET", "/v1/pause", Reply(200, NO_PAUSES | {"tags": [one]}))
    agent.will_respond("POST", "/v1/pause", Reply(200, NO_PAUSES | {"tags": [one]}))
    agent.will_respond("POST", "/v1/unpause", Reply(200, NO_PAUSES | {"jobs": [{"job": "a", "until": None, "by": ""}]}))
    output = cli("pause", "--tag", "role=web").stdout
    assert output == "Paused machines with role=web. To resume: meshcron resume --tag role=web\n"
    assert last_body(agent) == {"tag": "role=web"}
    result = cli("unpause", "--tag", "role=web")
    assert result.stdout == "Resumed machines with role=web.\n"
    assert result.stderr == 'Other pauses: "a" is paused\n'


def test_several_jobs_are_paused_by_name(cli: Any, agent: Any) -> None:
    found = [{"job": name, "until": None, "by": "anna"} for name in ("a b", "c")]
    agent.will_respond("POST", "/v1/pause", Reply(200, NO_PAUSES | {"jobs": found}))
    assert cli("pause", "a b", "c").stdout == 'Paused "a b", "c". To resume: meshcron resume \'a b\' c\n'
    assert last_body(agent) == {"jobs": ["a b", "c"]}


@pytest.mark.parametrize(
    "argv",
    [("--for", "0s"), ("--for", "soon"), ("--for", "1h", "--until", "20:00"), ("a", "--tag", "role=web"), ("",)],
)
def test_invalid_pause_arguments_send_no_request(cli: Any, agent: Any, argv: tuple[str, ...]) -> None:
    assert cli("pause", *argv).exit_code == 2
    assert not agent.requests


def test_ls_and_show_mark_a_paused_job(cli: Any, agent: Any) -> None:
    """An active pause is shown with its end, if it has one. An expired pause is not shown."""
    agent.jobs["a"] = make_job("a", status="success", paused_until=FAR_FUTURE)
    agent.jobs["b"] = make_job("b", status="success", paused_until="2020-01-01T00:00:00Z")
    agent.jobs["c"] = make_job("c", status="success", paused_until="9999-12-31T23:59:59Z")
    lines = cli("ls", "--utc").stdout.splitlines()
    assert ["paused until 2999-01-01 14:00:00Z" in line for line in lines] == [False, True, False, False]
    assert ["paused" in line for line in lines] == [False, True, False, True]
    assert "paused_until" not in cli("show", "b").stdout
    assert "resumed manually" in cli("show", "c").stdout


@pytest.mark.parametrize("command", ["pause", "resume"])
def test_no_tag_is_paused_or_resumed_if_one_matches_no_machine(cli, agent, command):
    pauses(agent, ["role=web"], [])
    result = cli(command, "--tag", "role=web", "--tag", "zone=esat")
    assert (result.exit_code, result.stdout) == (3, "")
    assert "no machine has zone=esat" in result.stderr
    assert all(request.method == "GET" for request in agent.requests)


@pytest.mark.parametrize("args", [("wbe1",), ("WEB1",), ("web1 ",), ("wbe1", "--json")])
def test_pausing_an_unknown_machine_fails_and_pauses_nothing(cli, agent, args):
    """A maintenance script must not continue as if the machine were paused."""
    pauses(agent, [], [])
    agent.will_respond("POST", "/v1/pause", Reply(200, NO_PAUSES))
    result = cli("pause", "--agent", *args)
    assert (result.exit_code, result.stdout) == (3, "")
    assert "no machine named" in result.stderr
    assert all(request.method == "GET" for request in agent.requests)


def test_resuming_a_job_notes_that_the_cluster_is_still_paused(cli, agent):
    agent.will_respond("GET", "/v1/pause", Reply(200, NO_PAUSES | {"paused": True, "jobs": [{"job": "a"}]}))
    agent.will_respond("POST", "/v1/unpause", Reply(200, NO_PAUSES | {"paused": True}))
    assert cli("resume", "a").stdout == 'Resumed "a", but the whole cluster is still paused.\n'


def pauses(agent, before, after):
    """Set up two machines with role=web, and the tags that are paused before and after `resume`."""
    agent.members = [
        make_member(name) | {"Tags": {"role": "web"}, "facts": {"meshcron.host": name}} for name in ("web1", "web2")
    ]
    for method, path, tags in (("GET", "/v1/pause", before), ("POST", "/v1/unpause", after)):
        agent.will_respond(method, path, *[Reply(200, NO_PAUSES | {"tags": [{"tag": tag} for tag in tags]})] * 2)


@pytest.mark.parametrize("argv", [("--agent", "wbe1"), ("--tag", "role=wbe"), ("--agent", "wbe1", "--json")])
def test_the_resume_command_fails_if_its_argument_matches_no_pause_or_machine(cli, agent, argv):
    pauses(agent, ["meshcron.host=web1"], ["meshcron.host=web1"])
    result = cli("resume", *argv)
    assert result.exit_code == 3
    assert "Resumed" not in result.stdout
    assert "no machine" in result.stderr


@pytest.mark.parametrize(
    ("argv", "before", "after", "output"),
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
def test_resume_reports_if_there_was_no_such_pause_or_another_pause_still_applies(
    cli, agent, argv, before, after, output
):
    """The exit code is still 0, because a script may call `resume` after its pause has expired."""
    pauses(agent, before, after)
    result = cli("resume", *argv)
    assert (result.exit_code, result.stdout) == (0, f"{output}\n")
    assert ("Other pauses" in result.stderr) is bool(after)


@pytest.mark.parametrize("command", ["members", "status"])
@pytest.mark.parametrize(("status", "code"), [(403, "forbidden"), (503, "no_leader")])
def test_status_and_members_warn_if_they_cannot_read_the_pauses(cli, agent, command, status, code):
    agent.will_respond("GET", "/v1/pause", refused(status, code, "the cause"))
    result = cli(command)
    assert result.exit_code == 0
    assert "paused machines and jobs are not shown: the cause" in result.stderr


def test_the_wait_option_of_pause_is_refused_without_a_machine_name(cli: Any, agent: Any) -> None:
    """`pause --wait` waits until one named machine is no longer in use."""
    result = cli("pause", "--tag", "role=web", "--wait")
    assert (result.exit_code, "add --on NAME" in result.stderr) == (2, True)
    assert [one for one in agent.requests if one.method == "POST"] == []


def test_pressing_ctrl_c_while_the_pause_command_waits_prints_that_the_pause_remains(
    cli: Any, agent: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent.members = [make_member("nas")]
    drained = {"tags": [{"tag": "meshcron.host=nas", "until": None}], "drained": [{"machine": "nas", "used_by": "a"}]}
    agent.will_respond("POST", "/v1/pause", Reply(200, NO_PAUSES | drained))
    monkeypatch.setattr("meshcron.cli.jobs.pauses.time", Mock(sleep=Mock(side_effect=KeyboardInterrupt)))
    result = cli("pause", "--on", "nas", "--wait")
    assert result.exit_code == 130
    assert result.stderr.endswith("meshcron: stopped waiting; the pause stays. To resume: meshcron resume --on nas\n")
