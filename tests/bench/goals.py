"""The goals: a field for each figure, a constant for each column. Shares refer to the limit (benchmarks.md)."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

WORST_RATIO = 1.10
"""The goal of `--against`: a figure of this checkout may be worse than that of the other commit by this factor."""


@dataclass(frozen=True, kw_only=True)
class Goals:
    """A column of the table: its number of agents, and their goals."""

    column: str
    agents: int
    tags: dict[str, str]
    """The tags of each job. With several agents, they select one agent for each run."""
    sustained_load: float
    """The runs due in the sustained benchmark, as a share of the limit: a little more than the agents can run."""
    get_share: float
    idle_cpu_percent: float
    idle_kb_per_second: float | None
    """The traffic of all agents together; None for a single agent."""
    many_ready_s: float
    many_rss_mb: float


ONE_AGENT = Goals(
    column="one agent",
    agents=1,
    tags={},
    sustained_load=1.0,
    get_share=0.60,
    idle_cpu_percent=0.5,
    idle_kb_per_second=None,
    many_ready_s=5,
    many_rss_mb=400,
)
THREE_VOTERS = Goals(
    column="three voters",
    agents=3,
    tags={"bench": "yes:1"},
    sustained_load=0.6,
    get_share=0.60,
    idle_cpu_percent=2,
    idle_kb_per_second=13,
    many_ready_s=5,
    many_rss_mb=400,
)
TWO_MACHINES = replace(
    THREE_VOTERS,
    column="two machines",
    agents=2,
    idle_kb_per_second=4.1,
)
"""One voter and one learner. Only the idle figures are measured."""

RESPONSE_S, RUN_S = 0.8, 1.0
"""From `up` of one agent to its first API response, and to its first run."""

KIND_RATIOS = {"http": 1.3, "https": 7, "http with a secret": 1.5}
"""The CPU time of a run with all its processes, divided by that of `true` in the same agent."""


@dataclass(frozen=True)
class RequestGoals:
    """The worst ratios to another commit for HTTP jobs. None selects the usual goal of a comparison."""

    hundred_arrived: float | None = None
    many_arrived: float | None = None
    later_command: float | None = None
    https_cpu: float | None = None
    open_memory: float | None = None
    rare_request: float | None = None


AGAINST_PROCESSES = RequestGoals(
    hundred_arrived=0.35, many_arrived=0.4, later_command=0.3, https_cpu=0.6, open_memory=0.5, rare_request=1.2
)
"""The goals against a commit that has a process for each request, such as c02ffa9b."""


def request_goals(other_source: Path) -> RequestGoals:
    """The goals against the commit that is checked out in `other_source`."""
    return RequestGoals() if (other_source / "meshcron/runtime/processes/sender").is_dir() else AGAINST_PROCESSES


MEMBERS_S, VOTERS_S = 3.0, 15.0
"""From the start of three agents until each reports three online members, and three voters."""

KILLED_P50_S, KILLED_P99_S, SILENT_P99_S = 0.2, 0.6, 1.5
"""From a leader's kill -9, or its SIGSTOP or cut, until the next leader accepts a write."""

ETCD_KILLED_S, ETCD_SUSTAINED_SHARE = 1.0, 0.8
"""On etcd: the slowest fail-over after kill -9, and the sustained runs as a share of three embedded voters."""

SEEN_KILLED_S, SEEN_CUT_S = 0.5, 3.0
"""From an agent's kill -9, or its disconnection, until all others report it as failed."""

STANDALONE_P50_S = 0.1
"""The start lateness of 50 standalone jobs that are due together."""

ARRIVAL_LATE_S = 0.2
"""The highest start lateness of other jobs while a returning machine reports a full backlog of results."""

LOSS_PERCENT, FALSE_DEATHS = 20, 0
"""The packet loss, and how many running members may be reported as failed under that loss."""
