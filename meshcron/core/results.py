"""Interprets the result of an execution, for both the agent that ran it and the catalog."""

from __future__ import annotations

from meshcron.domain.model import Status
from meshcron.domain.reasons import MACHINE_RESTARTED
from meshcron.formats.messages import ResultItem


def status_of(item: ResultItem) -> Status:
    """Return the final status that a result stands for."""
    return {
        "ended": Status.SUCCESS if item.success else Status.FAILED,
        "timeout": Status.TIMEOUT,
        "killed": Status.KILLED,
        "failed": Status.FAILED,
        "lost": Status.LOST,
        "skipped": Status.SKIPPED,
    }[item.kind]


def is_ended_by_restart(item: ResultItem) -> bool:
    """Whether a shutdown or a power loss has ended the execution. A `@reboot` job then counts as killed."""
    return item.kind in ("ended", "lost") and item.reason == MACHINE_RESTARTED
