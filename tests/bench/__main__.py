"""Measures speed and memory. Each figure is printed with its goal and with the limit of this machine.

The agents are real. They listen on 127.0.0.1 or in their own network namespaces, and write to a temporary directory.
`bench calls` times every route, page, command and script, and has its own options.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import backing_up
import both_ledgers
import burst
import calls
import compare
import crowd
import cut
import disk
import failover
import followers
import forming
import http_get
import http_instant
import http_post
import idle
import instant
import kinds
import lateness
import leaks
import limits
import live_output
import loss
import many_jobs
import page
import readers
import ring
import simulator
import standalone
import starting
import sustained
import tick_cost
import virtual_members
from bench import Bench
from builds import check_out, compile_and_verify
from failed import Failed
from goals import ONE_AGENT, THREE_VOTERS, TWO_MACHINES, Goals
from machine import background_load, description
from pairs import TURNS, Builds, Row
from table import Figure, aligned, table, verdict

Measure = Callable[[Bench], Iterable[Figure]]

SHARED: dict[str, Measure] = {
    "limits": limits.measure,
    "lateness": lateness.measure,
    "burst": burst.measure,
    "instant": instant.measure,
    "sustained": sustained.measure,
    "get": http_get.measure,
    "post": http_post.measure,
    "idle": idle.measure,
    "many": many_jobs.measure,
    "tick": tick_cost.measure,
    "simulator": simulator.measure,
}
BY_NAME: dict[str, Measure] = {
    "backup": backing_up.measure,
    "crowd": crowd.measure,
    "disk": disk.measure,
    "readers": readers.measure,
    "page": page.measure,
    "events": followers.measure,
    "members": virtual_members.measure,
    "standalone": standalone.measure_starts,
    "arrival": standalone.measure_arrival,
}
"""These figures are measured only if the command line names them."""
ALONE: dict[str, Measure] = {"starting": starting.measure, "kinds": kinds.measure}
TOGETHER: dict[str, Measure] = {
    "forming": forming.measure,
    "failover": failover.measure,
    "cut": cut.measure,
    "loss": loss.measure,
}
ALONE_BY_NAME: dict[str, Measure] = {
    "http": http_instant.measure,
    "output": live_output.measure,
    "release": many_jobs.measure_release,
}
PAIR_BY_NAME: dict[str, Measure] = {"leaks": leaks.measure}
COLUMNS: dict[str, tuple[Goals, dict[str, Measure]]] = {
    "one": (ONE_AGENT, SHARED | ALONE | BY_NAME | ALONE_BY_NAME),
    "two": (TWO_MACHINES, {"idle": idle.measure} | PAIR_BY_NAME),
    "three": (THREE_VOTERS, SHARED | TOGETHER | BY_NAME),
}
FIGURES = SHARED | ALONE | TOGETHER | BY_NAME | ALONE_BY_NAME | PAIR_BY_NAME


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="bench", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    names = f"some of: {' '.join(FIGURES)}; with --against: {' '.join(compare.FIGURES)}"
    parser.add_argument("figures", nargs="*", metavar="FIGURE", help=names)
    parser.add_argument(
        "--column",
        choices=[*COLUMNS, "all"],
        help="one agent, two machines (only idle and leaks), three voters, or all (one; with --against, all)",
    )
    parser.add_argument(
        "--directory", "--folder", type=Path, help="where to write: a disk, not a tmpfs (default: that of TMPDIR)"
    )
    parser.add_argument("--plot", type=Path, metavar="FILE", help="only plot the ring in virtual time as an SVG")
    parser.add_argument("--against", metavar="COMMIT", help="compare with another commit, in alternating turns")
    parser.add_argument("--turns", type=int, metavar="N", help=f"with --against: the turns of each build ({TURNS})")
    parser.add_argument("--ledgers", action="store_true", help="compare the embedded log with etcd (about 6 minutes)")
    parser.add_argument("--keep", action="store_true", help="leave the folder with data directories and logs")
    chosen = parser.parse_intermixed_args()
    chosen.column = chosen.column or ("all" if chosen.against else "one")
    if chosen.turns is not None and (chosen.turns < 1 or not chosen.against):
        parser.error("--turns needs --against, and a number of at least 1")
    if chosen.ledgers and (chosen.against or chosen.figures):
        parser.error("--ledgers measures its own figures; name none, and omit --against")
    chosen.columns = list(COLUMNS) if chosen.column == "all" else [chosen.column]
    known: set[str] = set()
    for goals, figures in (COLUMNS[name] for name in chosen.columns):
        known.update(compare.figures_of(goals.agents) if chosen.against else figures)
    if unknown := set(chosen.figures) - known:
        parser.error(f"no such figure in this column: {', '.join(sorted(unknown))}")
    return chosen


def measured(name: str, measure: Measure, bench: Bench) -> list[Figure]:
    """Measure the rows of one figure. A figure that cannot be measured counts as a missed goal."""
    began = time.perf_counter()
    try:
        return list(measure(bench))
    except Failed as failure:
        return [Figure(name, f"failed: {failure}", met=False)]
    finally:
        print(f"{bench.goals.column}, {name}: {time.perf_counter() - began:.0f} s", file=sys.stderr)


def column(name: str, chosen: Sequence[str], directory: Path) -> list[Figure]:
    """Measure and print one column: the chosen figures, or by default all except those that must be named."""
    began, before = time.perf_counter(), background_load()
    goals, known = COLUMNS[name]
    bench = Bench(directory / name, directory / "bytecode", goals)
    bench.directory.mkdir()
    wanted = chosen or known.keys() - BY_NAME.keys() - ALONE_BY_NAME.keys() - PAIR_BY_NAME.keys()
    figures = [row for one in known if one in wanted for row in measured(one, known[one], bench)]
    print(f"{goals.column}: {description()}")
    print(f"machine before: {before}; after: {background_load()}; took {time.perf_counter() - began:.0f} s\n")
    print(table(figures))
    print(f"\n{verdict(figures)}\n", flush=True)
    return figures


def compared(name: str, builds: Builds) -> list[Row]:
    """Compare both builds on one figure. A figure that cannot be measured counts as a missed goal."""
    began = time.perf_counter()
    try:
        return list(compare.FIGURES[name](builds))
    except Failed as failure:
        return [Row(f"{name} failed: {failure}", met=False)]
    finally:
        print(f"{builds.both[0].goals.column}, {name}: {time.perf_counter() - began:.0f} s", file=sys.stderr)


def against(chosen: argparse.Namespace, directory: Path) -> int:
    """Print how this checkout compares with another commit. Returns 1 if a goal is missed or a figure fails."""

    def benches(name: str, goals: Goals) -> tuple[Bench, Bench]:
        theirs = Bench(directory / name / "a", directory / "bytecode-a", goals, directory / "source")
        return theirs, Bench(directory / name / "b", directory / "bytecode-b", goals)

    try:
        check_out(chosen.against, directory / "source")
        for bench in benches("first", ONE_AGENT):
            compile_and_verify(bench)
    except Failed as failure:
        sys.exit(str(failure))
    missed = False
    for name in chosen.columns:
        goals = COLUMNS[name][0]
        selected = chosen.figures or compare.FIGURES.keys() - compare.BY_NAME.keys()
        wanted = [figure for figure in compare.figures_of(goals.agents) if figure in selected]
        if not wanted:
            continue
        began, before = time.perf_counter(), background_load()
        builds = Builds(benches(name, goals), chosen.turns or TURNS)
        rows = [row for one in wanted for row in compared(one, builds)]
        missed |= any(row.met is False for row in rows)
        headings = goals.column, chosen.against, "this checkout", "ratio", "middle half", "goal", "limit", "met"
        print(f"{goals.column}: {description()}")
        print(f"machine before: {before}; after: {background_load()}; took {time.perf_counter() - began:.0f} s\n")
        print(aligned([headings, *(row.cells for row in rows)]), end="\n\n", flush=True)
    return int(missed)


def ledgers(directory: Path) -> int:
    """Print both ledgers side by side. Returns 1 if a goal is missed."""
    began, before = time.perf_counter(), background_load()
    try:
        rows = both_ledgers.measure(Bench(directory / "ledgers", directory / "bytecode", THREE_VOTERS))
    except Failed as failure:
        sys.exit(str(failure))
    print(f"three agents on each ledger: {description()}")
    print(f"machine before: {before}; after: {background_load()}; took {time.perf_counter() - began:.0f} s\n")
    print(aligned([both_ledgers.HEADINGS, *(row.cells for row in rows)]))
    return int(any(row.met is False for row in rows))


def main() -> int:
    """Run the chosen benchmarks. Returns 1 if a goal is missed."""
    if sys.argv[1:2] == ["calls"]:
        return calls.main(sys.argv[2:])
    chosen = arguments()
    if chosen.plot:
        print(ring.plot(chosen.plot))
        return 0
    directory = Path(tempfile.mkdtemp(prefix="meshcron-bench-", dir=chosen.directory))
    figures: list[Figure] = []
    try:
        if chosen.against:
            return against(chosen, directory.resolve())
        # An installed agent has its bytecode; compiling takes time and memory.
        with Bench(directory / "compiled", directory / "bytecode", ONE_AGENT).running("compiled"):
            pass
        if chosen.ledgers:
            return ledgers(directory)
        for name in chosen.columns:
            if not chosen.figures or COLUMNS[name][1].keys() & chosen.figures:
                figures += column(name, chosen.figures, directory)
    finally:
        if chosen.keep:
            print(f"kept: {directory}")
        else:
            shutil.rmtree(directory)
    return int(any(figure.met is False for figure in figures))


if __name__ == "__main__":
    sys.exit(main())
