"""Shrinks a failing story to the lines and options that its failure needs."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

from tests.simulation.outcomes.story import Step, Story, names_in, parents_of

TRIGGERS = ("second", "at", "parents")
"""A job needs one of these options."""


def shrunk(story: Story, fails: Callable[[Story], bool]) -> Story:
    """Return a story that still fails, and from which no single job, machine, step or option can be removed."""
    tried = set()
    while True:
        for smaller in _smaller(story):
            if str(smaller) not in tried:
                tried.add(str(smaller))
                if fails(smaller):
                    story = smaller
                    break
        else:
            return story


def _smaller(story: Story) -> Iterator[Story]:
    parents = {parent for options in story.jobs.values() for parent in parents_of(options)}
    for name in story.jobs if len(story.jobs) > 1 else ():
        if name not in parents:
            yield replace(story, jobs=_without(story.jobs, name), steps=_steps_without(story, name))
    named = {name for options in story.jobs.values() for key in ("on", "needs") for name in names_in(options, key)}
    for name in reversed(story.machines) if len(story.machines) > 1 else ():
        if name not in named:
            yield replace(story, machines=_without(story.machines, name), steps=_steps_without(story, name))
    for at in reversed(range(len(story.steps))):
        yield replace(story, steps=story.steps[:at] + story.steps[at + 1 :])
    for name, options in story.jobs.items():
        for key in options:
            if key not in TRIGGERS or len(options.keys() & TRIGGERS) > 1:
                yield replace(story, jobs=story.jobs | {name: _without(options, key)})


def _without(named: dict, name: str) -> dict:
    return {other: value for other, value in named.items() if other != name}


def _steps_without(story: Story, name: str) -> tuple[Step, ...]:
    return tuple(one for one in story.steps if name not in one.arguments)
