"""The work that pages and lists do does not multiply the numbers of jobs, runs and machines."""

from __future__ import annotations

import gc
from unittest.mock import Mock

from meshcron.domain.constants import HOUR_US
from meshcron.domain.model import Status
from meshcron.service.timeline import AHEAD_US, runs_of
from meshcron.web.pages import machines
from tests.unit.web.reading import page


def spy(cluster, method: str) -> Mock:
    setattr(cluster, method, calls := Mock(wraps=getattr(cluster, method)))
    return calls


def searches_for_failures(history: Mock) -> list[dict[str, object]]:
    filters = (call.kwargs["filters"] for call in history.call_args_list)
    return [one for one in filters if "agent" in one and "status" in one]


def test_the_machines_page_searches_for_failures_only_before_the_runs_that_it_has_read(admin, cluster, monkeypatch):
    monkeypatch.setattr(machines, "NEWEST_MAX", 3)
    cluster.add_job("backup")
    cluster.add_execution("backup", Status.FAILED, run_id="broken")
    oldest_read = cluster.add_execution("backup")
    cluster.wall_us += HOUR_US
    history = spy(cluster, "history")
    assert "/ui/runs/broken" in page(admin, "/ui/machines")
    assert searches_for_failures(history) == []

    cluster.add_execution("backup")
    cluster.add_execution("backup")
    assert "/ui/runs/broken" in page(admin, "/ui/machines")
    assert {one["until_wall_us"] for one in searches_for_failures(history)} == {oldest_read.scheduled_wall_us}


def test_the_last_run_of_a_job_is_found_in_its_newest_executions(admin, cluster):
    cluster.add_job("backup")
    cluster.add_execution("backup", Status.FAILED)
    for _ in range(30):
        cluster.add_execution("backup")
    history = spy(cluster, "history")
    assert admin.get("/v1/jobs").json[0]["last_run"]["status"] == "success"
    assert sum(call.kwargs["limit"] for call in history.call_args_list) == 2


def test_the_last_run_is_found_behind_many_skipped_ones(admin, cluster):
    cluster.add_job("backup")
    cluster.add_execution("backup", Status.TIMEOUT)
    for _ in range(99):
        cluster.add_execution("backup", Status.SKIPPED)
    assert admin.get("/v1/jobs").json[0]["last_run"]["agents"]


def test_the_page_of_a_run_describes_the_machines_no_more_often_for_a_longer_chain(admin, cluster):
    def descriptions(name: str, length: int) -> int:
        cluster.add_job(f"{name}0")
        cluster.add_execution(f"{name}0", run_id=f"{name}-run0")
        for number in range(1, length):
            parent = f"{name}{number - 1}"
            cluster.add_job(f"{name}{number}", parent_jobs=(parent,))
            env = {"MESHCRON_PARENT": parent, "MESHCRON_PARENT_RUN": f"{name}-run{number - 1}"}
            cluster.add_execution(f"{name}{number}", run_id=f"{name}-run{number}", trigger="parent", env=env)
        member_views = spy(cluster, "member_views")
        assert f"/ui/runs/{name}-run0" in page(admin, f"/ui/runs/{name}-run{length - 1}")
        return member_views.call_count

    assert descriptions("short", 2) == descriptions("long", 6)


def test_the_garbage_collector_scans_neither_executions_nor_their_summaries(cluster):
    """Requests and caches hold tens of thousands, and a scan of them stops the event loop."""
    cluster.add_job("backup")
    executions = [cluster.add_execution("backup") for _ in range(2)]
    first, second = runs_of(executions, cluster.wall_us)
    assert not any(map(gc.is_tracked, (*executions, first, *first.parts)))
    assert first.parts[0].excerpt is second.parts[0].excerpt


def test_the_timeline_asks_only_for_the_ticks_in_its_range(admin, cluster):
    cluster.add_job("backup", jitter=HOUR_US)
    coming = spy(cluster, "coming")
    assert admin.get("/v1/day").json[0]["next"]
    assert coming.call_args.args[2] == cluster.wall_us + AHEAD_US
