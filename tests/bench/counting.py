"""A file outside of meshcron that each run adds a line to: starts are counted there, and matched to the records."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

LINE_BYTES = 33
"""An execution's id and the end of the line."""


class Ledger:
    """The executions that ran, as written down by their own processes."""

    def __init__(self, path: Path) -> None:
        self.path = path
        path.touch()

    @property
    def command(self) -> str:
        """What a job runs: `true`, and its line. The trampolines of the limit run the same."""
        return f'true; echo "$MESHCRON_EXECUTION" >>{self.path}'

    def lines(self) -> int:
        """How many ran so far. Costs a stat."""
        return self.path.stat().st_size // LINE_BYTES

    def doubled(self) -> int:
        """The number of repeated starts of executions."""
        return sum(count - 1 for count in Counter(self.path.read_text().split()).values())
