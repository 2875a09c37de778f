"""Runs 500 HTTP jobs that are due at one instant. Measures their arrival, and how late unrelated commands start."""

from __future__ import annotations

import math
import shlex
import statistics
import time
from collections.abc import Iterator

from bench import Bench
from burst import post
from failed import Failed
from goals import request_goals
from instant import ARMED_SECONDS, PILOT
from kinds import TRUE, compile_requests, http, require_undispatched, verify, wait_until_recorded
from lateness import seconds, text
from pairs import Builds, Row
from receiver import receiving
from table import Figure

JOBS = 500
RUN_SECONDS = 600.0
SPARE_SECONDS = 4.5
"""The time for posting the unrelated jobs, and a margin."""
OTHERS = {0: "at the same instant", 1: "1 s later"}
"""The unrelated jobs, by the seconds after the HTTP jobs at which they are due."""
EACH = 9
"""How many are due at each of these times. Runs of one instant start in the order of their IDs, which is arbitrary."""
ARRIVED = f"{JOBS} HTTP jobs due at one instant: all requests have arrived"
LATENESS = {after: f"- start lateness of a command that is due {when}, p50" for after, when in OTHERS.items()}


def delays_ms(bench: Bench) -> dict[str, float]:
    """Run the jobs once, and return the figures by name. Raises Failed unless each request arrives exactly once."""
    with receiving() as receiver:
        kind = http(receiver)
        compile_requests(bench)
        with bench.running("http") as cluster:
            agent = cluster.leader_agent
            rate = post(agent, TRUE.fields | {"name": "pilot-@N@", "schedule": "@manually"}, PILOT)
            due = math.ceil(time.time() + ARMED_SECONDS + SPARE_SECONDS + 1.5 * JOBS / rate)
            post(agent, kind.fields | {"name": "call-@N@", "schedule": f"@at {text(due)}"}, JOBS)
            files = {after: bench.directory / "http" / f"other-{after}.txt" for after in OTHERS}
            for after, file in files.items():
                job = {"schedule": f"@at {text(due + after)}", "command": f"date +%s.%N >>{shlex.quote(str(file))}"}
                for number in range(EACH):
                    agent.call("POST", "/v1/jobs", job | {"name": f"other-{after}-{number}"})
            require_undispatched(due)
            time.sleep(max(0, due + max(OTHERS) - time.time()))
            arrived = receiver.wait_for(JOBS)
            wait_until_recorded(agent, RUN_SECONDS)
            verify(agent, kind, [f"call-{number}" for number in range(JOBS)], due)
            verify(agent, TRUE, [f"other-{after}-{number}" for after in OTHERS for number in range(EACH)], due)
            records = agent.history(f"since={text(due)}")
            ended = max(seconds(record["finished_at"]) for record in records if record["job_name"].startswith("call-"))
    figures = {ARRIVED: (arrived - due) * 1e3, "- the last run ends": (ended - due) * 1e3}
    for after, file in files.items():
        starts = [float(line) - due - after for line in file.read_text().split()]
        if len(starts) != EACH or min(starts) < 0:
            raise Failed(f"a job that is due {OTHERS[after]} started early, twice or never: {starts}")
        figures[LATENESS[after]] = statistics.median(starts) * 1e3
    return figures


def compare(builds: Builds) -> Iterator[Row]:
    """Each build runs the jobs once, alone, because that can take minutes."""
    goals = request_goals(builds.both[0].source)
    worst = {ARRIVED: goals.many_arrived, LATENESS[1]: goals.later_command}
    old, new = (delays_ms(bench) for bench in builds.both)
    for name in new:
        yield builds.row(f"{name}, ms", [(old[name], new[name])], worst.get(name))


def measure(bench: Bench) -> Iterator[Figure]:
    for name, delay in delays_ms(bench).items():
        yield Figure(name, f"{delay:,.0f} ms")
