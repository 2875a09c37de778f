"""Times every route, page, command and script, at the usual size and at ten times that. Exits with 1 if a call fails
or misses a goal."""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from random import Random
from threading import Thread

from agents import ROOT, environment
from builds import check_out
from call_clients import Clients, Outcome, stub_programs
from call_data import Size, TimedAgent, seed
from call_placeholders import Placeholders
from call_table import CALLS, COMPLETION, Call
from failed import Failed
from machine import background_load, description, peak_rss_bytes, reset_peak_rss, tree_cpu_ns
from pairs import LONG_TURNS, Builds, Row, in_turns
from table import aligned

USUAL, LARGE = 1, 10
CPU_MAX_S = 0.25
GROWTH_MAX = 12
STEP_MAX_S = 0.1
NOISE_S = 0.01
"""The growth of a quicker call is computed from this time, because the agent's background work would dominate it."""
QUIET_SECONDS = 0.02
QUIET_NS = 2_000_000
"""The agent is quiet once it uses less CPU time than this in `QUIET_SECONDS`."""
QUIET_TRIES = 500


@dataclass(frozen=True)
class Cost:
    agent_s: float = 0
    client_s: float = 0
    step_s: float = 0
    agent_peak_bytes: int = 0
    client_peak_bytes: int = 0
    failure: str = ""

    @property
    def cpu_s(self) -> float:
        return self.agent_s + self.client_s

    @property
    def cells(self) -> tuple[str, ...]:
        times = (f"{seconds * 1e3:,.0f}" for seconds in (self.cpu_s, self.client_s, self.step_s))
        return *times, f"{self.agent_peak_bytes / 2**20:.0f} + {self.client_peak_bytes / 2**20:.0f}"


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def webhook() -> Iterator[str]:
    with HTTPServer(("127.0.0.1", 0), Webhook) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


def cpu_ns_when_quiet(agent: TimedAgent) -> int:
    """The CPU time of the agent and its descendants, including the work that goes on after a response."""
    used_ns = tree_cpu_ns(agent.pid)
    for _ in range(QUIET_TRIES):
        time.sleep(QUIET_SECONDS)
        before_ns, used_ns = used_ns, tree_cpu_ns(agent.pid)
        if used_ns - before_ns < QUIET_NS:
            break
    return used_ns


def failure_of(call: Call, outcome: Outcome, shows: str, log: bytes) -> str:
    """Why a call was no success; "" if it was one."""
    usual = (303,) if call.form is not None else (0, *range(200, 300))
    if outcome.code not in (call.codes or usual):
        return f"status {outcome.code}: {outcome.output[-300:]!r}"
    if shows.encode() not in outcome.output:
        return f"{shows!r} is not in the output: {outcome.output[-300:]!r}"
    if b"Traceback" in log or b"Traceback (most" in outcome.output:
        return f"internal error: {(log or outcome.output)[-300:]!r}"
    return ""


def cost_of(call: Call, clients: Clients, values: Placeholders) -> Cost:
    agent = clients.agent
    if call.is_first:
        agent.stop()
        agent.start()
    make_call = clients.prepare(call, values)
    before_ns, logged = cpu_ns_when_quiet(agent), len(agent.log_since(0))
    reset_peak_rss(agent.pid)
    agent.longest_step_ns[0] = 0
    outcome = make_call()
    agent_s = (cpu_ns_when_quiet(agent) - before_ns) / 1e9
    step_s, peak_bytes = agent.longest_step_ns[0] / 1e9, peak_rss_bytes(agent.pid)
    failure = failure_of(call, outcome, values.fill(call.shows), agent.log_since(logged))
    values.clean_up()
    return Cost(agent_s, outcome.cpu_s, step_s, peak_bytes, outcome.peak_bytes, failure)


@contextmanager
def seeded(size: Size, random: Random, directory: Path) -> Iterator[tuple[Clients, str]]:
    """Run and seed a new agent. Yields its clients, and the URL of a webhook."""
    began, bytecode, home = time.perf_counter(), directory / "bytecode", directory / str(size.factor)
    home.mkdir()
    path = stub_programs(home / "bin")
    agent = TimedAgent(home, bytecode, path)
    with webhook() as url:
        try:
            seed(agent, size, random, url)
            print(f"size {size.factor}: seeded after {time.perf_counter() - began:.0f} s", file=sys.stderr)
            yield Clients(agent, bytecode, path), url
        finally:
            agent.stop()
    print(f"size {size.factor}: done after {time.perf_counter() - began:.0f} s", file=sys.stderr)


def attempt(call: Call, clients: Clients, size: Size, url: str) -> Cost:
    try:
        return cost_of(call, clients, Placeholders(clients.agent, size, url))
    except (Failed, LookupError, OSError, HTTPException, subprocess.TimeoutExpired) as error:
        return Cost(failure=repr(error))


def measure(calls: Sequence[Call], size: Size, random: Random, directory: Path) -> dict[str, Cost]:
    """Seed a new agent, and make each call once."""
    with seeded(size, random, directory) as (clients, url):
        return {call.name: attempt(call, clients, size, url) for call in calls}


