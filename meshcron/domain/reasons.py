"""Maps the stored reason of a skipped or lost execution to a code.

Stored texts never change, because agents of other releases parse and compare them. Decide by the code, not the text.
"""

from __future__ import annotations

from enum import Enum, auto


class Reason(Enum):
    """Why an execution did not run, or why its result is unknown."""

    AGENT_DOWN = auto()
    AGENT_DOWN_SUPERSEDED = auto()
    """The machine was down, and a later run catches up."""
    NOT_A_MEMBER = auto()
    AGENT_GONE = auto()
    """The machine was removed, has restarted, or stayed silent."""
    NO_MATCHING_AGENT = auto()
    MISSED = auto()
    MISSED_SUPERSEDED = auto()
    """The cluster was down, and a later tick catches up."""
    CLUSTER_RECOVERED = auto()
    LATE = auto()
    LOCK = auto()
    OVERLAP = auto()
    PAUSED = auto()
    BLACKOUT = auto()
    CALENDAR = auto()
    STOPPED = auto()
    OTHER = auto()


_PREFIXES = {
    "agent down: a later run makes up for it": Reason.AGENT_DOWN_SUPERSEDED,
    "agent down": Reason.AGENT_DOWN,
    "its agent is no member any more": Reason.NOT_A_MEMBER,
    "its agent": Reason.AGENT_GONE,
    "no agent matches its tags": Reason.NO_MATCHING_AGENT,
    "missed: nobody could run it in time": Reason.MISSED,
    "missed": Reason.MISSED_SUPERSEDED,
    "recovered": Reason.CLUSTER_RECOVERED,
    "late": Reason.LATE,
    "lock ": Reason.LOCK,
    "it waited for lock ": Reason.LOCK,
    "overlap": Reason.OVERLAP,
    "paused": Reason.PAUSED,
    "blackout": Reason.BLACKOUT,
    "calendar": Reason.CALENDAR,
    "stopped": Reason.STOPPED,
}
"""The first prefix that matches applies."""


def reason_of(text: str) -> Reason:
    """The code of a stored reason."""
    tag, is_pause, _ = text.partition(" is paused")
    if is_pause and "=" in tag and not text.startswith("calendar "):
        return Reason.PAUSED
    return prefix_reason_of(text)


def prefix_reason_of(text: str) -> Reason:
    """The code that released agents derive. It misreads the pause of a tag such as `latency=low` as LATE.

    Replicated state must use this before protocol 4, so that all agents compute the same rows.
    """
    return next((reason for prefix, reason in _PREFIXES.items() if text.startswith(prefix)), Reason.OTHER)
