"""Prints the last lines of `scripts/test`: what the skipped tests need, and the verdict on all its parts.

Usage: verdict.py EXIT_CODE SECONDS SCOPE REPORT...

EXIT_CODE is that of the last pytest that failed, or 0. SCOPE is the sentence that ends the verdict. Each JUnit REPORT
must exist, and have a test. Exits with 1 unless the run has passed.
"""

from __future__ import annotations

import sys
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree as ET

SKIP_LINES_MAX = 5


def outcome(case):
    if case.find("failure") is not None or case.find("error") is not None:
        return "failed"
    return "passed" if case.find("skipped") is None else "skipped"


def skip_lines(cases):
    """A line for each of the most frequent reasons, and one for all others."""
    reasons = Counter(case.find("skipped").get("message") for case in cases if outcome(case) == "skipped")
    shown = reasons.most_common()
    if len(shown) > SKIP_LINES_MAX:
        shown, others = shown[: SKIP_LINES_MAX - 1], shown[SKIP_LINES_MAX - 1 :]
        shown.append(("other reasons, which PYTEST_ADDOPTS=-rs lists", sum(count for _, count in others)))
    return [f"{count:4} skipped: {reason}" for reason, count in shown]


def main(exit_code, seconds, scope, *reports):
    parts = [list(ET.parse(report).iter("testcase")) if Path(report).exists() else [] for report in reports]
    cases = [case for part in parts for case in part]
    counts = Counter(map(outcome, cases))
    totals = [f"{counts[name]} {name}" for name in ("failed", "passed", "skipped") if counts[name]]
    is_incomplete = not all(parts) or (exit_code != "0" and not counts["failed"])
    if is_incomplete:
        totals.insert(0, "a part did not finish")
    has_failed = is_incomplete or counts["failed"] > 0

    for line in skip_lines(cases):
        print(line)
    print(f"{'FAILED' if has_failed else 'PASSED'}: {', '.join(totals)} in {seconds} s. {scope}")
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
