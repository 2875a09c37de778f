"""The commands `status`, `members` and `leave`."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest

from meshcron.formats.protocol import PROTOCOL
from meshcron.version import version
from tests.unit.cli.conftest import Reply, make_job, make_member


def member(name: str, **more: Any) -> dict[str, Any]:
    return make_member(name, **{"Addr": "10.0.0.1", "clock_skew_ms": 3} | more)


def test_status_shows_the_agent_readiness_and_cluster_counts(cli: Any, agent: Any) -> None:
    agent.mesh = {"leader": "one", "term": 4, "jobs": 7, "cluster": "c1", "fingerprint": "ab", "encrypted": True}
    agent.mesh["applied_index"] = 9
    agent.members = [member("one", leader=True, running=2), member("two", Status=4), member("three", voter=False)]
    result = cli("status")
    assert result.exit_code == 0
    shown = dict(line.split(maxsplit=1) for line in result.stdout.splitlines()[1:])
    assert shown == {
        "agent": f"one (meshcron 0.1.0) at {agent.url}",
        "state": "ready",
        "leader": "one",
        "term": "4",
        "ledger": "embedded",
        "members": "3 (2 alive, 1 failed; 2 voters)",
        "jobs": "7",
        "running": "2",
        "tags": "role=db",
        "cluster": "c1",
        "fingerprint": "ab",
    }
    agent.mesh |= {"jobs": 0, "applied_index": 0}
    assert "\njobs" not in cli("status").stdout  # an agent without the log has no job count


def test_status_without_a_leader_prints_its_full_report_and_exits_with_code_4(cli: Any, agent: Any) -> None:
    """`status` does not wait for a leader. Scripts can detect the problem by the exit code, and warnings go to
    stderr."""
    agent.mesh = {"leader": "", "paused": True, "encrypted": False, "warnings": ["the API is open"]}
    error = {"code": "no_leader", "message": "no quorum: 1 of 3 voters", "hint": ""}
    reply = type("R", (), {"status": 503, "value": {"error": error}, "headers": {}})()
    agent.will_respond("GET", "/ready", reply, reply)
    result = cli("status")
    assert result.exit_code == 4
    assert "state       not ready: no quorum: 1 of 3 voters\n" in result.stdout
    assert "leader      nobody\n" in result.stdout
    assert "scheduling  paused for the whole cluster\n" in result.stdout
    assert result.stderr == "warning: the API is open\n"
    result = cli("status", "--json")
    page = json.loads(result.stdout)
    assert (result.exit_code, page["ready"], page["reason"]) == (4, False, "no quorum: 1 of 3 voters")


def test_status_on_a_worker_explains_why_the_cluster_has_no_leader(cli: Any, agent: Any) -> None:
    """A worker needs the leader to check a token, so it cannot serve the full status without one. `meshcron status`
    prints only why there is no leader, and exits with code 4."""
    for path, message in (("/ready", "no majority of the voters: no contact with two for 9 s"), ("/v1/", "no leader")):
        error = {"code": "no_leader", "message": message, "hint": ""}
        reply = type("R", (), {"status": 503, "value": {"error": error}, "headers": {}})()
        agent.will_respond("GET", path, reply)
    result = cli("status")
    assert (result.exit_code, result.stdout) == (4, "")
    assert result.stderr == "meshcron: not ready: no majority of the voters: no contact with two for 9 s\n"


def test_status_names_the_pending_restart_only_of_the_agent_on_this_machine(
    cli: Any, agent: Any, tmp_path: Path
) -> None:
    env = {"MESHCRON_DATA_DIR": str(tmp_path)}
    assert cli("status", env=env).stderr == ""
    (tmp_path / "agent.json").write_text(json.dumps({"url": agent.url, "pid": os.getpid()}))
    result = cli("status", env=env)
    warning = f"warning: meshcron {version()} is installed, but the agent still runs 0.1.0. Try: restart the agent\n"
    assert (result.exit_code, result.stderr) == (0, warning)


def test_status_json_adds_readiness(cli: Any, agent: Any) -> None:
    """`status --json` prints the API's status object with an added `ready` field."""
    page = json.loads(cli("status", "--json").stdout)
    assert page["agent"] == {"name": "one", "version": "0.1.0", "protocol": PROTOCOL}
    assert page["ready"] is True


def test_members_lists_one_sorted_line_per_machine(cli: Any, agent: Any) -> None:
    """An IPv6 address is shown in brackets, and a skewed clock is shown with its offset."""
    agent.members = [
        member("two", Status=4, voter=False, Addr="fe80::1", clock_skew_ms=-300, Tags={"role": "web"}),
        member("one", leader=True, running=2),
        member("unheard", Status=4, Addr="", Port=0, version=""),
    ]
    lines = [line.split() for line in cli("members").stdout.splitlines()]
    assert lines == [
        ["NAME", "STATE", "ROLE", "ADDRESS", "RUNNING", "CLOCK", "VERSION", "TAGS"],
        ["one", "alive", "leader", "10.0.0.1:8947", "2", "ok", "0.1.0", "-"],
        ["two", "failed", "agent", "[fe80::1]:8947", "0", "-300", "ms", "0.1.0", "role=web"],
        ["unheard", "failed", "voter", "-", "0", "ok", "-", "-"],
    ]


