"""`/v1/upcoming` lists the next ticks of all jobs, and `/v1/match` shows on which machines a job would run."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import HOUR_US, MINUTE_US, SECOND_US
from tests.unit.api.api_client import Client
from tests.unit.api.api_fake import NOW_US, FakeCluster


def add_job_due_in(cluster: FakeCluster, name: str, in_us: int, **fields: object) -> None:
    """Add a job whose next tick is `in_us` microseconds from now."""
    view = cluster.add_job(name, **fields)
    cluster.views[name] = replace(view, next_wall_us=NOW_US + in_us)


def test_upcoming_lists_the_ticks_of_all_jobs_in_time_order(admin: Client, cluster: FakeCluster) -> None:
    """Each tick has the job's usual duration. Disabled jobs and ticks after the window are omitted."""
    cluster.is_even, cluster.step_us = True, HOUR_US
    add_job_due_in(cluster, "hourly", HOUR_US)
    add_job_due_in(cluster, "soon", 90 * MINUTE_US, schedule="@every 2h")
    add_job_due_in(cluster, "off", HOUR_US, disabled=True)
    add_job_due_in(cluster, "later", 4 * HOUR_US)
    cluster.add_execution("hourly")
    found = admin("GET", "/v1/upcoming?hours=4").json
    assert [(one["job"], one["at"]) for one in found] == [
        ("hourly", "2030-01-01T01:00:00Z"),
        ("soon", "2030-01-01T01:30:00Z"),
        ("hourly", "2030-01-01T02:00:00Z"),
        ("soon", "2030-01-01T02:30:00Z"),
        ("hourly", "2030-01-01T03:00:00Z"),
        ("soon", "2030-01-01T03:30:00Z"),
    ]
    assert {one["job"]: one["usual_ms"] for one in found} == {"hourly": 1500, "soon": 0}
    assert admin("GET", "/v1/upcoming?hours=4&_start=1&_end=3").json == found[1:3]
    assert len(admin("GET", "/v1/upcoming").json) == 4


def test_upcoming_list_is_bounded_for_jobs_that_run_every_second(admin: Client, cluster: FakeCluster) -> None:
    """Each job has 604,800 ticks in a week. The response has 100 by default, and at most 1,000."""
    cluster.is_even, cluster.step_us = True, SECOND_US
    for number in range(20):
        add_job_due_in(cluster, f"busy{number:02d}", SECOND_US)
    found = admin("GET", "/v1/upcoming?hours=168").json
    assert len(found) == 100
    assert [one["job"] for one in found[:20]] == [f"busy{number:02d}" for number in range(20)]
    assert found[99]["at"] == "2030-01-01T00:00:05Z"
    assert len(admin("GET", "/v1/upcoming?hours=168&_end=9999").json) == 1000


@pytest.mark.parametrize("hours", ["x", "0", "-1", "169", "1.5", ""])
def test_invalid_upcoming_hours_are_rejected_with_the_allowed_range(admin: Client, hours: str) -> None:
    response = admin("GET", f"/v1/upcoming?hours={hours}")
    assert (response.status, response.error["field"], response.error["hint"]) == (
        400,
        "hours",
        "use an integer from 1 to 168",
    )


def test_the_match_endpoint_lists_the_online_agents_that_have_the_given_tags(
    admin: Client, cluster: FakeCluster
) -> None:
    """`GET /v1/match` shows where a job with these tags could run. Its field `take` says how many of the listed agents
    would run the job: all of them, or only one for a tag such as `role=web:1`."""

    def match(query: str) -> object:
        return admin("GET", f"/v1/match{query}").json

    assert match("") == {"agents": ["agent1", "agent2"], "take": 2}
    assert match("?tags[role]=web") == {"agents": ["agent1", "agent2"], "take": 2}
    assert match("?tags[role]=web:1&tags[meshcron.os]=linux") == {"agents": ["agent1", "agent2"], "take": 1}
    assert match("?tags[role]=web:5") == {"agents": ["agent1", "agent2"], "take": 2}
    assert match("?tags[role]=db") == {"agents": [], "take": 0}
    assert match("?tags=role=db") == {"agents": [], "take": 0}
    assert match("?tags=role=web:1&tags=meshcron.os=linux") == {"agents": ["agent1", "agent2"], "take": 1}
    cluster.failed = cluster.names.values()
    assert match("?tags[role]=web:1") == {"agents": [], "take": 0}


def test_the_match_endpoint_rejects_a_tag_whose_machine_count_is_not_a_number(admin: Client) -> None:
    response = admin("GET", "/v1/match?tags[role]=web:many")
    assert (response.status, response.error["field"]) == (400, "tags.role")


def test_listing_upcoming_ticks_from_an_offset_above_10000_is_refused(viewer: Client) -> None:
    """A job that runs each second has 600,000 ticks in a week. Computing all ticks before a large `_start` offset would
    block the agent."""
    assert viewer("GET", "/v1/upcoming?_start=10000").status == 200
    assert viewer("GET", "/v1/upcoming?_start=10001").error["field"] == "_start"
