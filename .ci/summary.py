"""Prints the result of .ci/run: the slowest tests, the share of each lane and all failures.

Exits with 1 on a failure.
The first argument is a directory with JUnit reports and the file `steps`, whose lines are
`LANE NAME EXIT_CODE SECONDS`. The others name the reports that must be there, each with at least one test.
A skipped test is a failure unless it ran in another report.

`--skipped DIRECTORY` prints the skipped test functions instead, as arguments for pytest.
"""

from __future__ import annotations

import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree as ET

SLOWEST = 15

STEPS_MAX = 6
"""How many of the longest steps of a lane are shown."""

DEFAULT_UNIT_TESTS = "default-unit"
"""The report of the unit tests that a plain `scripts/test` runs."""

EXPENSIVE_SECONDS = 0.5
"""A test function whose cases take longer together should have the marker `expensive`."""

BACKGROUND = "meanwhile"
"""The lane of the steps that run alongside another lane."""

TIMEOUT_EXIT_CODE = "124"

BAD_OUTCOMES = {"failure": "failed", "error": "error in", "skipped": "skipped"}


def cases(out: Path) -> Iterator[tuple[str, str, ET.Element]]:
    """Each test of each report: the name of the report, the name of the test, and its element."""
    for report in sorted(out.glob("*.xml")):
        for case in ET.parse(report).iter("testcase"):  # noqa: S314 - pytest has just written it
            yield report.stem, f"{case.get('classname')}::{case.get('name')}", case


def skipped_functions(out: Path) -> list[str]:
    """The functions that have a skipped test. A report may escape the id of a parameter, so the ids are left out."""
    found = set()
    for _, test, case in cases(out):
        parts = re.fullmatch(r"(?P<module>[a-z0-9_.]+)(?P<classes>(?:\.Test\w*)*)::(?P<function>\w+).*", test)
        if parts and case.find("skipped") is not None:
            file, classes = parts["module"].replace(".", "/"), parts["classes"].replace(".", "::")
            found.add(f"{file}.py{classes}::{parts['function']}")
    return sorted(found)


def print_expensive_defaults(out: Path) -> None:
    """List the test functions that make a plain `scripts/test` slow. That is no failure, because machines differ."""
    seconds: defaultdict[str, float] = defaultdict(float)
    for report, test, case in cases(out):
        if report == DEFAULT_UNIT_TESTS:
            function, _, _ = test.partition("[")
            seconds[function] += float(case.get("time", 0))
    expensive = [(took, function) for function, took in seconds.items() if took > EXPENSIVE_SECONDS]
    if expensive:
        print_slowest(f"expensive tests in the default of scripts/test: {len(expensive)}", expensive)


def print_slowest(title: str, durations: list[tuple[float, str]]) -> None:
    """Print the slowest of these tests below a title."""
    print("==", title)
    for duration, test in sorted(durations, reverse=True)[:SLOWEST]:
        print(f"{duration:6.1f} s  {test}")


def print_lanes(steps: dict[str, Counter[str]]) -> None:
    """Print the seconds of each lane, its share of the total, and its steps."""
    total = sum(seconds.total() for lane, seconds in steps.items() if lane != BACKGROUND)
    print(f"== lanes: {total} s")
    for lane, seconds in steps.items():
        share = "" if lane == BACKGROUND else f"{seconds.total() / max(total, 1):.0%}"
        names = ", ".join(f"{name} {took}" for name, took in seconds.most_common(STEPS_MAX))
        print(f"{seconds.total():6} s  {share:>4}  {lane}: {names}")


def main(out: Path, expected: list[str]) -> int:
    """Print the summary, and return the exit code."""
    failures: list[str] = []
    lanes: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for lane, name, code, seconds in map(str.split, (out / "steps").read_text().splitlines()):
        lanes[lane][name] += int(seconds)
        if code != "0":
            how = "timed out" if code == TIMEOUT_EXIT_CODE else f"exit code {code}"
            failures.append(f"step {name}: {how}, see {out / name}.log")

    counts: Counter[str] = Counter()
    durations: list[tuple[float, str]] = []
    ran = {test for _, test, case in cases(out) if case.find("skipped") is None}
    for report, test, case in cases(out):
        counts[report] += 1
        durations.append((float(case.get("time", 0)), test))
        for outcome in case:
            if outcome.tag in BAD_OUTCOMES and not (outcome.tag == "skipped" and test in ran):
                message = outcome.get("message", "").partition("\n")[0][:200]
                failures.append(f"{BAD_OUTCOMES[outcome.tag]} {test}: {message}")
    failures += [f"suite {name}: no test has run" for name in expected if not counts[name]]

    print_expensive_defaults(out)
    print_slowest("slowest tests", durations)
    print("== tests:", ", ".join(f"{name} {count}" for name, count in counts.items()))
    print_lanes(lanes)
    print(f"== failures: {len(failures)}" if failures else "== passed", *failures, sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    if sys.argv[1] == "--skipped":
        sys.stdout.writelines(f"{function}\n" for function in skipped_functions(Path(sys.argv[2])))
    else:
        sys.exit(main(Path(sys.argv[1]), sys.argv[2:]))
