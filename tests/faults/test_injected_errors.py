"""A bug that concerns one job stops only that job. Each trial lets one function raise for one job in a real agent.

MESHCRON_FAULT_SEED selects other functions, and MESHCRON_FAULT_COUNT changes their number. MESHCRON_FAULT_FUNCTIONS
restricts them to paths that begin alike, or to names from the table, separated by commas.
"""

from __future__ import annotations

import os
import random
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, zip_longest
from pathlib import Path

import pytest

from tests.faults.trial import SHAPES, Case, Outcome, discover, run_trial

pytestmark = [pytest.mark.named, pytest.mark.expects_internal_error]

SEED = int(os.environ.get("MESHCRON_FAULT_SEED", "1"))
COUNT = int(os.environ.get("MESHCRON_FAULT_COUNT", "60"))
FUNCTIONS = os.environ.get("MESHCRON_FAULT_FUNCTIONS", "core/schedule/,core/leader/,service/")

CONTAINED_SHARE = 0.85
"""The rest are functions that the catalog calls while it applies an entry, and those that every fallback needs."""

HIT_SHARE = 0.8
"""A few functions are called only by chance, so their trials show nothing."""

PARALLEL_AGENTS = 3


def discovered_shapes(directory: Path, pool: ThreadPoolExecutor) -> dict[str, list[str]]:
    """For each function that handles the marked job, the shapes of the job that reach it."""
    shapes: dict[str, list[str]] = {}
    found = pool.map(lambda shape: discover(directory / shape, FUNCTIONS, shape), SHAPES)
    for shape, hits in zip(SHAPES, found, strict=True):
        for function in {hit.function for hit in hits}:
            shapes.setdefault(function, []).append(shape)
    return shapes


def chosen_cases(shapes: Mapping[str, Sequence[str]]) -> list[Case]:
    """COUNT functions, equally many from each package. The seed and the name alone decide the rank and the shape."""
    ranked = sorted(shapes, key=lambda function: random.Random(f"{SEED} {function}").random())
    by_package = [[function for function in ranked if function.startswith(start)] for start in FUNCTIONS.split(",")]
    functions = list(dict.fromkeys(filter(None, chain(*zip_longest(*by_package)))))[:COUNT]
    cases = []
    for function in sorted(functions):
        # A failing job is never green anyway, so that shape is the last choice.
        candidates = [shape for shape in shapes[function] if shape != "failing"] or ["failing"]
        cases.append(Case(function, random.Random(f"{SEED} {function}").choice(candidates)))
    return cases


def table_row(outcome: Outcome) -> str:
    cells = (
        f"{outcome.case.function:75}",
        f"{outcome.case.shape:10}",
        f"{'+'.join(sorted(outcome.areas)) or 'not called':17}",
        f"{outcome.exits} exits",
        f"{'others run' if outcome.others_run else 'ALL STOP':10}",
        f"{outcome.health['status'] if outcome.health else 'unreadable':10}",
        f"{'notified' if outcome.is_notified else '-':8}",
        f"{'deleted' if outcome.is_deleted else 'NOT DELETED':11}",
        " ".join(outcome.failed_paths) if outcome.others_run else "",
    )
    return "  ".join(cells).rstrip()


def test_an_error_that_concerns_one_job_stays_with_that_job(tmp_path: Path) -> None:
    outcomes: list[Outcome] = []
    with ThreadPoolExecutor(PARALLEL_AGENTS) as pool:
        shapes = discovered_shapes(tmp_path, pool)
        cases = chosen_cases(shapes)
        print(f"\nseed {SEED}: {len(cases)} of {len(shapes)} functions; the logs are in {tmp_path}")
        directories = [tmp_path / str(number) for number in range(len(cases))]
        for number, outcome in enumerate(pool.map(run_trial, directories, cases)):
            print(f"{number:3}  {table_row(outcome)}", flush=True)
            outcomes.append(outcome)

    hit = [outcome for outcome in outcomes if outcome.areas]
    contained = [outcome for outcome in hit if outcome.is_contained]
    in_core = [outcome for outcome in hit if outcome.is_in_core and outcome.others_run]
    print(f"{len(contained)} of {len(hit)} errors were contained, {len(in_core)} of them in the core")
    assert {
        "ran twice": [outcome.case for outcome in outcomes if outcome.doubled_runs],
        "not notified": [outcome.case for outcome in in_core if not outcome.is_notified],
        "green": [outcome.case for outcome in in_core if outcome.is_green],
    } == {"ran twice": [], "not notified": [], "green": []}
    assert len(hit) >= HIT_SHARE * len(outcomes) > 0
    assert len(contained) >= CONTAINED_SHARE * len(hit)
