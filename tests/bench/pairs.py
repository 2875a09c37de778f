"""Two builds that are measured in alternating turns, and the rows of the table that compares them."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from agents import Cluster
from bench import Bench
from goals import WORST_RATIO
from table import MET

TURNS = 21
LONG_TURNS = 5
"""The number of turns for a figure that takes several seconds each time."""

Pair = Sequence[float]
"""One figure of the other commit, and the same figure of this checkout."""


@dataclass(frozen=True)
class Builds:
    """The other commit and this checkout, in one column."""

    both: tuple[Bench, Bench]
    turns: int

    @property
    def long_turns(self) -> int:
        return min(self.turns, LONG_TURNS)

    @contextmanager
    def running(self, name: str) -> Iterator[tuple[Cluster, Cluster]]:
        """Run a cluster of each build. Both form at the same time."""
        old, new = (one.create(name) for one in self.both)
        with ExitStack() as stack:
            for cluster in old, new:
                stack.callback(cluster.stop)
                cluster.start()
            if len(old.agents) > 1:
                old.wait_until_formed()
                new.wait_until_formed()
            yield old, new

    @staticmethod
    def row(
        name: str,
        pairs: Sequence[Pair],
        goal: float | None = None,
        *,
        rate: bool = False,
        limit: float | None = None,
    ) -> Row:
        """Both medians, the median ratio, and the quartiles of the ratios. `goal` is the worst median ratio allowed;
        without it, the row fails if the whole middle half is worse than WORST_RATIO. A higher `rate` is better.
        `limit` is the same figure without an agent."""
        theirs, ours = (f"{statistics.median(side):,.1f}" for side in zip(*pairs, strict=True))
        ratios = [new / old for old, new in pairs]
        ratio, spread, wanted, met = statistics.median(ratios), "", "", None
        if len(ratios) > 1:
            low, _, high = statistics.quantiles(ratios, method="inclusive")
            spread = f"{low:.2f} to {high:.2f}"
            if rate:
                wanted, met = f"not all < {1 / WORST_RATIO:.2f}", high >= 1 / WORST_RATIO
            else:
                wanted, met = f"not all > {WORST_RATIO:.2f}", low <= WORST_RATIO
        if goal is not None:
            wanted, met = (f">= {goal:.2f}", ratio >= goal) if rate else (f"<= {goal:.2f}", ratio <= goal)
        return Row(name, theirs, ours, f"{ratio:.3f}", spread, wanted, met, "" if limit is None else f"{limit:,.1f}")


def in_turns[Result](
    measure: Callable[[int, int], Result], turns: int, warm_up: int = 1, sides: int = 2, cycle: int = 1
) -> list[Sequence[Result]]:
    """Call `measure(side, turn)` for the other commit (side 0) and for this checkout (side 1). They take turns to go
    first. `warm_up` more pairs at the beginning do not count. With one side, only one build is measured. If the turns
    repeat `cycle` different loads, the builds take turns to go first at each load."""
    pairs: list[Sequence[Result]] = []
    for turn in range(turns + warm_up):
        step = -1 if sum(divmod(turn, cycle)) % 2 else 1
        pairs.append([measure(side, turn) for side in range(sides)[::step]][::step])
    return pairs[warm_up:]


@dataclass(frozen=True)
class Row:
    """A line of the table. `met` is None if it has no goal."""

    name: str
    theirs: str = ""
    ours: str = ""
    ratio: str = ""
    spread: str = ""
    goal: str = ""
    met: bool | None = None
    limit: str = ""

    @property
    def cells(self) -> tuple[str, ...]:
        return self.name, self.theirs, self.ours, self.ratio, self.spread, self.goal, self.limit, MET[self.met]
