"""The dependency graph: its layout, and which runs it links."""

from __future__ import annotations

import re
from random import Random

from msgspec.structs import replace

from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Status
from meshcron.service.reads.chains import JOBS_MAX
from meshcron.web.widgets.chain import Cell, layout
from tests.unit.api.api_fake import NOW_US
from tests.unit.web.reading import page, words


def test_the_layout_of_a_dependency_graph_connects_each_job_to_exactly_its_parents():
    """The test lays out a hundred random graphs of jobs. Following the drawn lines back from a job must lead to its
    parents, and to no other job."""
    for seed in range(100):
        random = Random(seed)
        names = random.sample("abcdefghij", random.randint(1, 10))
        parents = {name: random.sample(names[:at], random.randint(0, min(at, 3))) for at, name in enumerate(names)}
        stages, sources = layout(parents)
        depth = {cell: at for at, stage in enumerate(stages) for cell in stage}
        assert all(stages)
        assert all(depth[source] == depth[cell] - 1 for cell in depth for source in sources[cell])
        for name in names:
            found = []
            for cell in sources[Cell(name)]:
                source = cell
                while source.to:
                    (source,) = sources[source]
                found.append(source.name)
            assert found == parents[name], seed


def add_jobs(cluster, **parents):
    for name, own in parents.items():
        children = tuple(child for child, theirs in parents.items() if name in theirs.split())
        cluster.views[name] = replace(cluster.add_job(name, parent_jobs=tuple(own.split())), dependents=children)


def ran(cluster, run_id, due, end, status="success", after=""):
    """A run of the job that the first letter of its id names. `after` is the run that triggered it."""
    env = {"MESHCRON_PARENT": after[0], "MESHCRON_PARENT_RUN": after} if after and status != "skipped" else None
    due_us, end_us = NOW_US + due * SECOND_US, NOW_US + end * SECOND_US
    times = {"scheduled_wall_us": due_us, "started_wall_us": due_us, "finished_wall_us": end_us}
    trigger = "parent" if after else "manual"
    cluster.add_execution(run_id[0], Status(status), run_id=run_id, trigger=trigger, env=env, **times)


def boxes(browser, path):
    """The last segment of each box's link, and its text."""
    graph = page(browser, path).partition('<div class="chain')[2].partition("</section>")[0]
    found = re.findall(r'<a href="[^"]*/(\w+)"[^>]*>(.*?)</a>', graph)
    return {target: words(f'<main id="main">{content}') for target, content in found}


def test_job_page_shows_parents_and_children_with_their_results(admin, cluster):
    add_jobs(cluster, a="", b="a", c="b", d="")
    ran(cluster, "a1", -70, -60)
    ran(cluster, "b1", -60, -30, "failed", after="a1")
    expected = {"a": "a OK 1 min ago", "b": "b failed 30 s ago after a", "c": "c not run yet after b"}
    assert boxes(admin, "/ui/jobs/a") == boxes(admin, "/ui/jobs/c") == expected
    assert "Runs after a , on success Triggers c" in words(page(admin, "/ui/jobs/b"))
    assert "Dependencies" not in page(admin, "/ui/jobs/d")


def test_the_run_page_links_the_runs_of_the_same_chain(admin, cluster):
    """Job `c` runs after jobs `a` and `b`, and job `d` after `c`. The four runs of one night link to each other. A
    failed run of `a` and a manual run of `c` link to no other run."""
    add_jobs(cluster, a="", b="", c="a b", d="c")
    for night, at in {1: 0, 2: 100}.items():
        ran(cluster, f"a{night}", at, at + 10)
        ran(cluster, f"afailed{night}", at + 11, at + 12, "failed")
        ran(cluster, f"cmanual{night}", at + 13, at + 14, "failed")
        ran(cluster, f"b{night}", at, at + 20)
        ran(cluster, f"c{night}", at + 20, at + 30, after=f"b{night}")
        ran(cluster, f"d{night}", at + 30, at + 40, "success" if night == 1 else "skipped", after=f"c{night}")
    for night in (1, 2):
        expected = [f"{job}{night}" for job in "abcd"]
        assert [list(boxes(admin, f"/ui/runs/{run_id}")) for run_id in expected] == [expected] * 4
    assert list(boxes(admin, "/ui/runs/afailed1")) == ["afailed1", "b", "c", "d"]
    assert list(boxes(admin, "/ui/runs/cmanual2")) == ["a", "b", "cmanual2", "d"]
    assert 'after <a href="/ui/runs/b2">b</a>' in page(admin, "/ui/runs/c2")


def test_the_dependency_graph_does_not_show_an_unrelated_run_in_place_of_a_pruned_one(admin, cluster):
    add_jobs(cluster, a="", b="a")
    ran(cluster, "a1", 0, 10)
    ran(cluster, "b2", 110, 120, after="a2")
    assert boxes(admin, "/ui/runs/a1")["b"] == "b no run after a"
    assert boxes(admin, "/ui/runs/b2")["a"] == "a no run"


def test_the_run_page_links_a_child_that_started_when_the_run_gave_up_on_a_machine(admin, cluster):
    add_jobs(cluster, a="", b="a")
    ran(cluster, "a1", 0, 10)
    cluster.add_execution("a", Status.SKIPPED, run_id="a1", agent="agent2", started_wall_us=0, finished_wall_us=0)
    ran(cluster, "b1", 110, 120, after="a1")
    assert list(boxes(admin, "/ui/runs/a1")) == ["a1", "b1"]


def test_a_truncated_dependency_graph_is_marked_as_incomplete(admin, cluster):
    add_jobs(cluster, a="", **{f"b{number}": "a" for number in range(JOBS_MAX)})
    assert len(boxes(admin, "/ui/jobs/b9")) == JOBS_MAX
    assert f"Only the {JOBS_MAX} nearest jobs are shown." in page(admin, "/ui/jobs/b9")
