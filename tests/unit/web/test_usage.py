"""The CPU time and peak memory on the pages of a run and of a job."""

from __future__ import annotations

import re

import pytest

from meshcron.domain.constants import HOUR_US, SECOND_US
from meshcron.domain.model import Status, Usage
from tests.unit.api.api_fake import NOW_US
from tests.unit.web.reading import page, text

MIB = 2**20
TWO = {"agent": "two", "node_id": "node-2"}


def used(seconds, mib=0):
    return {"usage": Usage(seconds * SECOND_US, mib * MIB)}


@pytest.fixture(autouse=True)
def _backup(cluster):
    cluster.add_job("backup")
    cluster.wall_us = NOW_US + HOUR_US


def charts(admin):
    """For each chart of the job, the position and the value of each bar, by the id of its run."""
    found = re.findall(r"<h2>([^<]*)</h2>\s*<figure>(.*?)</figure>", page(admin, "/ui/jobs/backup"), re.DOTALL)
    bar = r'href="/ui/runs/([^"]*)"[^>]*><title>[^<]*, ([^<]*)</title><rect class="\w+" x="([^"]*)"'
    return {name: {run_id: (x, value) for run_id, value, x in re.findall(bar, chart)} for name, chart in found}


def values(admin, name):
    return {run_id: value for run_id, (_, value) in charts(admin)[name].items()}


def test_a_run_shows_the_known_figures_of_each_execution(admin, cluster):
    cluster.add_execution("backup", Status.FAILED, run_id="r", **used(2))
    cluster.add_execution("backup", Status.FAILED, run_id="r", **TWO)
    cluster.add_execution("backup", run_id="r", attempt=2, **used(3, 300))
    lanes = page(admin, "/ui/runs/r").partition('<ol class="lanes">')[2].partition("</ol>")[0].split("<li")[1:]
    assert [text(lane).partition("CPU time ")[2] for lane in lanes] == [
        "2 s",
        "",
        "3 s · peak memory 300 MiB (largest process)",
    ]


@pytest.mark.parametrize(
    ("figures", "names"),
    [({}, ["Duration"]), (used(0), ["Duration", "CPU time"]), (used(1, 80), ["Duration", "CPU time", "Peak memory"])],
)
def test_a_job_has_only_the_charts_for_which_it_has_figures(admin, cluster, figures, names):
    for _ in range(2):
        cluster.add_execution("backup", **figures)
    assert list(charts(admin)) == names


def test_an_absent_figure_is_a_gap_and_each_run_keeps_its_position(admin, cluster):
    for run_id, figures in {"a": used(1, 100), "b": {}, "c": used(2), "d": used(3, 200)}.items():
        cluster.add_execution("backup", run_id=run_id, **figures)
    found = charts(admin)
    x = {run_id: at for run_id, (at, _) in found["Duration"].items()}
    assert found["CPU time"] == {"a": (x["a"], "1 s"), "c": (x["c"], "2 s"), "d": (x["d"], "3 s")}
    assert found["Peak memory"] == {"a": (x["a"], "100 MiB"), "d": (x["d"], "200 MiB")}


def test_a_bar_covers_all_machines_and_attempts_or_is_absent(admin, cluster):
    cluster.add_execution("backup", Status.FAILED, run_id="retried", **used(1, 400))
    cluster.add_execution("backup", run_id="retried", attempt=2, **used(2, 100))
    cluster.add_execution("backup", run_id="retried", **TWO, **used(4))
    others = {
        "unmeasured": {},
        "running": {"status": Status.RUNNING},
        "lost": {"status": Status.LOST, "finished_wall_us": 0},
        "skipped": {"status": Status.SKIPPED, "started_wall_us": 0},
    }
    for run_id, other in others.items():
        cluster.add_execution("backup", run_id=run_id, **used(5, 200))
        cluster.add_execution("backup", run_id=run_id, **TWO, **other)
    assert values(admin, "CPU time") == {"retried": "7 s", "skipped": "5 s"}
    assert values(admin, "Peak memory") == {"retried": "400 MiB", "skipped": "200 MiB"}
