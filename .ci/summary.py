"""Prints the result of .ci/run: the time of each lane, the slowest tests and all failures. Exits with 1 on a failure.

The first argument is a directory with JUnit reports and the file `steps`, whose lines are
`LANE NAME EXIT_CODE SECONDS`. The others name the reports that must be there, each with at least one test.
"""

from __future__ import annotations

import sys
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree as ET

SLOWEST = 15

TIMEOUT_EXIT_CODE = "124"

BAD_OUTCOMES = {"failure": "failed", "error": "error in", "skipped": "skipped"}


def main(out: Path, expected: list[str]) -> int:
    """Print the summary, and return the exit code."""
    failures: list[str] = []
    lanes: Counter[str] = Counter()
    for lane, name, code, seconds in map(str.split, (out / "steps").read_text().splitlines()):
        lanes[lane] += int(seconds)
        if code != "0":
            how = "timed out" if code == TIMEOUT_EXIT_CODE else f"exit code {code}"
            failures.append(f"step {name}: {how}, see {out / name}.log")

    counts: Counter[str] = Counter()
    durations: list[tuple[float, str]] = []
    for report in sorted(out.glob("*.xml")):
        for case in ET.parse(report).iter("testcase"):  # noqa: S314 - pytest has just written it
            test = f"{case.get('classname')}::{case.get('name')}"
            counts[report.stem] += 1
            durations.append((float(case.get("time", 0)), test))
            for outcome in case:
                if outcome.tag in BAD_OUTCOMES:
                    message = outcome.get("message", "").partition("\n")[0][:200]
                    failures.append(f"{BAD_OUTCOMES[outcome.tag]} {test}: {message}")
    failures += [f"suite {name}: no test has run" for name in expected if not counts[name]]

    print("== slowest tests")
    for duration, test in sorted(durations, reverse=True)[:SLOWEST]:
        print(f"{duration:6.1f} s  {test}")
    print("== tests:", ", ".join(f"{name} {count}" for name, count in counts.items()))
    print("== seconds:", ", ".join(f"{lane} {took}" for lane, took in lanes.items()), f"(total {lanes.total()})")
    print(f"== failures: {len(failures)}" if failures else "== passed", *failures, sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), sys.argv[2:]))
