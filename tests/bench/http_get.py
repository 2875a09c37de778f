"""Measures `GET /v1/jobs/{name}` with 64 clients, alternating with a bare Tornado handler whose response is as long.

In a cluster the requests go to a follower, which is a replica and responds without asking the leader.
"""

from __future__ import annotations

import json
import statistics
from collections.abc import Iterator

from agents import wait_until
from bare_http import bare_tornado
from bench import Bench
from load import CONNECTIONS, LoadSpec, generate
from machine import cpu_ns
from table import Figure, milliseconds, per_second

ROUNDS = 5
SECONDS = 1.2
WARM_UP_SECONDS = 0.3
SHOWN_SECONDS = 5.0
JOB = {"name": "bench_job", "schedule": "0 15 * * * *", "command": "/usr/bin/uptime", "owner": "Ops team"}


def measure(bench: Bench) -> Iterator[Figure]:
    """Measure rates, and processor time per response, which varies less on a shared machine."""
    with bench.running("http-get") as cluster:
        cluster.leader_agent.call("POST", "/v1/jobs", JOB)
        agent = next(iter(cluster.others(cluster.leader_agent)), cluster.leader_agent)
        wait_until("the job", lambda: any(agent.call("GET", "/v1/jobs")), SHOWN_SECONDS)
        length = len(json.dumps(agent.call("GET", "/v1/jobs/bench_job"), separators=(",", ":")))
        with bare_tornado(length) as (port, pid):
            rounds = [(turn(port, "", pid), turn(agent.port, agent.token, agent.pid)) for _ in range(ROUNDS)]
    bare, ours = (statistics.median(one[at][0] for one in rounds) for at in (0, 1))
    share = statistics.median(one[1][0] / one[0][0] for one in rounds)
    by_cpu = statistics.median(one[0][1] / one[1][1] for one in rounds)
    latency = rounds[-1][1][2]
    yield Figure(
        f"GET job at {CONNECTIONS} clients",
        f"{per_second(ours)} = {share:.0%} ({by_cpu:.0%} by CPU time), p50 / p99 {latency}",
        f">= {bench.goals.get_share:.0%}",
        f"bare tornado {per_second(bare)}",
        share >= bench.goals.get_share,
    )


def turn(port: int, token: str, pid: int) -> tuple[float, float, str]:
    """Return responses per second, the server's processor time per response in ns, and the latencies."""
    path = "/v1/jobs/bench_job"
    before = cpu_ns(pid)
    report = generate(LoadSpec(port, token, "GET", path, seconds=SECONDS, warm_up_seconds=WARM_UP_SECONDS))
    return report.per_second, (cpu_ns(pid) - before) / report.sent, milliseconds([report.p50_s, report.p99_s])
