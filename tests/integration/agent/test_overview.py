"""The overview routes of a real agent, which summarize the past and upcoming runs of all jobs."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from tests.integration.agent.real_agent import RealAgent


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealAgent]:
    """An agent with a job that succeeded, a job that failed, and a job that never ran."""
    real = RealAgent(tmp_path_factory.mktemp("agent") / "data", "--tag", "role=db")
    real.start()
    minute = (datetime.now(UTC).minute + 30) % 60  # so that the job is not due during the tests
    real.add("good", "sleep 0.3", schedule=f"{minute} * * * *", timezone="UTC")
    real.add("bad", "exit 3", schedule="@every 2h")
    real.add("other", schedule=f"0 0 1 {(datetime.now(UTC) + timedelta(days=180)).month} *")
    for name in ("good", "bad"):
        real.call("POST", f"/v1/jobs/{name}/run?wait=20")
    yield real
    assert real.stop() == 0


def test_upcoming_lists_the_next_ticks_of_all_jobs_in_order(agent: RealAgent) -> None:
    """The first tick of a job in `/v1/upcoming` equals the job's own `next`."""
    found = agent.call("GET", "/v1/upcoming?hours=4")
    assert found == sorted(found, key=lambda one: one["at"])
    assert [one["job"] for one in found].count("good") == 4
    for name in ("good", "bad"):
        first = next(one for one in found if one["job"] == name)
        assert first["at"] == agent.call("GET", f"/v1/jobs/{name}")["next"]
        assert (first["usual_ms"] > 0) is (name == "good")
    assert datetime.fromisoformat(found[-1]["at"]) < datetime.now(UTC) + timedelta(hours=4)


def test_the_match_endpoint_selects_machines_by_tags_and_host_attributes(agent: RealAgent) -> None:
    assert agent.call("GET", "/v1/match?tags[role]=db:1&tags[meshcron.os]=linux") == {"agents": ["one"], "take": 1}
    assert agent.call("GET", "/v1/match?tags[role]=web") == {"agents": [], "take": 0}


def test_the_day_endpoint_lists_failed_jobs_before_successful_ones(agent: RealAgent) -> None:
    bad, good = agent.call("GET", "/v1/day")
    assert [row["job"] for row in (bad, good)] == ["bad", "good"]
    (mark,) = bad["marks"]
    assert (mark["status"], mark["mended"]) == ("failed", False)
    assert agent.call("GET", f"/v1/runs/{mark['run_id']}")[0]["exit_code"] == 3
    (mark,) = good["marks"]
    assert (mark["status"], mark["runs"]) == ("success", 1)
    assert good["next"][0] == agent.call("GET", "/v1/jobs/good")["next"]


def test_history_counts_include_each_execution_exactly_once(agent: RealAgent) -> None:
    found = agent.call("GET", "/v1/history/counts?step=1h")
    assert sum(one["success"] for one in found) == 1
    assert sum(one["failed"] for one in found) == 1
    assert {one[key] for one in found for key in ("mended", "skipped")} == {0}


def test_the_job_list_includes_recent_runs_and_a_schedule_description(agent: RealAgent) -> None:
    bad, good, other = agent.call("GET", "/v1/jobs?recent=5")
    assert [run["status"] for run in bad["recent"] + good["recent"]] == ["failed", "success"]
    assert good["usual_ms"] == good["recent"][0]["duration_ms"] > 0
    assert (other["recent"], other["usual_ms"]) == ([], 0)
    assert good["words"] == agent.call("GET", f"/v1/explain?schedule={good['schedule'].replace(' ', '+')}")["words"]


def test_the_stats_route_counts_jobs_and_members_and_reports_the_next_run(agent: RealAgent) -> None:
    found = agent.call("GET", "/v1/stats")
    assert found["jobs"] == {"total": 3, "disabled": 0, "failed": 1, "missed": 0, "needs_attention": 1}
    assert found["members"] == {"total": 1, "alive": 1, "voters": 1}
    first = min(agent.call("GET", "/v1/jobs"), key=lambda job: job["next"])
    assert found["next"] == {"job": first["name"], "at": first["next"]}


def test_stats_do_not_count_a_job_as_failed_after_a_user_acknowledges_the_failure(agent: RealAgent) -> None:
    """A user marks a job's failure as seen, so `/v1/stats` no longer counts the job as failed. After its next failure,
    the job counts again."""
    # This test must be the last in the file, because it adds a run to the history of the shared agent.
    run_id = agent.call("GET", "/v1/jobs?recent=1")[0]["recent"][0]["run_id"]
    assert agent.call("POST", "/v1/jobs/bad/seen", {"run_id": run_id})["seen"]["run_id"] == run_id
    assert agent.call("GET", "/v1/stats")["jobs"]["failed"] == 0
    agent.call("POST", "/v1/jobs/bad/run?wait=20")
    assert agent.call("GET", "/v1/stats")["jobs"]["failed"] == 1
    assert "seen" not in agent.call("GET", "/v1/jobs/bad")