def compare(calls: Sequence[Call], commit: str, turns: int, random: Random, directory: Path) -> bool:
    """Print the CPU time of each command's process beside that of another commit. Returns whether none is slower."""
    size, rows = Size(USUAL), []
    check_out(commit, directory / "other")
    with seeded(size, random, directory) as (ours, url):
        both = replace(ours, source=directory / "other"), ours
        for call in calls:
            pairs = in_turns(lambda side, _, call=call: attempt(call, both[side], size, url), turns)
            if failure := next((cost.failure for pair in pairs for cost in pair if cost.failure), ""):
                print(f"{call.name} failed: {failure}")
                rows.append(Row(call.name, met=False))
            else:
                rows.append(Builds.row(call.name, [[cost.client_s * 1e3 for cost in pair] for pair in pairs]))
    print(aligned([("CPU ms", commit, "this", "ratio", "middle half", "goal", "", ""), *(row.cells for row in rows)]))
    return all(row.met is not False for row in rows)


def misses(call: Call, costs: Mapping[int, Cost]) -> list[str]:
    """The goals that a call misses, given its cost at each size that was measured."""
    if failures := [f"failed at size {size}" for size, cost in costs.items() if cost.failure]:
        return failures
    missed, usual, large = [], costs.get(USUAL), costs.get(LARGE)
    if usual and not call.is_bulk and usual.cpu_s > CPU_MAX_S:
        missed.append("CPU time")
    if usual and large and large.cpu_s > GROWTH_MAX * max(usual.cpu_s, NOISE_S):
        missed.append("growth")
    if any(cost.step_s > STEP_MAX_S for cost in costs.values()):
        missed.append("step")
    return missed


def report(calls: Sequence[Call], by_size: Mapping[int, Mapping[str, Cost]]) -> bool:
    """Print the calls, slowest first at the first size. Returns whether all meet their goals."""
    costs = {call.name: {size: found[call.name] for size, found in by_size.items()} for call in calls}
    missed = {call.name: misses(call, costs[call.name]) for call in calls}
    columns = "CPU ms", "client", "step ms", "MiB"
    rows = [("call", *(f"{size}x {column}" for size in by_size for column in columns), "missed")]
    rows += [
        (name, *(cell for cost in costs[name].values() for cell in cost.cells), ", ".join(missed[name]))
        for name in sorted(costs, key=lambda name: -costs[name][min(by_size)].cpu_s)
    ]
    print(aligned(rows), end="\n\n")
    for name, found in costs.items():
        for size, cost in found.items():
            if cost.failure:
                print(f"{name} failed at size {size}: {cost.failure}")
    met = sum(not goals for goals in missed.values())
    print(f"{met} of {len(calls)} calls meet their goals")
    return met == len(calls)


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench calls", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, metavar="N", help="the seed of the data (1)")
    parser.add_argument("--size", type=int, choices=(USUAL, LARGE), help="only this multiple of the usual size")
    parser.add_argument("--only", default="", metavar="REGEX", help="only the calls whose names match")
    parser.add_argument("--directory", type=Path, help="where to write (default: that of TMPDIR)")
    parser.add_argument("--keep", action="store_true", help="leave the data directories and logs")
    parser.add_argument("--against", metavar="COMMIT", help="compare the commands with those of this commit")
    parser.add_argument("--turns", type=int, default=LONG_TURNS, metavar="N", help="the pairs of a comparison (5)")
    chosen = parser.parse_args(arguments)
    commands = [call for call in CALLS if call.line.startswith("meshcron") and call.is_repeatable and not call.is_first]
    try:
        calls = [
            call for call in ([COMPLETION, *commands] if chosen.against else CALLS) if re.search(chosen.only, call.name)
        ]
    except re.error as error:
        parser.error(f"--only: {error}")
    if not calls:
        parser.error("--only matches no call")
    print(f"seed {chosen.seed}: {description()}\nmachine before: {background_load()}\n", flush=True)
    with tempfile.TemporaryDirectory(prefix="meshcron-bench-", dir=chosen.directory, delete=not chosen.keep) as name:
        directory = Path(name).resolve()
        if chosen.keep:
            print(f"kept: {directory}\n")
        sizes = [chosen.size] if chosen.size else [USUAL, LARGE]
        try:
            compile_sources(directory / "bytecode")
            if chosen.against:
                return int(not compare(calls, chosen.against, chosen.turns, Random(chosen.seed), directory))
            by_size = {size: measure(calls, Size(size), Random(chosen.seed), directory) for size in sizes}
        except Failed as failure:
            sys.exit(str(failure))
    return int(not report(calls, by_size))


def compile_sources(bytecode: Path) -> None:
    """Fill the bytecode cache by importing every module. An installed program does not compile, either."""
    program = (
        "import importlib, pkgutil, meshcron\n"
        "for module in pkgutil.walk_packages(meshcron.__path__, 'meshcron.'):\n"
        "    if not module.name.endswith('__main__'): importlib.import_module(module.name)"
    )
    if subprocess.run([sys.executable, "-c", program], env=environment(bytecode), cwd=ROOT, check=False).returncode:
        raise Failed("cannot import meshcron")
