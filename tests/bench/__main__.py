"""Measures speed and memory. Each figure stands beside its goal, and beside the limit of this machine.

The agents are real. They listen on 127.0.0.1 or in network namespaces of their own, and write to a temporary folder.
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
import crowd
import cut
import failover
import followers
import forming
import http_get
import http_post
import idle
import instant
import lateness
import limits
import loss
import many_jobs
import page
import readers
import ring
import simulator
import starting
import sustained
import tick_cost
from bench import Bench
from compare import check_out, compare
from failed import Failed
from goals import ONE_AGENT, THREE_VOTERS, Goals
from machine import description, how_quiet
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
    "readers": readers.measure,
    "page": page.measure,
    "events": followers.measure,
}
"""Measured only where they are asked for."""
ALONE: dict[str, Measure] = {"starting": starting.measure}
TOGETHER: dict[str, Measure] = {
    "forming": forming.measure,
    "failover": failover.measure,
    "cut": cut.measure,
    "loss": loss.measure,
}
COLUMNS: dict[str, tuple[Goals, dict[str, Measure]]] = {
    "one": (ONE_AGENT, SHARED | ALONE | BY_NAME),
    "three": (THREE_VOTERS, SHARED | TOGETHER | BY_NAME),
}
FIGURES = SHARED | ALONE | TOGETHER | BY_NAME


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="bench", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("figures", nargs="*", metavar="FIGURE", help=f"some of: {' '.join(FIGURES)} (all)")
    parser.add_argument(
        "--column", choices=[*COLUMNS, "all"], default="one", help="one agent (5 minutes), three voters (16), or all"
    )
    parser.add_argument(
        "--folder", type=Path, help="where to write: a disk, not a tmpfs (the system's temporary folder)"
    )
    parser.add_argument("--plot", type=Path, metavar="FILE", help="only plot the ring in virtual time as an SVG (15 s)")
    parser.add_argument("--against", metavar="COMMIT", help="compare with another commit, in alternating turns")
    parser.add_argument("--ledgers", action="store_true", help="compare the embedded log with etcd (under 4 minutes)")
    parser.add_argument("--keep", action="store_true", help="leave the folder with data directories and logs")
    chosen = parser.parse_args()
    if chosen.against and chosen.figures:
        parser.error("--against measures its own figures; name none")
    if chosen.ledgers and (chosen.against or chosen.figures):
        parser.error("--ledgers measures its own figures; name none, and omit --against")
    known = FIGURES if chosen.column == "all" else COLUMNS[chosen.column][1]
    if unknown := set(chosen.figures) - known.keys():
        parser.error(f"no such figure in this column: {', '.join(sorted(unknown))}")
    return chosen


def measured(name: str, measure: Measure, bench: Bench) -> list[Figure]:
    """One figure's rows; what cannot be measured is not met."""
    began = time.perf_counter()
    try:
        return list(measure(bench))
    except Failed as failure:
        return [Figure(name, f"failed: {failure}", met=False)]
    finally:
        print(f"{bench.goals.column}, {name}: {time.perf_counter() - began:.0f} s", file=sys.stderr)


def column(name: str, chosen: Sequence[str], folder: Path) -> list[Figure]:
    """Measure and print one column: all of its figures, or those of them that are chosen."""
    began, before = time.perf_counter(), how_quiet()
    goals, known = COLUMNS[name]
    bench = Bench(folder / name, folder / "bytecode", goals)
    bench.folder.mkdir()
    wanted = chosen or known.keys() - BY_NAME.keys()
    figures = [row for one in known if one in wanted for row in measured(one, known[one], bench)]
    print(f"{goals.column}: {description()}")
    print(f"machine before: {before}; after: {how_quiet()}; took {time.perf_counter() - began:.0f} s\n")
    print(table(figures))
    print(f"\n{verdict(figures)}\n", flush=True)
    return figures


def against(commit: str, columns: Iterable[str], folder: Path) -> None:
    """Print how this checkout compares with another commit."""
    try:
        source = check_out(commit, folder / "source")
        for name in columns:
            print(f"{description()}; {how_quiet()}\n")
            for line in compare(Bench(folder / name, folder / "bytecode", COLUMNS[name][0]), commit, source):
                print(line, flush=True)
            print()
    except Failed as failure:
        sys.exit(str(failure))


def ledgers(folder: Path) -> int:
    """Print both ledgers side by side. Returns 1 if a goal is missed."""
    began, before = time.perf_counter(), how_quiet()
    try:
        rows = both_ledgers.measure(Bench(folder / "ledgers", folder / "bytecode", THREE_VOTERS))
    except Failed as failure:
        sys.exit(str(failure))
    print(f"three agents on each ledger: {description()}")
    print(f"machine before: {before}; after: {how_quiet()}; took {time.perf_counter() - began:.0f} s\n")
    print(aligned([both_ledgers.HEADINGS, *(row.cells for row in rows)]))
    return int(any(row.met is False for row in rows))


def main() -> int:
    """Returns 1 where something is not met."""
    chosen = arguments()
    if chosen.plot:
        print(ring.plot(chosen.plot))
        return 0
    folder = Path(tempfile.mkdtemp(prefix="meshcron-bench-", dir=chosen.folder))
    figures: list[Figure] = []
    columns = list(COLUMNS) if chosen.column == "all" else [chosen.column]
    try:
        if chosen.against:
            against(chosen.against, columns, folder.absolute())
            return 0
        # An installed agent has its bytecode; compiling takes time and memory.
        with Bench(folder / "compiled", folder / "bytecode", ONE_AGENT).running("compiled"):
            pass
        if chosen.ledgers:
            return ledgers(folder)
        for name in columns:
            figures += column(name, chosen.figures, folder)
    finally:
        if chosen.keep:
            print(f"kept: {folder}")
        else:
            shutil.rmtree(folder)
    return int(any(figure.met is False for figure in figures))


if __name__ == "__main__":
    sys.exit(main())