@pytest.mark.parametrize(
    ("skew_ms", "width", "shown"),
    [(-21_213_824_515, 200, "-246 days"), (7_200_000, 200, "+2 h"), (300, 200, "+300 ms"), (-5000, 0, "-5000 ms")],
)
def test_clock_skew_is_shown_in_a_readable_unit_except_in_a_pipe(
    cli: Any, agent: Any, monkeypatch: pytest.MonkeyPatch, skew_ms: int, width: int, shown: str
) -> None:
    monkeypatch.setattr("meshcron.cli.cluster.cluster.terminal_width", lambda: width)
    agent.members = [member("n1", leader=True), member("n2", clock_skew_ms=skew_ms)]
    assert f" {shown} " in cli("members").stdout


def test_clock_skew_warning_in_a_two_machine_cluster_does_not_say_which_clock_is_wrong(cli: Any, agent: Any) -> None:
    agent.members = [member("n1", leader=True), member("n2", voter=False, clock_skew_ms=-300_000)]
    assert "the clocks of n1 and n2 differ by 5 min; schedules follow n1" in cli("members").stderr


def test_removing_an_unknown_member_exits_with_code_3(cli: Any, agent: Any) -> None:
    """The error suggests a similar name, or the command that lists the members."""
    agent.members = [member("backup"), member("two")]
    for name, line in {
        "bakup": 'no machine named "bakup", did you mean "backup"?',
        "x": 'no machine named "x". Try: meshcron members',
    }.items():
        error = {"code": "not_found", "message": f"no member named {name!r}", "field": "", "hint": ""}
        reply = type("R", (), {"status": 404, "value": {"error": error}, "headers": {}})()
        agent.will_respond("DELETE", f"/v1/members/{name}", reply)
        result = cli("members", "rm", name)
        assert (result.exit_code, result.stderr) == (3, f"meshcron: {line}\n")


def room(agent: Any) -> None:
    """Add two offline PCs to the agent's own machine, `one`."""
    agent.members = [make_member("one", id="id-one")]
    agent.members += [make_member(name, id=f"id-{name}", Status=4, Tags={"room": "a"}) for name in ("pc1", "pc2")]
    for one in agent.members:
        for key in (one["Name"], one["id"]):
            agent.will_respond("DELETE", f"/v1/members/{key}", Reply(202, {"name": one["Name"]}))


def removals(agent: Any) -> list[str]:
    return [one.path.removeprefix("/v1/members/") for one in agent.requests if one.method == "DELETE"]


def test_members_rm_removes_several_machines_and_names_a_job_that_loses_them_all(cli: Any, agent: Any) -> None:
    room(agent)
    agent.jobs = {"update": make_job("update", tags={"room": "a"})}
    result = cli("members", "rm", "pc1", "pc2")
    advice = 'is leaving. Stop its agent when "meshcron members" on another machine no longer lists it.'
    key = "The machines still have the cluster key, and can use it to join again."
    assert (result.exit_code, result.stdout) == (0, f"pc1 {advice}\npc2 {advice}\n{key}\n")
    [warning] = result.stderr.splitlines()
    assert warning.startswith("warning: these jobs cannot run without pc2: update. ")


@pytest.mark.parametrize(
    ("names", "code", "removed"),
    [
        (("pc1", "pc2", "pc22"), 3, []),
        (("pc1", ""), 2, []),
        (("pc1", "pc2", "one"), 2, []),
        (("pc1", "pc1", "id-pc1", "id-pc2"), 0, ["pc1", "pc2"]),
        (("one", "pc1"), 0, ["pc1", "one"]),
    ],
    ids=["a typo", "an empty name", "all machines", "repeated names and IDs", "the agent's own machine last"],
)
def test_members_rm_checks_all_names_before_it_removes_any(
    cli: Any, agent: Any, names: tuple[str, ...], code: int, removed: list[str]
) -> None:
    room(agent)
    assert (cli("members", "rm", *names).exit_code, removals(agent)) == (code, removed)


def test_members_rm_prints_an_object_for_one_name_and_a_list_for_several(cli: Any, agent: Any) -> None:
    room(agent)
    assert json.loads(cli("members", "rm", "--json", "one").stdout) == {"name": "one"}
    assert json.loads(cli("members", "rm", "--json", "pc1", "pc2").stdout) == [{"name": "pc1"}, {"name": "pc2"}]


def test_members_rm_uses_connection_options_that_are_given_before_the_subcommand(
    cli: Any, agent: Any, tmp_path: Path
) -> None:
    """In `members --token-file FILE rm NAME`, the option comes before `rm`. If such options were ignored, the command
    could permanently remove a member of the wrong cluster."""
    (tmp_path / "token").write_text("another")
    result = cli("members", "--token-file", str(tmp_path / "token"), "rm", "two")
    assert (result.exit_code, [one.headers["Authorization"] for one in agent.requests]) == (5, ["Bearer another"])


