"""Compares how fast a follower catches up with the entries that were committed while it was stopped."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator

import http_post
from agents import Cluster, wait_until
from failed import Failed
from load import LoadSpec, generate
from pairs import Builds, Row, in_turns

JOBS = 1000
"""The number of jobs that are created during one stall. Each takes one log entry."""

STALL_SECONDS = 2.0
"""The follower counts as offline after 0.75 s, and its connection stays open for at least 2.5 s. So the figure does not
include the random delay of a reconnection."""

TIMEOUT_SECONDS = 30.0
POLL_SECONDS = 0.005


def catch_up_ms(cluster: Cluster, turn: int) -> float:
    """Stop a follower, create jobs, and measure from SIGCONT until the follower shows the last write."""
    cluster.wait_until_formed()
    leader = cluster.leader_agent
    follower = cluster.others(leader)[0]
    marker = {"name": "marker", "schedule": "@manually", "command": f"echo {turn}"}
    body = json.dumps(http_post.JOB | {"schedule": "@manually"})
    follower.pause()
    resume_at = time.perf_counter() + STALL_SECONDS
    try:
        generate(LoadSpec(leader.port, leader.token, "POST", "/v1/jobs", body, first=turn * JOBS, count=JOBS))
        leader.call("POST", "/v1/jobs", marker)
        time.sleep(max(0.0, resume_at - time.perf_counter()))
    finally:
        follower.resume()
    began = time.perf_counter()
    wait_until(
        "the last write on the follower",
        lambda: follower.call("GET", "/v1/jobs/marker")["command"] == marker["command"],
        TIMEOUT_SECONDS,
        POLL_SECONDS,
    )
    took = time.perf_counter() - began
    expected, found = (turn + 1) * JOBS, follower.call("GET", "/v1/")["mesh"]["jobs"] - 1
    if found != expected:
        raise Failed(f"the follower has {found:,} of {expected:,} jobs")
    return took * 1e3


def compare(builds: Builds) -> Iterator[Row]:
    with builds.running("catch-up") as clusters:
        for cluster in clusters:
            cluster.leader_agent.call("POST", "/v1/jobs", {"name": "marker", "schedule": "@manually", "command": ":"})
        pairs = in_turns(lambda side, turn: catch_up_ms(clusters[side], turn), builds.turns)
    yield builds.row(f"a stopped follower catches up with {JOBS:,} entries, ms", pairs)
