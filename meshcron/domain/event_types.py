"""The table of the events that cause notifications.

The choices of the API, the command line and the web forms, and the title, severity and ping of a message are derived
from it. CONTRIBUTING.md lists the steps to add an event.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Literal, NamedTuple

EventType = Literal[
    "failure", "recovery", "missed", "late", "long", "success", "output", "warning",
    "machine_down", "machine_up", "no_quorum", "clock",
    "paused", "disk_full", "setup", "digest", "test",
]  # fmt: skip
"""The keys of EVENTS. They are stored in rows and log entries, so they must not change."""

Severity = Literal["info", "success", "warning", "failure"]
"""Apprise's types of notifications, from the least to the most serious."""


class EventTraits(NamedTuple):
    """How one type of event is offered, worded and delivered. No attribute has a default, so none can be forgotten."""

    scope: Literal["job", "machine", "implicit"]
    """Jobs and receivers can subscribe to a `job` event, only receivers to a `machine` event, and neither to others."""
    label: str
    """Its name in the web UI."""
    meaning: str
    headline: str
    """The title for one `{job}` or `{machine}`."""
    plural_headline: str
    """The title for several jobs or machines, after their number."""
    severity: Severity
    ping: Literal["up", "down", "log"]
    """What a monitoring service is told. `log` leaves the check unchanged. A successful run is never `down`."""
    repeats: Literal["kept", "merged", "held"]
    """`merged`: a newer notice replaces a queued one. `held`: also, problems that follow a message wait for a batch.

    Every replica must queue notices alike, so a change needs a new protocol.
    """


EVENTS: Mapping[EventType, EventTraits] = MappingProxyType({
    "failure": EventTraits(
        "job", "failures", "a run failed after its last retry",
        "{job} failed", "jobs failed",
        severity="failure", ping="down", repeats="held",
    ),
    "recovery": EventTraits(
        "job", "recoveries", "a run succeeded after a notified failure or missed run",
        "{job} recovered", "jobs recovered",
        severity="success", ping="up", repeats="merged",
    ),
    "missed": EventTraits(
        "job", "missed runs", "a scheduled run unexpectedly did not start",
        "{job} did not run", "jobs did not run",
        severity="failure", ping="down", repeats="held",
    ),
    "late": EventTraits(
        "job", "late starts", "a run has not started 10 s after it was due",
        "{job} is late", "jobs are late",
        severity="warning", ping="down", repeats="held",
    ),
    "long": EventTraits(
        "job", "long runs", "a run takes three times as long as usual, and at least a minute longer",
        "{job} is taking longer than usual", "jobs are taking longer than usual",
        severity="warning", ping="down", repeats="held",
    ),
    "success": EventTraits(
        "job", "successful runs", "a run succeeded",
        "{job} succeeded", "jobs succeeded",
        severity="success", ping="up", repeats="kept",
    ),
    "output": EventTraits(
        "job", "output", "a run wrote output",
        "{job} produced output", "jobs produced output",
        severity="info", ping="down", repeats="kept",
    ),
    "warning": EventTraits(
        "job", "runs with a warning", "a run succeeded with one of the job's warning exit codes",
        "{job} succeeded", "jobs succeeded with a warning",
        severity="warning", ping="down", repeats="held",
    ),
    "machine_down": EventTraits(
        "machine", "machine offline", "a machine has been offline for down_after",
        "{machine} is offline", "machines are offline",
        severity="failure", ping="down", repeats="kept",
    ),
    "machine_up": EventTraits(
        "machine", "machine back online", "a machine that was reported as offline is back",
        "{machine} is back online", "machines are back online",
        severity="success", ping="up", repeats="kept",
    ),
    "no_quorum": EventTraits(
        "machine", "no leader", "the cluster has had no leader for down_after",
        "The cluster has no leader", "outages",
        severity="failure", ping="down", repeats="kept",
    ),
    "clock": EventTraits(
        "machine", "wrong clock", "a machine's clock is wrong, or the cluster's time has jumped",
        "Check the clock of {machine}", "problems with clocks",
        severity="warning", ping="log", repeats="kept",
    ),
    "paused": EventTraits(
        "implicit", "changed crontab", "the crontab line of a job has returned to cron, or was deleted",
        "{job} is paused by its crontab", "jobs are paused by their crontabs",
        severity="warning", ping="log", repeats="kept",
    ),
    "disk_full": EventTraits(
        "implicit", "full disk", "the disk of a data directory is full or read-only",
        "The disk of {machine} is full", "disks are full",
        severity="failure", ping="down", repeats="kept",
    ),
    "setup": EventTraits(
        "implicit", "lasting problems", "the cluster has a lasting problem",
        "The meshcron cluster of {machine} needs attention", "lasting problems",
        severity="warning", ping="down", repeats="merged",
    ),
    "digest": EventTraits(
        "implicit", "summary", "the daily summary is due",
        "{job} in the summary", "lines of the summary",
        severity="info", ping="down", repeats="kept",
    ),
    "test": EventTraits(
        "implicit", "test", "a user has tested the receiver",
        "Test", "tests",
        severity="info", ping="log", repeats="kept",
    ),
})  # fmt: skip
"""Every type of event, in the order in which they are offered."""

JOB_EVENTS: tuple[EventType, ...] = tuple(event for event, traits in EVENTS.items() if traits.scope == "job")

MACHINE_EVENTS: tuple[EventType, ...] = tuple(event for event, traits in EVENTS.items() if traits.scope == "machine")

RECEIVER_EVENTS = JOB_EVENTS + MACHINE_EVENTS
"""The events that a receiver can subscribe to."""

DEFAULT_EVENTS: tuple[EventType, ...] = ("failure", "recovery", "missed")
"""The default events of a receiver. Stored receivers omit this value, so it must not change."""
