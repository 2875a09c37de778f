"""Implements scripts/seeds: runs many seeds on all processors, and prints progress, failures and a summary."""

from __future__ import annotations

import argparse
import gc
import os
import sys
import time
import traceback
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, as_completed
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from tests.simulation import (
    backfill_seeds,
    cluster_seeds,
    combinations,
    health_seeds,
    network_seeds,
    restore_seeds,
    rollback_seeds,
    room_seeds,
    test_seeds,
)
from tests.simulation.healing import check as healing
from tests.simulation.outcomes import seeds as stories

PROGRESS_S = 30
CHUNK = 10
"""Seeds per task of a worker process: a few seconds of work, so that progress shows soon."""


def run_cluster_seed(seed: int, outcomes: Counter[str], *, on_etcd: bool) -> int:
    """Run a cluster seed, and the other kinds of seeds that go with its number. Returns the number of events."""
    events = cluster_seeds.run_and_check_seed(seed, on_etcd=on_etcd).events
    if combinations.combined([seed]):
        events += combinations.run_combination_seed(seed, on_etcd=on_etcd).events
    if backfill_seeds.with_backfills([seed]):
        events += backfill_seeds.run_backfill_seed(seed, on_etcd=on_etcd).events
    if health_seeds.with_health([seed]):
        events += health_seeds.run_health_seed(seed, on_etcd=on_etcd).events
    if seed % room_seeds.ROOMS_EVERY == 0:
        events += room_seeds.run_room_seed(seed // room_seeds.ROOMS_EVERY, on_etcd=on_etcd).events
    if seed % rollback_seeds.ROLLBACKS_EVERY == 0 and not on_etcd:
        events += rollback_seeds.run_rollback_seed(seed // rollback_seeds.ROLLBACKS_EVERY, outcomes).events
    if seed % restore_seeds.RESTORES_EVERY == 1:
        events += restore_seeds.run_restore_seed(seed // restore_seeds.RESTORES_EVERY, outcomes, on_etcd=on_etcd).events
    return events


def run_wanted_seed(seed: int, wanted: argparse.Namespace, outcomes: Counter[str]) -> int:
    """Run a seed of a cluster, of the kind that the options select. Returns the number of events."""
    on_etcd = wanted.ledger == "etcd"
    if wanted.errors:
        return cluster_seeds.run_error_seed(seed, on_etcd=on_etcd).events
    if wanted.networks:
        return network_seeds.run_network_seed(seed, on_etcd=on_etcd).events
    if wanted.rooms:
        return room_seeds.run_room_seed(seed, on_etcd=on_etcd).events
    if wanted.restores:
        return restore_seeds.run_restore_seed(seed, outcomes, on_etcd=on_etcd).events
    if wanted.rollbacks:
        return rollback_seeds.run_rollback_seed(seed, outcomes).events
    return run_cluster_seed(seed, outcomes, on_etcd=on_etcd)


def run_some(first: int, count: int, *, wanted: argparse.Namespace) -> tuple[list[tuple[int, str]], int, Counter[str]]:
    """Run `count` seeds. Returns the failures (a line each; for one seed, its traceback), the event count, and how
    often each outcome of a rollback or a restore occurred."""
    whole = wanted.count == 1
    failed: list[tuple[int, str]] = []
    events, outcomes = 0, Counter[str]()
    for seed in range(first, first + count):
        try:
            if wanted.alone:
                events += test_seeds.run_and_check_seed(seed).events
            elif wanted.healing:
                if report := healing.failure_of(seed, with_record=whole):
                    failed.append((seed, f"its story is\n{report}\n"))
            elif wanted.stories:
                if report := stories.failure_of(seed, with_record=whole):
                    failed.append((seed, f"its shrunk story is\n{report}\n"))
            else:
                events += run_wanted_seed(seed, wanted, outcomes)
        except Exception as failure:  # noqa: BLE001 - any exception is the seed's result
            line = f"{type(failure).__name__}: {failure}".splitlines()[0]
            failed.append((seed, traceback.format_exc() if whole else line))
    return failed, events, outcomes


def collect_rarely() -> None:
    """A seed keeps most of its objects until it ends, so frequent garbage collections only cost time."""
    gc.freeze()
    gc.set_threshold(200_000, 5, 5)


def main() -> int:
    """Run the requested seeds. Returns 0 if all pass, and 1 otherwise."""
    parser = argparse.ArgumentParser(prog="scripts/seeds")
    parser.add_argument("--ledger", choices=("embedded", "etcd"), default="embedded")
    kinds = parser.add_mutually_exclusive_group()
    kinds.add_argument("--alone", action="store_true")
    kinds.add_argument("--errors", action="store_true")
    kinds.add_argument("--networks", action="store_true")
    kinds.add_argument("--rooms", action="store_true")
    kinds.add_argument("--restores", action="store_true")
    kinds.add_argument("--rollbacks", action="store_true")
    kinds.add_argument("--stories", action="store_true")
    kinds.add_argument("--healing", action="store_true")
    parser.add_argument("count", type=int, nargs="?", default=10_000)
    parser.add_argument("first", type=int, nargs="?", default=0)
    wanted = parser.parse_args()
    on_etcd = wanted.ledger == "etcd"
    kind_names = "alone", "errors", "networks", "rooms", "restores", "rollbacks", "stories", "healing"
    options = [f"--{kind}" for kind in kind_names if getattr(wanted, kind)]
    if on_etcd and (wanted.alone or wanted.rollbacks or wanted.stories):
        parser.error(f"{options[0]} simulates only the embedded log; use {options[0]} or --ledger etcd")
    if on_etcd and wanted.healing:
        parser.error("each healing story chooses its own ledger; remove --ledger etcd")
    processes = len(os.sched_getaffinity(0))
    options += ["--ledger", "etcd"] * on_etcd
    print(f"{wanted.count} seeds from {wanted.first} on, {processes} at a time", flush=True)
    began = shown = time.monotonic()
    done = events = 0
    outcomes = Counter[str]()
    failed: list[tuple[int, str]] = []
    end = wanted.first + wanted.count
    some = partial(run_some, wanted=wanted)
    with ProcessPoolExecutor(processes, initializer=collect_rarely) as pool:
        work = {
            pool.submit(some, first, min(CHUNK, end - first)): min(CHUNK, end - first)
            for first in range(wanted.first, end, CHUNK)
        }
        for one in as_completed(work):
            found, handled, counted = one.result()
            outcomes += counted
            done, events = done + work[one], events + handled
            for seed, why in found:
                print(f"seed {seed} failed: {why}", flush=True)
            failed += found
            if time.monotonic() - shown > PROGRESS_S:
                shown = time.monotonic()
                print(f"{done} of {wanted.count}, {len(failed)} failed, {shown - began:.0f} s", flush=True)
    for outcome, count in sorted(outcomes.items()):
        print(f"{count:5} {outcome}")
    if failed:
        print(f"replay: {' '.join(['scripts/seeds', *options, '1', str(min(failed)[0])])}")
    took = time.monotonic() - began
    print(f"{done} seeds, {len(failed)} failed, {f'{events:,} events, ' if events else ''}{took:.0f} s")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
