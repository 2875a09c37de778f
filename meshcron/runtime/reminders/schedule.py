"""Decides when a lasting problem is sent. It has no side effects."""

from __future__ import annotations

from collections.abc import Collection, Sequence

import msgspec
from msgspec import Struct

from meshcron.domain.constants import DAY_US, HOUR_US

WAITS_US = (DAY_US, 6 * DAY_US, 23 * DAY_US)
"""The wait before each message. So a problem is sent after a day, a week and a month."""

TOGETHER_US = 6 * HOUR_US
"""A message also includes the problems that would be due within this time."""

RETRY_US = DAY_US
"""The wait after a message that no receiver has accepted."""

FORGET_US = 30 * DAY_US
"""A problem that was absent for this long is new."""

CLUSTER = ""
"""The `machine` of a problem that the leader finds in the catalog."""


class LastingProblem(Struct, frozen=True):
    """A problem that exists now. `machine` and `subject` identify it, because its text changes."""

    machine: str
    """The name of the machine that has found it, or CLUSTER."""
    subject: str
    text: str
    """What is wrong, and the remedy."""
    is_urgent: bool = False
    """True if it is sent at once, and only once."""


class Reminder(Struct):
    """The messages about one problem. It is stored, and sent to other agents."""

    machine: str
    subject: str
    due_wall_us: int
    sent: int = 0
    absent_since_wall_us: int = 0


class ReminderSchedule:
    """The reminders of all problems that exist, or were sent and have ended recently."""

    def __init__(self, encoded: bytes = b"[]") -> None:
        """Raises MsgspecError and UnicodeDecodeError."""
        reminders = msgspec.json.decode(encoded, type=list[Reminder])
        self._reminders = {(reminder.machine, reminder.subject): reminder for reminder in reminders}

    def encode(self) -> bytes:
        return msgspec.json.encode(list(self._reminders.values()))

    def has(self, problem: LastingProblem) -> bool:
        return (problem.machine, problem.subject) in self._reminders

    def observe(
        self, problems: Sequence[LastingProblem], silent: Collection[str], wall_us: int
    ) -> list[LastingProblem]:
        """Record which problems exist now, and return those that are due.

        The problems of the `silent` machines are neither due nor absent. So that of a PC that is off at night lasts.
        """
        present = {(problem.machine, problem.subject): problem for problem in problems}
        for key, reminder in list(self._reminders.items()):
            if key in present or reminder.machine in silent:
                continue
            reminder.absent_since_wall_us = reminder.absent_since_wall_us or wall_us
            if not reminder.sent or wall_us - reminder.absent_since_wall_us >= FORGET_US:
                del self._reminders[key]

        waits_us: dict[LastingProblem, int] = {}
        for key, problem in present.items():
            earliest_us = wall_us if problem.is_urgent else wall_us + WAITS_US[0]
            reminder = self._reminders.setdefault(key, Reminder(*key, due_wall_us=earliest_us))
            if reminder.absent_since_wall_us:  # it has returned, and must last for a day again
                reminder.due_wall_us = max(reminder.due_wall_us, earliest_us)
                reminder.absent_since_wall_us = 0
            if reminder.sent < len(WAITS_US):
                waits_us[problem] = reminder.due_wall_us - wall_us

        if all(wait_us > 0 for wait_us in waits_us.values()):
            return []
        return [problem for problem, wait_us in waits_us.items() if wait_us <= TOGETHER_US]

    def record_attempt(self, problems: Sequence[LastingProblem], wall_us: int) -> None:
        """Plan the retry of a message that is about to be sent."""
        for problem in problems:
            self._reminders[problem.machine, problem.subject].due_wall_us = wall_us + RETRY_US

    def record_acceptance(self, problems: Sequence[LastingProblem], wall_us: int) -> None:
        """Count a message that a receiver has accepted, and plan the next."""
        for problem in problems:
            reminder = self._reminders[problem.machine, problem.subject]
            reminder.sent = len(WAITS_US) if problem.is_urgent else reminder.sent + 1
            if reminder.sent < len(WAITS_US):
                reminder.due_wall_us = wall_us + WAITS_US[reminder.sent]

    def limit_waits(self, wall_us: int) -> None:
        """Correct the messages that were planned while the clock was ahead."""
        for reminder in self._reminders.values():
            if reminder.sent < len(WAITS_US):
                reminder.due_wall_us = min(reminder.due_wall_us, wall_us + WAITS_US[reminder.sent])