def test_members_rm_with_the_url_option_needs_no_local_agent(cli: Any, agent: Any, tmp_path: Path) -> None:
    """`members rm --url URL` contacts the agent at that URL. It must not fail because the local data directory has no
    agent."""
    reply = type("R", (), {"status": 200, "value": {"name": "two"}, "headers": {}})
    agent.will_respond("DELETE", "/v1/members/two", reply())
    env = {"MESHCRON_URL": "", "MESHCRON_DATA_DIR": str(tmp_path)}
    result = cli("members", "rm", "two", "--url", agent.url, env=env)
    assert (result.exit_code, result.stderr) == (0, "")


@pytest.mark.parametrize("others", [(), ("two",)])
@pytest.mark.parametrize("command", ["members", "status"])
def test_only_doctor_advises_more_machines(cli, agent, command, others):
    agent.members = [member("one"), *(member(name, voter=False) for name in others)]
    assert cli(command).stderr == ""


def test_the_leave_command_tells_the_user_to_check_the_removal_on_another_machine(cli: Any, agent: Any) -> None:
    """A removed agent receives no more updates, so it cannot confirm its own removal. The user must run `meshcron
    members` elsewhere."""
    reply = type("R", (), {"status": 200, "value": {"name": "two"}, "headers": {}})
    agent.will_respond("POST", "/v1/leave", reply())
    agent.will_respond("DELETE", "/v1/members/two", reply())
    expected = 'two is leaving. Stop its agent when "meshcron members" on another machine no longer lists it.\n'
    assert cli("leave").stdout == expected
    # `members rm` prints the same advice, and also warns that the machine keeps the cluster key.
    key = "The machine still has the cluster key, and can use it to join again.\n"
    assert cli("members", "rm", "two").stdout == expected + key


def test_leave_on_a_worker_suggests_members_rm(cli: Any, agent: Any) -> None:
    """A worker's local token lacks the admin role, so the worker must be removed from another machine."""
    error = {"code": "forbidden", "message": "this needs a token with the role admin", "field": "", "hint": ""}
    reply = type("R", (), {"status": 403, "value": {"error": error}, "headers": {}})
    agent.will_respond("POST", "/v1/leave", reply())
    result = cli("leave")
    expected = "this needs a token with the role admin"
    expected += '; "meshcron members rm NAME" on another machine also removes this one'
    assert (result.exit_code, result.stderr) == (5, f"meshcron: {expected}\n")


def test_status_counts_jobs_without_a_matching_machine(cli: Any, agent: Any) -> None:
    """`status` shows how many enabled jobs match no machine."""
    agent.mesh = {"jobs": 3, "applied_index": 9}
    agent.jobs = {name: make_job(name, skip_reason="") for name in ("backup", "old", "fine")}
    agent.jobs["old"]["disabled"] = True
    agent.stranded = frozenset({"backup", "old"})
    assert "jobs     3 (1 without a matching machine: meshcron ls --no-agent)\n" in cli("status").stdout
    assert [line.split()[0] for line in cli("ls", "--no-agent").stdout.splitlines()[1:]] == ["backup", "old"]


def test_ls_warns_while_the_cluster_is_paused(cli: Any, agent: Any) -> None:
    """During a pause, each job looks healthy and has a next run, so `ls` warns that none will run."""
    agent.jobs["backup"] = make_job("backup", status="success")
    assert cli("ls").stderr == ""
    agent.mesh = {"paused": True}
    assert cli("ls").stderr == "warning: all schedules are paused. Try: meshcron resume\n"


@pytest.mark.parametrize("command", [("leave",), ("members", "rm", "one")])
def test_removing_a_machine_warns_about_jobs_that_depend_on_it(cli: Any, agent: Any, command: tuple[str, ...]) -> None:
    """The warning names the jobs that can run only on this machine, or list it in `needs`. A job is not named if it
    also matches an offline machine, but is named if its only other machine is leaving the cluster."""
    agent.members = [
        make_member("one", Tags={"disk": "big", "role": "web", "gpu": "yes"}),
        make_member("two", Tags={"role": "web"}, Status=4),
        make_member("three", Tags={"gpu": "yes"}, Status=2),
    ]
    jobs = {
        "backup": {"tags": {"disk": "big:1"}},
        "copy": {"tags": {"role": "web"}, "needs": ["one"]},
        "everywhere": {"tags": {}},
        "nowhere": {"tags": {"role": "db"}},
        "off": {"tags": {"disk": "big"}, "disabled": True},
        "render": {"tags": {"gpu": "yes"}},
        "site": {"tags": {"role": "web"}},
    }
    agent.jobs = {name: make_job(name, **fields) for name, fields in jobs.items()}
    agent.will_respond("POST", "/v1/leave", Reply(202, {"name": "one"}))
    agent.will_respond("DELETE", "/v1/members/one", Reply(202, {"name": "one"}))
    assert cli(*command).stderr.startswith("warning: these jobs cannot run without one: backup, copy, render. Change")
