"""Measures durable `POST /v1/jobs` with 64 clients. Each request creates a job, and gets its 201 after the fsync.

The limit is a bare Tornado handler that receives the same bodies and discards them.
"""

from __future__ import annotations

import json
from collections.abc import Iterator

from bare_http import bare_tornado
from bench import Bench
from failed import Failed
from load import CONNECTIONS, LoadSpec, Report, generate
from machine import cpu_ns
from table import Figure, milliseconds, per_second

SECONDS = 8.0
LIMIT_SECONDS = 2.0
WARM_UP_SECONDS = 1.0
JOB: dict[str, object] = {
    "name": "post-@N@",
    "schedule": "0 15 * * * *",
    "command": "/usr/bin/uptime",
    "owner": "Ops team",
}


def post(port: int, token: str, seconds: float, first: int = 0) -> Report:
    spec = LoadSpec(port, token, "POST", "/v1/jobs", json.dumps(JOB), first, 0, seconds, WARM_UP_SECONDS)
    return generate(spec)


def measure(bench: Bench) -> Iterator[Figure]:
    """Measure the rate at the leader after a warm-up, and check that every acknowledged job is stored. Then measure at
    a follower, which forwards each request."""
    through: Report | None = None
    shares: list[float] = []
    with bench.running("http-post") as cluster:
        agent = cluster.leader_agent
        length = len(
            json.dumps(agent.call("POST", "/v1/jobs", bench.job(JOB) | {"name": "one"}), separators=(",", ":"))
        )
        before = cpu_ns(agent.pid)
        report = post(agent.port, agent.token, SECONDS)
        used_us = (cpu_ns(agent.pid) - before) / 1e3 / report.sent
        stored = int(agent.call("GET", "/v1/")["mesh"]["jobs"]) - 1
        for other in cluster.others(agent)[:1]:
            both = agent, other
            before_us = [cpu_ns(one.pid) / 1e3 for one in both]
            through = post(other.port, other.token, LIMIT_SECONDS, first=report.sent)
            shares = [(cpu_ns(one.pid) / 1e3 - us) / through.sent for one, us in zip(both, before_us, strict=True)]
    with bare_tornado(length) as (port, _):
        limit = post(port, "", LIMIT_SECONDS)
    # The last request of each client may have been cut off before or after its write.
    if not report.sent - CONNECTIONS <= stored <= report.sent:
        raise Failed(f"{report.sent} jobs posted, {stored} stored")
    latency = milliseconds([report.p50_s, report.p99_s])
    yield Figure(
        f"durable POST/s at {CONNECTIONS} clients",
        f"{per_second(report.per_second)}, p50 / p99 {latency}, {used_us:.0f} us CPU each",
        limit=f"bare tornado {per_second(limit.per_second)}",
    )
    if through is not None:
        latency = milliseconds([through.p50_s, through.p99_s])
        cost = "the leader {:.0f} us CPU each, that agent {:.0f}".format(*shares)
        yield Figure(
            "- at an agent that does not lead", f"{per_second(through.per_second)}, p50 / p99 {latency}, {cost}"
        )
