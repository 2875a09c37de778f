"""Seeds of a home network whose jobs fail, hang and recover while machines sleep. They check invariants 39 and 40.

The faults are few and last long, so that real_work.py can determine what the status of each job must be.
"""

from __future__ import annotations

from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from meshcron.domain.constants import INDEFINITE_US, SECOND_US
from meshcron.domain.model import History, Job
from meshcron.domain.notices import NotifyRule
from tests.simulation.cluster_seeds import scaled
from tests.simulation.health_home import Home
from tests.simulation.real_work import (
    ALWAYS,
    BLACKOUT,
    NEW_LEADER_S,
    PERIODS_S,
    REMIND_S,
)

HEALTH_EVERY = 7
"""One seed in this many also runs this scenario."""

QUIET_EVERY = 5
"""In one health seed in this many, machines only sleep, and every command succeeds."""

ALONE_EVERY = 4
"""In one health seed in this many, the home has only one machine."""

TROUBLE_S = 160

SHORT_TIMES_US = {
    "meshcron.core.catalog.state.notice_queues.BATCH_US": SECOND_US,
    "meshcron.core.catalog.state.notice_tracks.REPEAT_MIN_US": SECOND_US,
    "meshcron.core.catalog.state.notice_tracks.REPEAT_MAX_US": 3 * SECOND_US,
    "meshcron.core.leader.notifier.GATHER_US": 3 * SECOND_US // 2,
    "meshcron.core.leader.notifier.RECOVERY_HOLD_US": SECOND_US,
    "meshcron.core.leader.scheduling.overdue.HEARING_US": NEW_LEADER_S * SECOND_US,
    "meshcron.core.leader.scheduling.overdue.REMIND_US": REMIND_S * SECOND_US,
    "meshcron.core.leader.scheduling.overdue.PAUSED_CHECK_US": SECOND_US,
    "meshcron.core.leader.pruning.PRUNE_EVERY_US": 7 * SECOND_US,
    "meshcron.core.leader.pruning.DAY_US": 5 * SECOND_US,
}

RULES = (None, None, None, NotifyRule(after=3), NotifyRule(to=("named", "check")), NotifyRule(on=("missed",)))
OPTIONAL = {"only_if": "check", "otherwise": "skip"}
TAGS = (
    None,
    {"sleeps": "yes"},
    {"sleeps": "yes:1"},
    {"at": "server"},
    {"at": "nas"},
    {"at": "laptop"},
    {"at": "spare"},
)

JOBS = 4
"""The number of jobs, not counting two parents and their child."""


def random_job(home, name, **fixed):
    rng = home.rng
    job = Job(
        name=name,
        schedule=rng.choice([*PERIODS_S, "*/10 * * * * *", "*/20 * * * * *"]),
        command="work",
        tags=None if home.is_alone else rng.choice(TAGS),
        concurrency=rng.choice(("allow", "allow", "forbid", "forbid", "queue", "replace")),
        catch_up=rng.choice(("latest", "latest", "latest", "all", "skip")),
        start_deadline_us=rng.choice((8, 15, 15, 45)) * SECOND_US,
        timeout_us=rng.choice((0, 0, 0, 12)) * SECOND_US,
        retries=rng.choice((0, 1)),
        retry_delay_us=rng.choice((1, 6, 9, 9)) * SECOND_US,
        overdue_after_us=rng.choice((0, 0, 0, 0, 45 * SECOND_US, 90 * SECOND_US, INDEFINITE_US)),
        notify=rng.choice(RULES),
        history=History(days=rng.choice((1, 1000))),
    )
    standalone = {"standalone": True, "concurrency": rng.choice(("allow", "forbid"))}
    kinds = [{}, {}, {"only_if": "check"}, OPTIONAL, {} if home.is_alone else {"needs": ("nas",)}]
    kinds += [
        {"blackout": (rng.choice((BLACKOUT, BLACKOUT, ALWAYS)),)},
        *[standalone] * 3 * (job.tags != {"sleeps": "yes:1"}),
    ]
    job = replace(job, **(fixed or rng.choice(kinds)))
    return replace(job, concurrency="queue") if job.only_if and job.concurrency == "replace" else job


def add_jobs(home):
    rng = home.rng
    for at in range(JOBS):
        home.add(random_job(home, f"job{at}"))
    often = rng.choice(("*/10 * * * * *", "*/20 * * * * *"))
    rarely = "*/30 * * * * *" if often == "*/10 * * * * *" and rng.random() < 0.5 else often
    parent = {"tags": {"at": "server"}, "retries": 0}
    home.add(random_job(home, "dump", schedule=often, **parent))
    home.add(random_job(home, "scan", schedule=rarely, **parent, **rng.choice(({}, {}, OPTIONAL))))
    home.add(random_job(home, "upload", schedule="@manually", parent_jobs=("dump", "scan")))


@contextmanager
def short_times(seed):
    with scaled(seed), pytest.MonkeyPatch.context() as patch:
        for target, us in SHORT_TIMES_US.items():
            patch.setattr(target, us)
        yield


def run_health_seed(seed, *, on_etcd=False):
    """Simulate one seed and check it. Raises AssertionError with the number of the violated invariant."""
    with short_times(seed):
        number = seed // HEALTH_EVERY
        home = Home(seed, on_etcd=on_etcd, is_quiet=number % QUIET_EVERY == 1, is_alone=number % ALONE_EVERY == 3)
        add_jobs(home)
        home.run_for(TROUBLE_S, is_eventful=True)
        home.calm_down()
    home.world.happened["retry given up"] += sum(
        one.trigger == "retry" and one.status == "skipped" for one in home.world.latest_records.values()
    )
    return home.world


def with_health(seeds):
    return [seed for seed in seeds if seed % HEALTH_EVERY == 2]
