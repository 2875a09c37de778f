"""Shrinks a failing story to the lines and options that its failure needs."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from tests.simulation.outcomes.story import Story, parents_of

TRIGGERS = ("second", "at", "parents")
"""A job needs one of these options."""


def shrunk(story: Story, fails: Callable[[Story], bool]) -> Story:
    """Return a story that still fails, and from which no single job, step or option can be removed."""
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
            jobs = {other: options for other, options in story.jobs.items() if other != name}
            yield Story(jobs, tuple(one for one in story.steps if name not in one.arguments))
    for at in reversed(range(len(story.steps))):
        yield Story(story.jobs, story.steps[:at] + story.steps[at + 1 :])
    for name, options in story.jobs.items():
        for key in options:
            if key not in TRIGGERS:
                fewer = {other: value for other, value in options.items() if other != key}
                yield Story(story.jobs | {name: fewer}, story.steps)
