"""The summary at the start of `meshcron status`, which says whether the jobs are OK."""

from __future__ import annotations

import pytest

from meshcron.domain.versions import refused_warning
from meshcron.formats.messages import REMOVED
from tests.unit.cli.conftest import Reply, make_member, refused

PATH = "/v1/stats/health"


def summary(ok=0, *, attention=0, urgent=(), warnings=None, **others):
    jobs = [{"name": name, "health": {"status": status, "reason": "Why."}} for name, status in urgent]
    counts = {"total": ok + sum(others.values()), "ok": ok, "others": others, "needs_attention": attention}
    counts |= {"groups": [], "ok_with_warning": 0, "warning_exit_codes": []}
    return Reply(200, counts | {"warnings": warnings or len(jobs), "urgent": jobs})


def summary_lines(result):
    return result.stdout.partition("\nagent ")[0].splitlines()


@pytest.mark.parametrize(
    ("reply", "lines"),
    [
        (summary(), ["There are no jobs yet."]),
        (summary(1), ["The only job is OK."]),
        (summary(10_000), ["All 10,000 jobs are OK."]),
        (
            summary(2, acknowledged=1, new=1, paused=1, disabled=3),
            ["No job needs attention (2 OK, 1 acknowledged, 1 not run yet, 1 paused, 3 disabled)."],
        ),
        (summary(disabled=2), ["No job needs attention (2 disabled)."]),
        (
            summary(3, waiting=1, urgent=[("dump", "waiting")]),
            ["1 of 4 jobs has a warning (1 waiting, 3 OK).", "  waiting  dump: Why."],
        ),
        (
            summary(1, failed=1, overdue=4, attention=5, warnings=5, urgent=[("a", "failed"), ("b", "overdue")]),
            [
                "5 of 6 jobs need attention (1 failed, 4 overdue, 1 OK).",
                "  failed   a: Why.",
                "  overdue  b: Why.",
                "  and 3 more. Try: meshcron ls",
            ],
        ),
        (
            refused(403, "forbidden", "no"),
            ["The status of the jobs is unknown, because this token may not see all jobs."],
        ),
        (refused(503, "no_leader", "no leader"), ["The status of the jobs is unknown: no leader."]),
    ],
)
def test_status_begins_with_a_summary_of_job_health(cli, agent, reply, lines):
    agent.will_respond("GET", PATH, reply)
    result = cli("status")
    assert (result.exit_code, summary_lines(result)) == (0, lines)


def test_a_sleeping_machine_is_not_reported_as_an_outage(cli, terminal, agent):
    """`meshcron status` says that the machine is asleep, and prints no warning about it."""
    agent.members += [make_member(name, Status=4, voter=False, asleep=True) for name in ("nas", "laptop")]
    notes = [{"kind": "no_report", "machine": "nas", "text": "no report from nas"}]
    agent.will_respond("GET", "/v1/standalone", Reply(200, [{"name": "a", "deleted": False, "notes": notes}]))
    agent.will_respond("GET", PATH, *[summary(16)] * 2)
    result = cli("status")
    assert (summary_lines(result), result.stderr) == (["All 16 jobs are OK. laptop and nas are asleep."], "")
    agent.members.append(make_member("web1", Status=4, voter=False))
    shown = terminal("status")
    assert shown.startswith("All 16 jobs are OK. web1 is offline. laptop and nas are asleep.\n\n")
    assert "4 (1 online, 1 offline, 2 asleep; 1 voter)" in shown
    # In piped output, which scripts parse, the machine's state is still `failed`.
    for table, states in ((terminal("members"), ["asleep", "offline"]), (cli("members").stdout, ["failed"] * 2)):
        assert [line.split()[1] for line in table.splitlines() if line.startswith(("nas", "web1"))] == states


def test_members_says_why_a_machine_stays_on_without_changing_the_piped_table(cli, agent):
    agent.members += [make_member("laptop"), make_member("nas")]
    table = cli("members").stdout
    agent.members[-1]["stays_on"] = "it is a voter"
    result = cli("members")
    assert (result.stdout, result.stderr) == (table, "nas stays on when it is idle: it is a voter.\n")


def test_members_names_a_machine_that_is_offline_because_its_version_was_refused(cli, agent):
    agent.members += [make_member("laptop", Status=4), make_member("nas", Status=4, refused=True)]
    assert cli("members").stderr == f"{refused_warning('nas')}\n"


def test_the_status_summary_mentions_pauses(cli, agent):
    agent.members[0]["Tags"] = {"role": "db"}
    agent.will_respond("GET", PATH, *[summary(2)] * 2)
    agent.will_respond("GET", "/v1/pause", Reply(200, {"paused": False, "tags": [{"tag": "role=db"}], "jobs": []}))
    assert summary_lines(cli("status")) == ["All 2 jobs are OK. one is paused."]
    agent.mesh["paused"] = True
    assert summary_lines(cli("status")) == ["All schedules are paused. No job needs attention (2 OK)."]


def test_the_status_command_reports_the_jobs_as_unknown_if_the_agent_has_no_leader(cli, agent):
    agent.will_respond("GET", "/ready", refused(503, "no_leader", "no quorum"))
    agent.will_respond("GET", PATH, summary(2))
    result = cli("status")
    assert result.exit_code == 4
    assert summary_lines(result) == ["The status of the jobs is unknown, because this agent is not ready."]


def test_the_status_of_a_removed_machine_does_not_call_the_others_offline(cli, agent):
    agent.members.append(make_member("web1", Status=4))
    agent.will_respond("GET", "/ready", refused(503, "no_leader", f"this agent is no longer a member: {REMOVED}"))
    result = cli("status")
    assert (result.exit_code, REMOVED in result.stdout) == (4, True)
    assert summary_lines(result) == ["The status of the jobs is unknown, because this agent is not ready."]


def test_only_a_terminal_shows_groups_of_failures(cli, terminal, agent):
    jobs = [{"name": name, "health": {"status": "failed", "reason": "Why."}} for name in "abcdefghijkz"]
    ungrouped = summary(failed=13, attention=13, warnings=13).value | {"urgent": jobs[:10]}
    group = {"status": "timeout", "exit_code": None, "error": "db1 refused", "jobs": list("abcdefghijk")}
    grouped = ungrouped | {"groups": [group], "ungrouped": jobs[-1:]}
    agent.will_respond("GET", PATH, *(Reply(200, one) for one in (grouped, grouped, ungrouped)))
    assert terminal("status").splitlines()[1:4] == [
        "  failed  11 jobs timed out: db1 refused (a, b, c, d, e and 6 more)",
        "  failed  z: Why.",
        "  and 1 more. Try: meshcron ls",
    ]
    single = [*(f"  failed  {name}: Why." for name in "abcdefghij"), "  and 3 more. Try: meshcron ls"]
    assert summary_lines(cli("status"))[1:] == single
    assert terminal("status").splitlines()[1:12] == single
