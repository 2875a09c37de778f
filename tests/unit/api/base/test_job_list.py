"""Filtering, sorting and paging of the job list, which must not block the event loop however many jobs there are."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Sequence
from itertools import pairwise
from unittest.mock import patch

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshcron import pacing
from meshcron.api.base import job_list
from meshcron.api.base.job_list import COLUMNS, JobLists
from meshcron.errors import InvalidRequest
from meshcron.service.last_run import LastRuns
from meshcron.service.schema.query import Query
from tests.unit.api.api_fake import FakeCluster


def chosen(cluster: FakeCluster, **query: str | list[str]) -> tuple[Sequence[str], int]:
    """Return the names of the jobs that a query selects, and the total count before paging."""
    arguments = {
        name: [each.encode() for each in ([value] if isinstance(value, str) else value)]
        for name, value in query.items()
    }
    return asyncio.run(
        JobLists(cluster.service(), LastRuns(cluster.service()), lambda: cluster.monotonic_seconds, int).choose(
            Query(arguments), {}
        )
    )


@pytest.fixture
def jobs() -> FakeCluster:
    """A cluster with five jobs that differ in the fields that the tests filter and sort by."""
    cluster = FakeCluster()
    cluster.add_job("alpha", tags={"role": "web"}, metadata={"team": "x", "env": "prod"})
    cluster.add_job("beta", tags={"role": "db"}, disabled=True, displayname="Big Alphabet")
    cluster.add_job("delta", metadata={"team": "x"}, retries=2)
    cluster.add_job("gamma", retries=1)
    cluster.add_job("ÄTHER")
    cluster.views["alpha"] = msgspec.structs.replace(cluster.views["alpha"], last_status="success", success_count=7)
    cluster.views["gamma"] = msgspec.structs.replace(cluster.views["gamma"], last_status="running", open_runs=1)
    return cluster


ALL = ["alpha", "beta", "delta", "gamma", "ÄTHER"]


@pytest.mark.parametrize(
    ("query", "names"),
    [
        ({}, ALL),
        ({"_order": "DESC"}, ALL[::-1]),
        ({"_sort": "id", "_order": "ASC"}, ALL),
        ({"_sort": "retries", "_order": "DESC", "_end": "2"}, ["delta", "gamma"]),
        ({"_sort": "success_count", "_order": "desc", "_end": "1"}, ["alpha"]),
        ({"_start": "1", "_end": "3"}, ["beta", "delta"]),
        ({"_start": "4", "_end": "9"}, ["ÄTHER"]),
        ({"_start": "5"}, []),
        ({"q": "alpha"}, ["alpha", "beta"]),
        ({"no_agent": "true"}, ["beta"]),
        ({"no_agent": "false", "_end": "2"}, ["alpha", "delta"]),
        ({"q": "äther"}, ["ÄTHER"]),
        ({"q": ""}, ALL),
        ({"id": ["gamma", "beta", "none"]}, ["beta", "gamma"]),
        ({"status": "success"}, ["alpha"]),
        ({"status": "running"}, ["gamma"]),
        ({"status": "untriggered"}, ["beta", "delta", "ÄTHER"]),
        ({"status": ""}, ALL),
        ({"disabled": "true"}, ["beta"]),
        ({"disabled": "false"}, ["alpha", "delta", "gamma", "ÄTHER"]),
        ({"metadata[team]": "x"}, ["alpha", "delta"]),
        ({"metadata[team]": "x", "metadata[env]": "prod"}, ["alpha"]),
        ({"tags[role]": "db"}, ["beta"]),
        ({"tags[role]": "db", "disabled": "false"}, []),
        ({"metadata": "team=x"}, ["alpha", "delta"]),
        ({"metadata": ["team=x", "env=prod"]}, ["alpha"]),
        ({"metadata": "team=x", "metadata[env]": "prod"}, ["alpha"]),
        ({"metadata": "team="}, []),
        ({"tags": "role=db"}, ["beta"]),
        ({"tags": "", "metadata": ""}, ALL),
        ({"unknown": "x", "pretty": ""}, ALL),
    ],
)
def test_query_parameters_filter_sort_and_page_the_job_list(
    jobs: FakeCluster, query: dict[str, str], names: list[str]
) -> None:
    """The cases follow the section "Lists" of api.md."""
    assert chosen(jobs, **query)[0] == names


def test_unknown_status_filter_is_rejected(jobs: FakeCluster) -> None:
    """An impossible status is probably a typo, so it gets an error instead of an empty list."""
    with pytest.raises(InvalidRequest) as caught:
        chosen(jobs, status="bogus")
    assert caught.value.field == "status"
    assert "untriggered" in caught.value.hint


def test_total_count_is_taken_after_filtering_and_before_paging(jobs: FakeCluster) -> None:
    assert chosen(jobs, _start="1", _end="2")[1] == 5
    assert chosen(jobs, q="alpha", _end="1") == (["alpha"], 2)


def test_sorting_by_any_column_in_either_order_keeps_all_jobs(jobs: FakeCluster) -> None:
    for column in COLUMNS:
        for order in ("ASC", "DESC"):
            assert sorted(chosen(jobs, _sort=column, _order=order)[0]) == sorted(ALL)


@given(st.lists(st.integers(0, 9), max_size=60), st.booleans(), st.integers(0, 70), st.integers(0, 70))
def test_incremental_sorting_gives_the_same_order_as_a_plain_sort(
    retries: list[int], descending: bool, start: int, length: int
) -> None:
    """The API sorts the job list in small steps, so that the agent can do other work in between. The result must equal
    that of Python's `sorted`."""
    # A fake clock ends each step after about seven items.
    cluster = FakeCluster()
    for number, count in enumerate(retries):
        cluster.add_job(f"job-{number:02d}", retries=count)
    whole = sorted(
        (cluster.views[name] for name in sorted(cluster.views)), key=lambda view: view.job.retries, reverse=descending
    )
    with patch.object(pacing, "perf_counter", itertools.count(0, pacing.BUDGET_SECONDS / 7).__next__):
        names, total = chosen(
            cluster,
            _sort="retries",
            _order="DESC" if descending else "ASC",
            _start=str(start),
            _end=str(start + length),
        )
    assert total == len(retries)
    assert names == [view.job.name for view in whole[start : start + length]]


