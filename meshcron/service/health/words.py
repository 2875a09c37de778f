"""The statuses that a job can have."""

from typing import Literal, get_args

Word = Literal[
    "failed",
    "overdue",
    "missed",
    "unrunnable",
    "no_report",
    "waiting",
    "running",
    "acknowledged",
    "ok",
    "killed",
    "skipped",
    "new",
    "paused",
    "disabled",
]

WORDS: tuple[Word, ...] = get_args(Word)
"""All statuses, the most urgent first."""
