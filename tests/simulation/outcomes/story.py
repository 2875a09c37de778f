"""A story and its text form: the jobs of a user, and then what happens to them.

    job dump second=10 concurrency=forbid
    job upload parents=dump lasts=15
    23:58:05 fail dump
    23:59:02 repeat dump 23:58:10

A job has at least one of these options:

    second=N       it is due at this second of each of the story's minutes
    at=TIME        it is due once
    parents=A,B    it runs after these jobs

`lasts=N` is the duration of its command, and `blackout=TIME` excludes the minute from that time. Any other option is a
field of the job, with durations in seconds. Each step is a method of `player.Player`. A comment starts with `#`.

That story has one machine. A *cluster story* names its machines, and its steps are those of `ClusterPlayer`:

    machine web1 role=web container
    machine laptop role=pc sometimes_offline worker
    job backup second=10 also=40 tags=role=web:1 needs=laptop
    23:58:11 power_cut 30 backup

A machine has the tag `role`, and may run the container `db`. `on=NAME` is the tag of one machine, `also=N` is a second
schedule, and `skip` names the calendar `today` or `tomorrow`. The target of a fault is a machine, a tag, `leader`, or a
job, which stands for the machine that has last started it.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf

from tests.simulation.outcomes.clock import PERIOD, PERIODS, from_time_of_day, time_of_day


class Time(int):
    """A value that is written as a time of day."""

    def __str__(self) -> str:
        return time_of_day(self)


Value = int | str | bool
Options = dict[str, Value]


@dataclass(frozen=True)
class Step:
    at: int
    action: str
    arguments: tuple[Value, ...] = ()

    def __str__(self) -> str:
        return " ".join((time_of_day(self.at), self.action, *map(str, self.arguments)))


@dataclass(frozen=True)
class Story:
    jobs: dict[str, Options]
    """By name. A parent precedes its children."""
    steps: tuple[Step, ...]
    machines: dict[str, Options] = field(default_factory=dict)
    """By name, in the order in which they join. Only a cluster story has any."""

    def __str__(self) -> str:
        definitions = (
            " ".join((kind, name, *map(_option_text, options.items())))
            for kind, named in (("machine", self.machines), ("job", self.jobs))
            for name, options in named.items()
        )
        return "\n".join((*definitions, *map(str, self.steps)))


def parse(text: str) -> Story:
    jobs, machines, steps = {}, {}, []
    for line in text.removeprefix("\ufeff").splitlines():
        match line.partition("#")[0].split():
            case []:
                pass
            case ["job", name, *options] if name not in jobs:
                jobs[name] = dict(map(_option, options))
            case ["machine", name, *options] if name not in machines:
                machines[name] = dict(map(_option, options))
            case [at, action, *arguments] if at.count(":") == 2:
                steps.append(Step(from_time_of_day(at), action, tuple(map(_value, arguments))))
            case _:
                raise ValueError(f"expected a new job, a new machine or a step: {line}")
    return Story(jobs, tuple(steps), machines)


def parents_of(options: Options) -> list[str]:
    return names_in(options, "parents")


def scheduled_times(options: Options) -> list[int]:
    seconds = [options[key] for key in ("second", "also") if key in options]
    times = [time for second in seconds for time in range(second, PERIODS * PERIOD, PERIOD)]
    times += [options["at"]] if "at" in options else []
    return sorted(one for one in times if options.get("starts_at", -inf) <= one <= options.get("expires_at", inf))


def names_in(options: Options, key: str) -> list[str]:
    return str(options[key]).split(",") if key in options else []


def _option(text: str) -> tuple[str, Value]:
    key, _, value = text.partition("=")
    return key, _value(value) if value else True


def _option_text(option: tuple[str, Value]) -> str:
    key, value = option
    return key if value is True else f"{key}={value!s}"


def _value(text: str) -> Value:
    if text.count(":") == 2:
        return Time(from_time_of_day(text))
    return int(text) if text.isdigit() else text