def test_sorting_many_jobs_does_not_block_the_event_loop() -> None:
    """A fake clock makes the sort of a large job list seem slow. Another task must get to run at least twenty times
    before the sort ends."""
    cluster, turns = FakeCluster(), 0
    blank = cluster.add_job("a")
    cluster.views = {f"{n:05d}": blank for n in range(20 * job_list.UNCACHED_MAX)}

    async def count_turns() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    async def both() -> None:
        counting = asyncio.get_running_loop().create_task(count_turns())
        await JobLists(cluster.service(), LastRuns(cluster.service()), time.monotonic, int).choose(
            Query({"_sort": [b"retries"]}), {}
        )
        counting.cancel()

    with patch.object(pacing, "perf_counter", itertools.count(0, pacing.BUDGET_SECONDS / 1900).__next__):
        asyncio.run(both())
    assert turns >= 20


def test_concurrent_requests_for_a_large_job_list_share_one_cached_result(monkeypatch) -> None:
    """A hundred clients request the same sorted job list, and the agent sorts the jobs only once. The cached result is
    discarded when a job is added, or after a few seconds."""
    monkeypatch.setattr(pacing, "BUDGET_SECONDS", 0)  # the requests overlap only if the sort yields to the event loop
    cluster = FakeCluster()
    for number in range(job_list.UNCACHED_MAX + 1):
        cluster.add_job(f"{number:05d}", retries=number % 7)
    service, scans, now = cluster.service(), 0, 100.0

    def monotonic() -> float:
        nonlocal now
        now += 0.01
        return now

    def names() -> Sequence[str]:
        nonlocal scans
        scans += 1
        return sorted(cluster.views)

    service.job_names = names  # type: ignore[method-assign]
    lists = JobLists(service, LastRuns(service), monotonic, int)

    async def query_concurrently(readers: int, start: int = 0) -> tuple[list[tuple[Sequence[str], int]], int]:
        nonlocal scans
        scans = 0
        query = {"_sort": [b"retries"], "_order": [b"DESC"], "_start": [b"%d" % start], "_end": [b"%d" % (start + 2)]}
        found = await asyncio.gather(*(lists.choose(Query(query), {}) for _ in range(readers)))
        return found, scans - readers

    async def scenario() -> None:
        first, made = await query_concurrently(100)
        assert (first, made) == ([(["00006", "00013"], 2001)] * 100, 1)
        assert await query_concurrently(1, start=2) == ([(["00020", "00027"], 2001)], 0)
        cluster.add_job("new", retries=9)
        assert await query_concurrently(1) == ([(["new", "00006"], 2002)], 1)
        nonlocal now
        now += 10
        assert (await query_concurrently(1))[1] == 1

    asyncio.run(scenario())


def test_clients_that_read_the_job_list_at_the_same_time_take_turns() -> None:
    """Four clients read the job list at once. Each iteration of the event loop serves at most one of them, so that the
    agent can still start jobs on time. All four are served equally often."""

    async def read() -> tuple[list[int], list[int]]:
        lists = JobLists(FakeCluster().service(), LastRuns(FakeCluster().service()), lambda: 0.0, int)
        shown = [0] * 4

        async def reader(number: int) -> None:
            while True:
                await lists.turnstile.wait()
                shown[number] += 1

        readers = [asyncio.create_task(reader(number)) for number in range(len(shown))]
        sums = []
        for _ in range(400):
            sums.append(sum(shown))
            await asyncio.sleep(0)
        for each in readers:
            each.cancel()
        return [after - before for before, after in pairwise(sums)], shown

    between, shown = asyncio.run(read())
    assert max(between) == 1
    assert max(shown) - min(shown) <= 1
