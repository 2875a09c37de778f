"""A job with several statuses is in the filter of each, and its row names them all."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import HOUR_US, INDEFINITE_US
from meshcron.domain.model import Status
from meshcron.domain.pauses import Paused
from meshcron.service.health.words import WORDS
from tests.unit.api.api_fake import NOW_US, FakeCluster
from tests.unit.web.conftest import Browser
from tests.unit.web.reading import last_cell, listed, page


def edit(cluster: FakeCluster, **fields: object) -> None:
    cluster.views["a"] = replace(cluster.views["a"], job=replace(cluster.views["a"].job, **fields))


STEPS: dict[str, Callable[[FakeCluster, Browser], object]] = {
    "fail": lambda cluster, _: cluster.add_execution("a", Status.FAILED),
    "miss": lambda cluster, _: cluster.add_execution(
        "a", Status.SKIPPED, agent="agent2", node_id="2", reason="missed: nobody could run it in time"
    ),
    "start": lambda cluster, _: cluster.add_execution("a", Status.RUNNING),
    "acknowledge": lambda _, admin: admin.send("/ui/jobs/a", do="wait"),
    "pause": lambda cluster, _: edit(cluster, paused_until=INDEFINITE_US),
    "end-pause": lambda cluster, _: edit(cluster, paused_until=NOW_US - HOUR_US),
    "pause-all": lambda cluster, _: cluster.paused_parts.update({"": Paused()}),
    "disable": lambda cluster, _: edit(cluster, disabled=True),
    "retag": lambda cluster, _: edit(cluster, tags={"role": "none"}),
    "lock": lambda cluster, _: (edit(cluster, lock="db"), cluster.waits.update({cluster.uids["a"]: {"r": "lock db"}})),
}


@pytest.mark.expensive
@pytest.mark.parametrize(
    ("steps", "statuses", "row"),
    [
        ("fail pause", "failed paused", "failed paused"),
        ("fail end-pause", "failed", "failed"),
        ("fail pause-all", "failed paused", "failed the cluster is paused"),
        ("fail start pause", "failed running paused", "failed running again, paused"),
        ("fail miss", "failed missed", "failed missed"),
        ("fail retag", "failed unrunnable", "failed no matching machine"),
        ("fail lock pause", "failed waiting paused", "failed waiting for lock db, paused"),
        ("fail acknowledge pause", "paused acknowledged", "paused acknowledged"),
        ("fail acknowledge start", "running acknowledged", "running acknowledged"),
        ("fail disable", "disabled", "disabled"),
        ("start disable", "running disabled", "running disabled"),
        ("start lock", "running waiting", "running waiting for lock db"),
        ("pause disable", "disabled paused", "disabled paused"),
        ("retag pause", "unrunnable paused", "no matching machine paused"),
    ],
)
def test_the_page_and_the_api_find_a_job_by_each_of_its_statuses(
    admin: Browser, cluster: FakeCluster, steps: str, statuses: str, row: str
) -> None:
    cluster.add_job("a")
    for step in steps.split():
        STEPS[step](cluster, admin)
    cluster.wall_us += HOUR_US
    first, *others = expected = statuses.split()

    assert re.sub(r" (last ran )?\d+ (min|h) ago", "", last_cell(admin)) == row
    counted = re.findall(r'status=(\w+)">[^<]*<span>1<', page(admin, "/ui/jobs").partition("<main")[2])
    assert set(counted) == set(expected)
    assert [listed(admin, f"/ui/jobs?status={status}") for status in expected] == [["a"]] * len(expected)
    assert {word for word in WORDS if admin.get(f"/v1/jobs?health_includes={word}").json} == set(expected)

    (job,) = admin.get(f"/v1/jobs?health={first}").json
    assert job["health"].get("also", []) == others
    assert not any(admin.get(f"/v1/jobs?health={status}").json for status in others)


def test_the_tag_filter_shows_its_tag_after_the_last_job_has_lost_it(admin: Browser, cluster: FakeCluster) -> None:
    cluster.add_job("a")
    assert '<option value="role=db" selected>' in page(admin, "/ui/jobs?tag=role%3Ddb")
