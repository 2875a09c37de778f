"""The History page, for runs with several executions, and for runs that start on a later day."""

from __future__ import annotations

import re

import pytest

from meshcron.domain.constants import HOUR_US, MINUTE_US
from meshcron.domain.model import Execution, Status
from tests.unit.api.api_fake import NOW_US, FakeCluster
from tests.unit.web.conftest import Browser
from tests.unit.web.reading import page, text, words

DUE_US = NOW_US - MINUTE_US
"""23:59 on 31 December."""


def ended(cluster: FakeCluster, machine: str, status: Status, line: str, **more: object) -> Execution:
    """Adds an execution of the run `r`."""
    node_id = next(node_id for node_id, name in cluster.names.items() if name == machine)
    fields = {"run_id": "r", "scheduled_wall_us": DUE_US, "started_wall_us": DUE_US, "output_tail": f"{line}\n"}
    return cluster.add_execution("a", status, agent=machine, node_id=node_id, **(fields | more))


def rows(admin: Browser, path: str) -> list[tuple[str, str]]:
    """The link and the message of each listed run."""
    table = page(admin, path).partition('<table class="history">')[2]
    found = re.findall(r'<td><a href="(/ui/runs/[^"]*)".*?<td class="[^"]*clip[^"]*">(.*?)</td>', table, re.DOTALL)
    return [(url, text(message)) for url, message in found]


@pytest.fixture(autouse=True)
def job(cluster: FakeCluster) -> None:
    cluster.step_us = HOUR_US
    cluster.add_job("a")


@pytest.mark.parametrize(
    ("path", "message"),
    [
        ("/ui/history?q=DISK", "agent1: disk full"),
        ("/ui/history?q=disk&status=failed&job=a", "agent1: disk full"),
        ("/ui/history?agent=agent1", "disk full"),
        ("/ui/history?agent=agent1&status=failed", "disk full"),
        ("/ui/machines/agent1", "disk full"),
    ],
)
def test_a_run_is_found_by_each_machine_and_opens_with_its_output(
    admin: Browser, cluster: FakeCluster, path: str, message: str
) -> None:
    first = ended(cluster, "agent1", Status.FAILED, "disk full")
    ended(cluster, "agent2", Status.FAILED, "no route")
    assert rows(admin, path) == [(f"/ui/runs/r?of={first.public_id}", message)]
    assert rows(admin, "/ui/history?q=route") == rows(admin, "/ui/history") == [("/ui/runs/r", "no route")]
    assert rows(admin, "/ui/history?q=route&agent=agent1") == []


def test_a_run_is_found_by_the_error_of_an_attempt_that_was_retried(admin: Browser, cluster: FakeCluster) -> None:
    first = ended(cluster, "agent1", Status.FAILED, "disk full", is_retried=True)
    ended(cluster, "agent1", Status.SUCCESS, "done", attempt=2)
    expected = [(f"/ui/runs/r?of={first.public_id}", "agent1, attempt 1: disk full")]
    assert rows(admin, "/ui/history?q=disk") == rows(admin, "/ui/history?q=disk&status=ok") == expected


def test_the_skipped_part_of_a_run_opens_with_that_part(admin: Browser, cluster: FakeCluster) -> None:
    skipped = ended(cluster, "agent1", Status.SKIPPED, "", reason="paused", started_wall_us=0)
    ended(cluster, "agent2", Status.SUCCESS, "done")
    assert rows(admin, "/ui/history?status=skipped") == [(f"/ui/runs/r?of={skipped.public_id}", "paused")]


@pytest.mark.parametrize("query", ["job=a", "job=a&status=failed", "job=a&q=error"])
def test_a_run_is_listed_once_if_its_retry_follows_a_later_run(
    admin: Browser, cluster: FakeCluster, query: str
) -> None:
    ended(cluster, "agent1", Status.FAILED, "first error", is_retried=True)
    ended(cluster, "agent1", Status.FAILED, "other error", run_id="later", scheduled_wall_us=DUE_US + 1)
    ended(cluster, "agent1", Status.FAILED, "second error", attempt=2)
    assert rows(admin, f"/ui/history?{query}") == [("/ui/runs/later", "other error"), ("/ui/runs/r", "second error")]


@pytest.mark.parametrize(("delay_us", "result"), [(MINUTE_US + 1, "OK"), (9 * HOUR_US, "OK started 08:59")])
def test_a_run_is_listed_under_the_date_that_finds_it(
    admin: Browser, cluster: FakeCluster, delay_us: int, result: str
) -> None:
    ended(cluster, "agent1", Status.SUCCESS, "done", started_wall_us=DUE_US + delay_us)
    shown = words(page(admin, "/ui/history?from=2029-12-31&to=2029-12-31"))
    assert f"Message Mon 31 Dec 2029 23:59:00 a {result} " in shown
    assert rows(admin, "/ui/history?from=2030-01-01") == []


def test_an_invalid_date_stays_in_its_field_beside_the_other_filters(admin: Browser) -> None:
    response = admin.get("/ui/history?from=12345-01-01&q=disk&agent=removed")
    html = response.body.decode()
    assert (response.status, "is not a date" in html) == (400, True)
    assert re.search(r'name="from" value="12345-01-01"\s+aria-invalid="true"', html)
    assert 'name="q" value="disk"' in html
    assert "<option selected>removed</option>" in html
