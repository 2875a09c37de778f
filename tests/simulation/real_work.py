"""An independent model of what happened in a health seed. health_problems.py and health_doubts.py derive from it the
status that each job must have.

The inputs are the processes that ran, the jobs' definitions and the operator's actions. Nothing here reads the
cluster's state or calls its rules. Times are seconds since 08:00:00, when a seed starts.
"""

from __future__ import annotations

from math import inf

from msgspec import Struct, field

from meshcron.domain.constants import INDEFINITE_US, SECOND_US

PERIODS_S = {"*/10 * * * * *": 10, "*/20 * * * * *": 20, "*/30 * * * * *": 30, "0 * * * * *": 60}
BLACKOUT, BLACKOUT_S = "08:01-08:02", (60, 120)
ALWAYS = "Mon-Sun"
"""A blackout that covers every time."""

CLOCK_S = 0.1
"""A run may start this early, because clocks differ."""

ARMED_S = 6
"""A machine that goes offline this long before a tick may still get its order. That run waits, and is not missed."""

NOTICE_S = 3
"""A machine that goes offline this long before a retry is due may still get its order."""

SLACK_S = 2
"""The delay after a deadline: the leader checks it once a second, and must then commit its decision."""

OVERDUE_DELAY_S = 10
"""How long the leader waits after a deadline that has no record, for a run that has started just in time."""

NEW_LEADER_S = 10
"""How long a new leader waits for silent machines, and before it declares a job overdue (30 s in the product)."""

REMIND_S = 25
"""The time between two alerts about an overdue job (a day in the product)."""


class Process(Struct, eq=False):
    """A process of a job, as its machine saw it."""

    machine: str
    run: str
    attempt: int
    scheduled: float
    start: float
    is_check: bool
    end: float = inf
    result: str = ""
    """success, failure, killed, vanished (its result is gone), or for a check: passed, refused, not needed."""
    known: float = inf
    """When its machine had been connected to a leader for long enough to report the result."""


class Acknowledgment(Struct, frozen=True):
    """A click on Acknowledge."""

    at: float
    saw_overdue: bool
    """Whether the job was shown as overdue, possibly behind a failure."""
    alerts: tuple[str, ...]
    """The units that certainly had an overdue alert."""


class Machines(Struct):
    """What happened to the machines. An end is inf until it has come."""

    sleepers: tuple[str, ...] = ()
    """The machines with `sometimes_offline`."""
    terms: list = field(default_factory=list)
    """The [begin, end] of each time with a working leader."""
    absences: list = field(default_factory=list)
    """The [machine, begin, end] of each time that a machine was offline."""
    suspends: list = field(default_factory=list)
    """Those of the absences in which the machine's processes were frozen."""
    pauses: list = field(default_factory=list)
    """The [machine, begin, end] of each pause of a machine."""

    def decided_at(self, due, *, catch_up=0):
        """Return the time by which a leader has acted on a deadline.

        `catch_up` is the number of seconds that a new leader may give a run that catches up.
        """
        for begin, end in self.terms:
            ready = begin + NEW_LEADER_S
            at = max(due, ready + catch_up) + SLACK_S
            if at < end:
                return at
        return inf


def periods_of(machine, periods):
    """The (begin, end) of one machine's periods."""
    return [(begin, end) for name, begin, end in periods if name == machine]


def overlaps(periods, earliest, latest):
    return any(begin <= latest and earliest < end for begin, end in periods)


def time_within(periods, earliest, latest):
    return sum(max(0, min(end, latest) - max(begin, earliest)) for begin, end in periods)


def after_counting(since, seconds, periods):
    """Return when `seconds` have passed after `since`, not counting the time in the periods."""
    due = since + seconds
    for begin, end in sorted(map(tuple, periods)):
        if begin < due and end > since:
            due, since = due + end - max(begin, since), end
    return due


