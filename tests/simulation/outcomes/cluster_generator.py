"""Makes a random cluster story. Most of its steps are aimed at a run, and at a machine that the run uses."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from random import Random

from meshcron.domain.job_fields import ALL_FIELDS, MONITOR_KEYS, default_of
from tests.simulation.cluster import seeded_rng
from tests.simulation.options import NEEDS_THE_CLUSTER, OPTIONS, accepted
from tests.simulation.outcomes.bodies import FIELDS, job_body
from tests.simulation.outcomes.choices import (
    ACTIONS,
    AIMED,
    AIMED_CHANCE,
    CHILD_FEATURES,
    FEATURES,
    OUTAGES,
    ROOM_EVERY,
    ROOT_FEATURES,
    SHAPES,
    SIZES,
    SMOOTH_CHANCE,
    THEME_PLACEMENTS,
    THEMES,
    VALUES,
)
from tests.simulation.outcomes.clock import PERIOD, PERIODS
from tests.simulation.outcomes.commands import USUAL_SECONDS
from tests.simulation.outcomes.story import Options, Step, Story, Time, names_in, parents_of


def cluster_story(seed: int) -> Story:
    story = _story(seed)
    steps = (*story.steps, *_mistakes(seeded_rng(seed, "mistakes"), story))
    return replace(story, steps=tuple(sorted(steps, key=lambda step: step.at)))


def _mistakes(rng: Random, story: Story) -> Iterator[Step]:
    """Yield requests that must be refused. They concern only jobs that run throughout the story."""
    if {"tag", "delete", "disable"} & {step.action for step in story.steps}:
        return
    if all(options["role"] != "db" for options in story.machines.values()):
        yield Step(rng.randrange(PERIODS * PERIOD), "pause_machines", (PERIOD, "role=db"))
    for job, options in story.jobs.items():
        if not options.keys() & {"disabled", "ephemeral", "executor"}:
            yield Step(rng.randrange(PERIODS * PERIOD), rng.choice(("misplace", "rename_in_file")), (job,))


def _story(seed: int) -> Story:
    rng = seeded_rng(seed, "story")
    if seed % ROOM_EVERY == 7:
        return _Generator(rng, _room(rng)).story()
    if seed % 4 == 3:
        machines = {f"host{number}": {"role": "web"} for number in range(rng.choice((2, 3)))}
        return _Generator(rng, machines).sparse_story(THEMES[seed // 4 % len(THEMES)])
    return _Generator(rng, _machines(rng)).story()


def _machines(rng: Random) -> dict[str, Options]:
    machines: dict[str, Options] = {}
    for number in range(rng.choice(SIZES)):
        options = machines[f"host{number}"] = {"role": rng.choice(("web", "web", "web", "db")) if number else "web"}
        options |= {"sometimes_offline": True} if rng.random() < (0.25 if number else 0) else {}
        options |= {"worker": True} if rng.random() < (0.15 if number else 0) else {}
    return machines


def _room(rng: Random) -> dict[str, Options]:
    servers = {f"host{number}": {"role": "db"} for number in range(rng.choice((1, 1, 3)))}
    kinds = ({"worker": True}, {"sometimes_offline": True}, {"worker": True, "sometimes_offline": True})
    kind = rng.choice(kinds)
    return servers | {f"pc{number}": {"role": "web"} | kind for number in range(9 - len(servers))}


class _Generator:
    def __init__(self, rng: Random, machines: dict[str, Options]) -> None:
        self._rng, self._machines = rng, machines
        self._shape = rng.choice(SHAPES)
        self._jobs: dict[str, Options] = {}

    def story(self) -> Story:
        rng = self._rng
        lock_chance = rng.choice((0, 0, 0.8))
        for name, parents in self._shape.items():
            lock = {"lock": "db"} if rng.random() < lock_chance else {}
            self._jobs[name] = _accepted(
                name, self._trigger(parents) | self._placement() | lock | self._fields(parents)
            )
        self._equip_machines()
        plan = [(rng.choice(ACTIONS), rng.choice(list(self._jobs))) for _ in range(rng.randint(2, 5))]
        plan += [one for one in self._aimed() if rng.random() < AIMED_CHANCE]
        return self._with_steps([] if rng.random() < SMOOTH_CHANCE else plan)

    def sparse_story(self, theme: str) -> Story:
        """Return a story with a parent and a child, and with few steps besides those that their fields need."""
        rng, (placement, *keys) = self._rng, theme.split()
        first, *_, last = self._machines
        parent = {"second": rng.randrange(5, PERIOD)} | THEME_PLACEMENTS.get(placement, {"on": last})
        parent = self._jobs["a"] = _accepted("a", parent | self._values(keys))
        child = rng.choice(({"on": first}, {"on": first}, {"on": first, "when": "always"}, {"on_parent": True}))
        self._jobs["child"] = {"parents": "a"} | ({"on": first} if "executor" in parent else child)
        self._equip_machines()
        return self._with_steps([*dict.fromkeys(self._aimed()), (rng.choice(ACTIONS), "a"), ("outage", "a")][:4])

    def _equip_machines(self) -> None:
        if any("container" in options for options in self._jobs.values()):
            self._machines[self._rng.choice(list(self._machines))]["container"] = True
        for job in (name for name, options in self._jobs.items() if "wake" in options):
            for machine in [one for one in self._users(job) if one != "host0"][-1:]:
                self._machines[machine]["sometimes_offline"] = True

    def _aimed(self) -> list[tuple[str, str]]:
        return [(one, job) for job, options in self._jobs.items() for key in options for one in AIMED.get(key, ())]

    def _with_steps(self, plan: list[tuple[str, str]]) -> Story:
        steps = [step for action, job in plan for step in self._steps(action, job)]
        disabled = [job for job, options in self._jobs.items() if "disabled" in options]
        steps += [Step(self._rng.randrange(150), "enable", (job,)) for job in disabled]
        if self._rng.random() < 0.15:
            steps.append(Step(self._rng.randrange(150), "expire_password", (self._rng.choice((20, 70)),)))
        return Story(self._jobs, tuple(sorted(steps, key=lambda one: one.at)), self._machines)

    # Jobs

    def _trigger(self, parents: str) -> Options:
        rng, is_pair = self._rng, "a,b" in self._shape.values()
        second = rng.randrange(5, 25 if is_pair else PERIOD)
        if parents:
            return {"parents": parents} | ({"second": second} if rng.random() < 0.1 else {})
        if not is_pair and rng.random() < 0.08:
            return {"at": Time(second + PERIOD)} | ({"ephemeral": True} if rng.random() < 0.5 else {})
        return {"second": second} | ({"also": (second + 30) % PERIOD} if not is_pair and rng.random() < 0.1 else {})

    def _placement(self) -> Options:
        tags = [{"tags": f"role={one['role']}"} for one in OPTIONS["tags"] if "role" in one]
        names = list(self._machines)
        named = {"on": self._rng.choice(names + names[1:] * 2)}  # the first machine is often the only voter
        return self._rng.choice([{}, named, named, *tags, {"tags": "role=web:1"}])

    def _fields(self, parents: str) -> Options:
        rng = self._rng
        features = (*FEATURES, *(CHILD_FEATURES if parents else ROOT_FEATURES))
        options = self._values([key for chance, text in features if rng.random() < chance for key in text.split()])
        if parents and "executor" in self._jobs[parents.partition(",")[0]]:
            options.pop("on_parent", None)  # a monitor runs on no machine
        return options

    def _values(self, keys: list[str]) -> Options:
        rng, values = self._rng, VALUES | {"needs": list(self._machines)}
        keys = [key.rstrip("?") for key in keys if not key.endswith("?") or rng.random() < 0.5]
        options = {key: rng.choice(values.get(key) or OPTIONS[key]) for key in keys}
        return options | ({"lasts": rng.choice((8, 20))} if rng.random() < 0.5 else {})

    # Steps

    def _steps(self, action: str, job: str) -> Iterator[Step]:  # noqa: C901, PLR0912 - one case for each kind of step
        rng, options = self._rng, self._jobs[job]
        due = self._due(job)
        lasts = options.get("lasts", USUAL_SECONDS)
        during = due + rng.randrange(lasts)
        before = max(0, due - rng.choice((1, 2, 8, 20, 20)))
        at = rng.choice((before, before, during, during, during, due + lasts + rng.randrange(12)))
        seconds = rng.choice((6, 12, 25, 40, 60, 80, 100))
        machine = rng.choice(self._users(job))
        has_own_runs = "executor" not in options and "ephemeral" not in options
        match action:
            case "outage":
                sleeps = "sometimes_offline" in self._machines[machine]
                fault = "suspend" if sleeps and rng.random() < 0.6 else rng.choice(OUTAGES)
                targets = (machine, machine, machine, "leader", *(job,) * 3 * (at == during))
                is_room = "pc0" in self._machines and rng.random() < 0.7
                yield Step(at, fault, (seconds, "role=web" if is_room else rng.choice(targets)))
            case "long outage" if "executor" not in options:  # it interrupts a long run, and crosses the next time
                due %= (PERIODS - 1) * PERIOD
                yield Step(max(0, due - 4), "slow", (job, rng.choice((40, 70, 90, 90))))
                fault = rng.choice(("suspend", "suspend", "suspend", "partition", rng.choice(OUTAGES)))
                since = rng.randrange(12, 35)
                yield Step(due + since, fault, (PERIOD - since + rng.choice((3, 8, 8, 35)), job))
            case "fail":
                for _ in range(rng.choice((1, 1, 2, 3))):
                    yield Step(max(0, due - 4), action, (job,))
                if rng.random() < 0.15:
                    yield Step(due + lasts + 15, "acknowledge", (job,))
            case "slow" if "executor" not in options:
                yield Step(max(0, due - 4), action, (job, rng.choice((40, 70, 70, 90, 190))))
            case "unready" | "pause_machines":
                yield Step(before, action, (seconds, rng.choice((machine, "role=web"))))
            case "move_container":
                yield Step(before, action, (seconds, machine))
            case "lose_packets" | "pause_all":
                yield Step(at, action, (seconds,))
            case "pause":
                yield Step(at, action, (job, seconds))
            case "tag":
                yield Step(at, action, (machine, "db" if self._machines[machine]["role"] == "web" else "web"))
            case "disable" | "delete" if has_own_runs and "at" not in options:
                yield Step(at, action, (job,))
                yield Step(at + seconds, "enable" if action == "disable" else "restore", (job,))
            case "run" | "run_on" if has_own_runs:
                yield Step(at, action, (job, machine) if action == "run_on" else (job,))
            case "kill" if "executor" not in options:
                yield Step(rng.choice((during, at)), action, (job,))
            case "silence":
                yield Step(before, action, (job,))
            case "rename" | "acknowledge" | "resume":
                yield Step(at + PERIOD * (action == "resume"), action, (job,))

    def _due(self, job: str) -> int:
        """Return a time at which a job is due if nothing is in its way."""
        options = self._jobs[job]
        if parents := parents_of(options):
            return self._due(parents[-1]) + self._jobs[parents[-1]].get("lasts", USUAL_SECONDS)
        return int(options["at"]) if "at" in options else options["second"] + PERIOD * self._rng.choice((0, 1, 1, 2, 3))

    def _users(self, job: str) -> list[str]:
        """Return the machines that a job may run on, and those that it needs."""
        options = self._jobs[job]
        tagged = [name for name, one in self._machines.items() if one["role"] in options.get("tags", one["role"])]
        own = self._users(parents_of(options)[0]) if "on_parent" in options else names_in(options, "on") or tagged
        return own + names_in(options, "needs") * len(own)


def _accepted(name: str, options: Options) -> Options:
    """Return the options without those that the API refuses beside the others."""
    if "executor" in options and "second" in options:
        kept = MONITOR_KEYS - {"timeout"}
        options = {key: value for key, value in options.items() if key in kept or key == "second"}
    else:
        options = {key: value for key, value in options.items() if key not in ("executor", "grace")}
    if "standalone" in options:  # it is rarer than the options that exclude it
        options = {key: value for key, value in options.items() if key not in NEEDS_THE_CLUSTER}
        options |= {"concurrency": "forbid"} if "concurrency" in options else {}
        options |= {"tags": options["tags"].partition(":")[0]} if "tags" in options else {}
    job = accepted(job_body(name, options))
    fields = {key: ALL_FIELDS[FIELDS.get(key, key)] for key in options if FIELDS.get(key, key) in OPTIONS}
    refused = {key for key, one in fields.items() if getattr(job, one.attribute) == default_of(one)}
    return {key: value for key, value in options.items() if key not in refused}
