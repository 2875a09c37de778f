"""Makes the random story of a seed."""

from __future__ import annotations

import random
from collections.abc import Iterator

from tests.simulation.outcomes.clock import PERIOD, PERIODS
from tests.simulation.outcomes.cluster_generator import cluster_story
from tests.simulation.outcomes.story import Options, Step, Story, Time, parents_of

SHAPES = (
    {"once": ""},
    {"once": ""},
    {"a": ""},
    {"a": "", "child": "a"},
    {"a": "", "child": "a", "grandchild": "child"},
    {"a": "", "b": "", "child": "a,b"},
    {"a": "", "b": "", "child": "a,b"},
)
"""The jobs of a story, each with its parents."""

JITTER = 20

OPTIONS = (
    (0.5, [{"concurrency": one} for one in ("forbid", "forbid", "queue", "replace")]),
    (0.35, [{"retries": 1, "retry_delay": seconds} for seconds in (5, 30)]),
    (0.3, [{"catch_up": one} for one in ("all", "skip")]),
    (0.3, [{"lock": "db"}]),
    (0.35, [{"lasts": seconds} for seconds in (15, 40)]),
    (0.15, [{"start_deadline": 25}]),
    (0.1, [{"blackout": Time(minute * PERIOD)} for minute in range(PERIODS)]),
)
"""The chance that a job has one of some options, and those options."""

ACTIONS = ("apply", "pause", "pause_all", "disable", "run", "lock", "fail", "fail", "slow", "crash", "power_cut")
ONE_SHOT_ACTIONS = (*ACTIONS, "post", "restore", "move", "move", "move", "move")
RECURRING_ACTIONS = (*ACTIONS, "jitter", "repeat", "repeat", "repeat", "again", "again")


def story_of(seed: int) -> Story:
    """Every fourth story has one machine. The others are cluster stories."""
    return cluster_story(seed) if seed % 4 else single_story(seed // 4)


def single_story(seed: int) -> Story:
    rng = random.Random(seed)
    shape = rng.choice(SHAPES)
    jobs = {name: _options(rng, name, parents, is_pair="b" in shape) for name, parents in shape.items()}
    steps = [step for _ in range(rng.randint(3, 9)) for step in _steps(rng, jobs)]
    dry_runs = range(rng.choice((0, 0, 1, 2)))
    steps += (Step(rng.randrange(PERIODS * PERIOD), "dry_run", (rng.choice(list(jobs)),)) for _ in dry_runs)
    return Story(jobs, tuple(sorted(steps, key=lambda one: one.at)))


def _options(rng: random.Random, name: str, parents: str, *, is_pair: bool) -> Options:
    options: Options
    if parents:
        options = {"parents": parents}
    elif name == "once":
        options = {"at": Time(rng.randrange(PERIOD))} | ({"ephemeral": True} if rng.random() < 0.5 else {})
    else:  # with their jitter, both parents of a pair are due in the same minute
        options = {"second": rng.randrange(PERIOD - JITTER if is_pair else PERIOD)}
        options |= {"jitter": JITTER} if rng.random() < 0.3 else {}
    for chance, choices in OPTIONS:
        options |= rng.choice(choices) if rng.random() < chance else {}
    return options


def _steps(rng: random.Random, jobs: dict[str, Options]) -> Iterator[Step]:
    job, seconds = rng.choice(list(jobs)), rng.randrange(5, 90)
    is_once = "at" in jobs[job]
    at = rng.randrange(90 if is_once else PERIODS * PERIOD)
    match action := rng.choice(ONE_SHOT_ACTIONS if is_once else RECURRING_ACTIONS):
        case "pause" | "slow":
            yield Step(at, action, (job, seconds))
        case "pause_all" | "lock" | "crash" | "power_cut":
            yield Step(at, action, (seconds,))
        case "disable":
            yield Step(at, action, (job,))
            yield Step(at + seconds, "enable", (job,))
        case "move":
            yield Step(at, action, (job, Time(at + seconds - 35)))
        case "jitter":
            if "second" in jobs[job]:
                yield Step(at, action, (job, 0 if "jitter" in jobs[job] else JITTER))
        case "repeat" | "again":
            if past := range(_second(jobs, job), at + 1, PERIOD):
                yield Step(at, action, (job, Time(rng.choice(past[-2:]))))
        case _:
            yield Step(at, action, (job,))


def _second(jobs: dict[str, Options], name: str) -> int:
    """Return the second of a job's logical times."""
    parents = parents_of(jobs[name])
    return max(_second(jobs, one) for one in parents) if parents else jobs[name]["second"]