class Work:
    """The processes of one job, and the operator's actions on it.

    A job is judged on each *unit*: one of its machines, or "" for the job as a whole.
    """

    def __init__(self, job, machines, parents, around, now):
        self.job, self.parents, self.around, self.created = job, parents, around, now
        self.machines = set(machines)
        """The members that match its tags."""
        self.processes: list[Process] = []
        self.paused: list[list[float]] = []
        self.disabled: list[list[float]] = []
        """The [begin, end] of each pause, and of each time that it was disabled."""
        self.expires = inf
        self.acknowledgments: list[Acknowledgment] = []
        self.removed: dict[str, float] = {}
        """When the removal of each machine began."""
        self.disturbed = -inf
        """The last time of a fault or an action that may make the job red, although no process shows why."""
        self.deadline = job.start_deadline_us / SECOND_US
        self.period = max(one.period for one in parents) if parents else PERIODS_S[job.schedule]
        self.blackouts = [{BLACKOUT: BLACKOUT_S, ALWAYS: (0, inf)}[one] for one in job.blackout]

    @property
    def max_age(self):
        """`overdue_after`: 0 = the default rule, inf = never."""
        return inf if self.job.overdue_after_us == INDEFINITE_US else self.job.overdue_after_us / SECOND_US

    @property
    def enabled(self):
        """When it was last enabled; inf = it is disabled."""
        return self.disabled[-1][1] if self.disabled else self.created

    @property
    def stopped(self):
        """The periods in which it was disabled or had expired."""
        return [*self.disabled, (self.expires, inf)]

    def units(self):
        has_count = any(":" in value for value in (self.job.tags or {}).values())
        return sorted(self.machines) if self.machines and not has_count else [""]

    def on(self, unit, *results):
        return [one for one in self.processes if unit in ("", one.machine) and one.result in results]

    def commands(self, unit):
        """The processes that are no checks, oldest first."""
        return [one for one in self.processes if unit in ("", one.machine) and not one.is_check]

    def interruptions(self, unit):
        """The periods in which the operator has held back runs of a unit, or may have."""
        pauses = [(begin, end) for name, begin, end in self.around.pauses if name in self._machines_of(unit)]
        return [*self.paused, *self.disabled, *pauses]

    def _machines_of(self, unit):
        return (unit,) if unit else (*self.machines, *self.removed)

    def absences(self, process):
        """The times that a process's machine was offline before the result was known."""
        periods = periods_of(process.machine, self.around.absences)
        return [(begin, end) for begin, end in periods if begin < process.known and end > process.start]

    def waking_time(self, process, now):
        end = min(process.end, now)
        return end - process.start - time_within(periods_of(process.machine, self.around.suspends), process.start, end)

    def grace(self, durations):
        return max(self.deadline, self.job.timeout_us / SECOND_US, *(3 * one for one in durations))

    def too_old_at(self, since):
        """When a success is older than `overdue_after`."""
        return after_counting(since, self.max_age, self.stopped)

    # Scheduled times. Each is (earliest, latest), because those of a child depend on its parents' reports.

    def times(self, now):
        """The times that certainly were due, including those that the operator has excluded."""
        if not self.parents:
            return [(at, at) for at in range(0, int(now) + 1, self.period) if self.created < at < self.expires]
        times = []
        for tick, ends in self._rounds():
            others = [one for one in self.parents if one not in ends]
            earliest = min(one.end for one in ends.values())
            latest = max(one.known for one in ends.values())
            if tick % self.period == 0 and all(one.is_stopped(tick - 1, latest) for one in others):
                times.append((earliest, latest))
        return times

    def is_stopped(self, earliest, latest):
        """Whether it was disabled all that time, or had expired and finished its last run.

        A run that is open when its job is disabled extends its round over the next time.
        """
        for begin, end in self.disabled:
            was_running = any(one.start < begin < one.known for one in self.processes)
            if begin + (self.period if was_running else 0) < earliest and latest < end:
                return True
        return self.expires < earliest and all(one.known < earliest for one in self.processes)

    def possible_times(self, now):
        """Like `times`, with the rounds that may count: an earlier success of a frequent parent may be used."""
        if not self.parents:
            return self.times(now)
        times = []
        for tick, ends in self._rounds():
            earliest, latest = min(one.end for one in ends.values()), max(one.known for one in ends.values())
            others = [one for one in self.parents if one not in ends]
            if all(one.period < self.period or overlaps(one.stopped, tick, latest) for one in others):
                times.append((earliest, latest))
        return times

    def _rounds(self):
        """Each tick at which a parent has succeeded, with the process of each such parent."""
        rounds = {}
        for parent in self.parents:
            for one in parent.on("", "success"):
                rounds.setdefault(one.scheduled, {})[parent] = one
        return sorted(rounds.items())

    # Failures

    @staticmethod
    def may_fail(process):
        return process.result in ("failure", "vanished", "refused")

    def given_up_at(self, failure):
        """When the retry of a process, or the run whose check it was, can no longer start."""
        resumed = max((end for _, end in (*self.interruptions(""), *self.blackouts)), default=0)
        ordered = ARMED_S + SLACK_S  # the last order may go to a machine that has just left
        return max(failure.known + self.job.retry_delay_us / SECOND_US, resumed) + self.deadline + ordered

    def returned_with_retry_at(self, failure):
        """When a sleeping machine that may have left with the order of a retry has returned; -inf = none has left.

        Until then, the leader cannot know that the retry has not started.
        """
        if failure.machine not in self.around.sleepers:
            return -inf
        earliest = failure.end + max(0, self.job.retry_delay_us / SECOND_US - NOTICE_S)
        absences = periods_of(failure.machine, self.around.absences)
        return max((end for begin, end in absences if earliest <= begin <= self.given_up_at(failure)), default=-inf)

    def settled_at(self, process):
        """When the run of a process that has not succeeded can no longer end in a problem."""
        if process.result == "refused" or process.attempt <= self.job.retries:
            return self.given_up_at(process) + SLACK_S
        return process.known
