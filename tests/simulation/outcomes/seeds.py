"""Plays a story and judges it. `scripts/seeds --stories` and the tests use this.

Usage: python -m tests.simulation.outcomes.seeds FILE
"""

from __future__ import annotations

import sys
from pathlib import Path

from tests.simulation.outcomes.check.judging import judge
from tests.simulation.outcomes.check.verdict import Violation
from tests.simulation.outcomes.generator import story_of
from tests.simulation.outcomes.playing import play
from tests.simulation.outcomes.shrinking import shrunk
from tests.simulation.outcomes.story import Story, parse


def violations(story: Story) -> list[Violation]:
    return judge(play(story)).violations


def report(story: Story, *, with_record: bool = True) -> str:
    """Return a story with its violations and what has happened as comments. The text can be stored as a story."""
    record = play(story)
    comments = [*map(str, judge(record).violations), *(["", *str(record).splitlines()] if with_record else [])]
    return "\n".join((str(story), *(f"# {one}".strip() for one in comments)))


def failure_of(seed: int, *, with_record: bool = True) -> str:
    """Return the report of a seed's shrunk story, or "" if the story passes."""
    story = story_of(seed)
    if not (found := violations(story)):
        return ""
    first = found[0].rule, found[0].job
    story = shrunk(story, lambda smaller: any((one.rule, one.job) == first for one in violations(smaller)))
    return report(story, with_record=with_record)


if __name__ == "__main__":
    print(report(parse(Path(sys.argv[1]).read_text())))
