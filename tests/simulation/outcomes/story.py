"""A story and its text form: the jobs of a user, and then what happens to them.

    job dump second=10 concurrency=forbid
    job upload parents=dump lasts=15
    23:58:05 fail dump
    23:59:02 repeat dump 23:58:10

A job has one of these options:

    second=N       it is due at this second of each of the story's minutes
    at=TIME        it is due once
    parents=A,B    it runs after these jobs

`lasts=N` is the duration of its command, and `blackout=TIME` excludes the minute from that time. Any other option is a
field of the job, with durations in seconds. Each step is a method of `player.Player`. A comment starts with `#`.
"""

from __future__ import annotations

from dataclasses import dataclass

from tests.simulation.outcomes.clock import from_time_of_day, time_of_day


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

    def __str__(self) -> str:
        jobs = (" ".join(("job", name, *map(_option_text, options.items()))) for name, options in self.jobs.items())
        return "\n".join((*jobs, *map(str, self.steps)))


def parse(text: str) -> Story:
    jobs, steps = {}, []
    for line in text.splitlines():
        match line.partition("#")[0].split():
            case []:
                pass
            case ["job", name, *options]:
                jobs[name] = dict(map(_option, options))
            case [at, action, *arguments]:
                steps.append(Step(from_time_of_day(at), action, tuple(map(_value, arguments))))
            case _:
                raise ValueError(f"neither a job nor a step: {line}")
    return Story(jobs, tuple(steps))


def parents_of(options: Options) -> list[str]:
    return str(options["parents"]).split(",") if "parents" in options else []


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
