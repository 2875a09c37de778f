"""Which differences between two revisions of a job are an edit. Reverts and reruns share this rule."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.domain.model import Job
from meshcron.service.job_metadata import keep_marks, own_metadata

NOT_EDITS = frozenset({"name", "disabled", "paused_until", "paused_by"})
"""The fields that have actions of their own: rename, enable, disable, pause, resume. A mark is no edit either."""


def with_current_state(old: Job, current: Job) -> Job:
    """An old revision of a job that differs from the current one only by edits. A revert saves this."""
    state = {name: getattr(current, name) for name in NOT_EDITS}
    return keep_marks(replace(old, metadata=own_metadata(old), **state), current)


def is_changed_for_rerun(old: Job, current: Job) -> bool:
    """Whether a job was edited since an old revision. A user's metadata does not count, because no run uses it."""
    return replace(with_current_state(old, current), metadata=current.metadata) != current
