"""The ends of run IDs that mark the runs which are recorded, but do not describe their job.

A *backfill* is for a time that its job has passed. A *custom run* has other variables than the job's own runs, and
follows all rules of a backfill. Their descendants have the same mark. Every record, order and result has the ID, so
nothing can lose it.
"""

from __future__ import annotations

BACKFILL = "-backfill"
CUSTOM = "-custom"

MARKED_GLOB = "*-*-[a-z]*"
"""Matches the IDs with either mark, in SQL. store/queries.sql has this pattern too."""


def is_backfill_run(run_id: str) -> bool:
    """Whether a run is a backfill, or follows the same rules."""
    return run_id.endswith((BACKFILL, CUSTOM))


def is_custom_run(run_id: str) -> bool:
    """Whether a user has given a run, or its ancestor, other variables."""
    return run_id.endswith(CUSTOM)


def suffix_of_run(run_id: str) -> str:
    """BACKFILL, CUSTOM or ""."""
    return next(filter(run_id.endswith, (BACKFILL, CUSTOM)), "")


def kind_of_run(run_id: str) -> str:
    """What users call a marked run; "" for any other."""
    return {BACKFILL: "backfill", CUSTOM: "custom run"}.get(suffix_of_run(run_id), "")
