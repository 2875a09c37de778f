"""What keeps the parents of a job from triggering it. The catalog, the status and the advice share these rules."""

from __future__ import annotations

from typing import Literal

from meshcron.domain.model import Job


def stop_of(parent: Job, wall_us: int) -> Literal["is disabled", "has expired", ""]:
    """Why a parent has no more scheduled runs, in words that follow its name; "" if it is not stopped."""
    if parent.disabled:
        return "is disabled"
    if 0 < parent.expires_at_wall_us < wall_us:
        return "has expired"
    return ""


def has_own_schedule(child: Job, next_wall_us: int | None) -> bool:
    """Whether a child job will also run without its parents."""
    return bool(next_wall_us) or child.runs_at_boot
