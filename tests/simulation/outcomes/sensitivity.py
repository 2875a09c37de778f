"""Counts the mistakes of `mistakes.py` that the stories of CI notice.

Usage: python -m tests.simulation.outcomes.sensitivity [NAME...]
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.simulation.outcomes.generator import story_of
from tests.simulation.outcomes.mistakes import MISTAKES
from tests.simulation.outcomes.seeds import violations
from tests.simulation.outcomes.story import parse
from tests.simulation.test_outcomes import ROOT, SEEDS, STORED


def print_first_violation() -> None:
    """Play the stories until one fails, by the check or by an invariant of the simulator."""
    stories = {path.stem: parse(path.read_text()) for path in STORED} | {seed: story_of(seed) for seed in range(SEEDS)}
    for name, story in stories.items():
        if found := violations(story):
            print(f"story {name}: {found[0]}")
            return


def first_violation_with(name: str) -> str:
    """Return what the check says about a copy of meshcron with one mistake; "" if it notices nothing."""
    path, old, new = MISTAKES[name]
    with TemporaryDirectory() as copy:
        for package in ("meshcron", "tests"):
            shutil.copytree(ROOT / package, Path(copy, package))
        source = Path(copy, "meshcron", "core", path)
        source.write_text(source.read_text().replace(old, new))
        code = f"from {__spec__.name} import print_first_violation; print_first_violation()"
        return subprocess.check_output([sys.executable, "-c", code], cwd=copy, text=True).strip()


if __name__ == "__main__":
    names, noticed = sys.argv[1:] or list(MISTAKES), 0
    for one in names:
        violation = first_violation_with(one)
        noticed += bool(violation)
        print(f"{one}: {violation or 'NOT NOTICED'}", flush=True)
    print(f"{noticed} of {len(names)} mistakes were noticed")
