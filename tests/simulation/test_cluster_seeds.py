"""Tests that the seeds of cluster_seeds.py satisfy the invariants, and cover every kind of fault."""

from __future__ import annotations

import importlib
import inspect
import pkgutil
import re
from collections import Counter

import pytest

import meshcron.core
from meshcron.domain.constants import SECOND_US
from tests.simulation.cluster import Cluster
from tests.simulation.cluster_seeds import (
    FIRST,
    LONG_TIMES_US,
    SEEDS,
    UNSCALED_US,
    form,
    is_long,
    repair,
    run_and_check_seed,
    run_error_seed,
)
from tests.simulation.faults import Faults
from tests.simulation.replay import replayed

BATCH = 2
"""The number of seeds per test. Many small tests keep all processors busy until the end."""

CONTAINED = (
    "snapshot",
    "dead voter replaced",
    "silent death",
    "moved",
    "handed back",
    "waited for a lock",
    "check failed",
    "took its turn",
    "notified",
    "held during a cut",
    "connection timed out",
    "key repeated in a batch",
    "job edited twice in a batch",
    "clocks jumped across a restart",
    "asleep before a start",
    "asleep in the queue for a slot",
    "asleep during a run",
    "woken by a packet",
    "slept too long",
    "shut down during a run",
)
"""The situations that the seeds must cover, as counted in `Cluster.happened`."""

CONTAINED_ON_ETCD = (
    "all disks wiped",
    "etcd over its quota",
    "etcd restored",
    "job edited twice in a batch",
    "key repeated in a batch",
    "late request to etcd",
    "lease ended early",
    "lost response of etcd",
    "snapshot in etcd",
    "snapshot loaded from etcd",
)
"""The additional situations that the seeds on etcd must cover."""

ETCD_SEEDS = 10
"""How many seeds on etcd run every night."""

ETCD_SEEDS_MAX = 30
"""More seeds run until each fault of etcd has happened. Any change to the messages changes what a seed contains."""


@pytest.mark.parametrize("first", range(FIRST, FIRST + SEEDS, BATCH))
def test_cluster_invariants_hold_under_random_faults(first: int) -> None:
    """Whatever faults a seed injects, each tick has one record per target machine, and no execution starts twice."""
    for seed in range(first, min(first + BATCH, FIRST + SEEDS)):
        with replayed(seed, f"scripts/seeds 1 {seed}"):
            run_and_check_seed(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_cluster_invariants_hold_under_random_faults_on_etcd(seed: int) -> None:
    with replayed(seed, f"scripts/seeds --ledger etcd 1 {seed}"):
        run_and_check_seed(seed, on_etcd=True)


@pytest.mark.nightly
def test_cluster_invariants_hold_under_every_fault_of_etcd() -> None:
    """Clusters that use etcd as their ledger are simulated with random faults, and no invariant may be violated. The
    test runs more seeds until every kind of etcd fault has occurred."""
    happened = Counter[str]()
    for seed in range(ETCD_SEEDS_MAX):
        if seed >= ETCD_SEEDS and all(happened[what] for what in CONTAINED_ON_ETCD):
            break
        with replayed(seed, f"scripts/seeds --ledger etcd 1 {seed}"):
            happened += run_and_check_seed(seed, on_etcd=True).happened
    assert [what for what in CONTAINED_ON_ETCD if not happened[what]] == []


def test_a_leader_is_elected_after_each_burst_of_faults() -> None:
    """The cluster must have a leader after each of three crashes and repairs, not only at the end of a seed."""
    world = Cluster(5)
    form(world, voters=3, workers=0)
    faults = Faults(world, hosts_max=3, schedules=(), straggle_us=SECOND_US, scale=1)
    for _ in range(3):
        leader = world.leader()
        assert leader is not None
        leader.crash()
        world.run_for(world.random.random())
        repair(world, faults)


@pytest.mark.named
def test_the_random_simulations_produce_every_situation_that_they_are_meant_to_test() -> None:
    """A simulation proves nothing about a situation that never occurs in it. Each situation in the list `CONTAINED`
    must therefore occur within about a hundred seeds."""
    happened = Counter[str]()
    for seed in (237, 244, 260, 307, *range(216, 316)):  # the first four have rare events, like a replaced voter
        if all(happened[what] for what in CONTAINED):
            return
        if not is_long(seed):
            happened += run_and_check_seed(seed).happened
    pytest.fail(f"some of it never happens: {happened}")


def test_every_long_timeout_of_the_core_is_shortened_in_seeds_or_explicitly_exempt() -> None:
    """A seed simulates only one minute. A timeout of 30 s or more must be shortened, or the seeds would not test it."""
    found = {name: pkgutil.resolve_name(name) for name in LONG_TIMES_US}  # the core imports some of them
    for module in pkgutil.walk_packages(meshcron.core.__path__, "meshcron.core."):
        if module.ispkg:
            continue
        source = importlib.import_module(module.name)
        for name in re.findall(r"^([A-Z_]+_US)\b.*=", inspect.getsource(source), re.MULTILINE):
            if (us := getattr(source, name)) >= 30 * SECOND_US:
                found[f"{module.name}.{name}"] = us
    assert found == LONG_TIMES_US | {name: found[name] for name in UNSCALED_US}


def test_any_exception_in_a_seed_is_reported_with_the_replay_command() -> None:
    with pytest.raises(AssertionError) as failure, replayed(7, "scripts/seeds 1 7"):
        raise KeyError("no such member")
    assert str(failure.value) == "seed 7: KeyError: 'no such member'\nreplay: scripts/seeds 1 7"


@pytest.mark.slow
def test_cluster_invariants_hold_while_the_decisions_about_one_job_raise_errors() -> None:
    contained = 0
    for seed in (0, 2, 4):
        with replayed(seed, f"scripts/seeds --errors 1 {seed}"):
            contained += run_error_seed(seed).happened["contained error"]
    assert contained
