"""Draws a dependency graph: one list of jobs for each stage, and the edges between two stages as SVG.

All cells of a stage have the same size, so an edge needs only percentages. The style sheet lays the stages out from
left to right, or from top to bottom on a narrow screen.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from graphlib import TopologicalSorter
from itertools import pairwise
from statistics import mean
from types import MappingProxyType
from typing import NamedTuple

from meshcron.domain.model import Job
from meshcron.service.reads.chains import Chain
from meshcron.web.widgets.markup import Markup, join, tag
from meshcron.web.widgets.pictures import number

CONDITIONS = MappingProxyType({"success": "on success", "failure": "on failure", "always": "on any result"})
"""The values of a job's `when`."""

ACROSS_MAX = 6
"""More stages do not fit side by side."""

NARROW_MAX = 3
"""More cells do not fit side by side on a phone. Each job then names its parents instead of having edges."""


class Node(NamedTuple):
    """What the box of a job shows below its name, and where it links to."""

    result: Markup
    url: str


class Cell(NamedTuple):
    """A job in a stage. With `to`, it is only the edge from that job to a later stage."""

    name: str
    to: str = ""
    step: int = 0
    """Distinguishes the cells of an edge that crosses several stages."""


def graph(chain: Chain, nodes: Mapping[str, Node]) -> Markup:
    """The graph of a chain, with its first job marked. Empty for a job without parents and children."""
    if len(chain.jobs) == 1:
        return Markup()
    jobs, current = {name: view.job for name, view in chain.jobs.items()}, next(iter(chain.jobs))
    stages, sources = layout(
        {name: [parent for parent in job.parent_jobs if parent in jobs] for name, job in jobs.items()}
    )
    parts = []
    for before, stage in pairwise([[], *stages]):
        boxes = [
            tag("li", class_="through", aria_hidden="true")
            if cell.to
            else _box(jobs[cell.name], nodes[cell.name], is_current=cell.name == current)
            for cell in stage
        ]
        parts += [_edges(before, stage, sources) if before else "", tag("ol", boxes)]
    classes = ["chain", *["across"] * (len(stages) <= ACROSS_MAX), *["dense"] * (max(map(len, stages)) > NARROW_MAX)]
    note = "" if chain.is_complete else tag("p", f"Only the {len(jobs)} nearest jobs are shown.", class_="fine")
    return join(tag("div", parts, class_=" ".join(classes)), note)


def layout(parents: Mapping[str, Sequence[str]]) -> tuple[list[list[Cell]], dict[Cell, list[Cell]]]:
    """The cells of each stage in order, and for each cell those of the previous stage that lead to it."""
    depth: dict[str, int] = {}
    for name in TopologicalSorter(parents).static_order():
        depth[name] = max((depth[parent] + 1 for parent in parents[name]), default=0)
    for name in (name for name in parents if not parents[name]):  # next to its first child
        depth[name] = min((depth[child] - 1 for child in parents if name in parents[child]), default=0)
    stages: list[list[Cell]] = [[] for _ in range(max(depth.values()) + 1)]
    sources: dict[Cell, list[Cell]] = {}
    for name in sorted(parents):
        stages[depth[name]].append(Cell(name))
        sources[Cell(name)] = []
        for parent in dict.fromkeys(parents[name]):
            previous = Cell(parent)
            for step, stage in enumerate(stages[depth[parent] + 1 : depth[name]]):
                stage.append(Cell(parent, name, step))
                sources[stage[-1]], previous = [previous], stage[-1]
            sources[Cell(name)].append(previous)
    for before, stage in pairwise(stages):  # a cell near its sources crosses few edges
        places = {cell: mean([before.index(source) for source in sources[cell]] or [len(before)]) for cell in stage}
        stage.sort(key=places.__getitem__)
    return stages, sources


def _box(job: Job, node: Node, *, is_current: bool) -> Markup:
    condition = tag("small", f"runs {CONDITIONS[job.when]}") if job.parent_jobs and job.when != "success" else ""
    after = tag("small", f"after {', '.join(job.parent_jobs)}", class_="after") if job.parent_jobs else ""
    content = join(tag("b", job.name), " ", tag("span", node.result), " ", after, " ", condition)
    return tag("li", tag("a", content, href=node.url, aria_current="true" if is_current else None))


def _edges(before: Sequence[Cell], stage: Sequence[Cell], sources: Mapping[Cell, Sequence[Cell]]) -> Markup:
    """The edges into a stage, drawn once for each direction."""
    ends = [(_middle(source, before), _middle(cell, stage)) for cell in stage for source in sources[cell]]
    across = tag("path", class_="across", d="".join(f"M0 {a}C50 {a} 50 {b} 100 {b}" for a, b in ends))
    down = tag("path", class_="down", d="".join(f"M{a} 0C{a} 50 {b} 50 {b} 100" for a, b in ends))
    return tag("div", tag("svg", across, down, viewBox="0 0 100 100", preserveAspectRatio="none", aria_hidden="true"))


def _middle(cell: Cell, stage: Sequence[Cell]) -> str:
    return number(100 * (stage.index(cell) + 0.5) / len(stage))
