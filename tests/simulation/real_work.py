"""An independent model of what happened in a health seed, and of the status that each job must therefore have.

The inputs are the processes that ran, the jobs' definitions and the operator's actions. Nothing here reads the
cluster's state or calls its rules. Times are seconds since 08:00:00, when a seed starts.
"""

from __future__ import annotations

from math import inf

from msgspec import Struct

from meshcron.domain.constants import INDEFINITE_US, SECOND_US

PERIODS_S = {"*/10 * * * * *": 10, "*/20 * * * * *": 20, "*/30 * * * * *": 30, "0 * * * * *": 60}
BLACKOUT, BLACKOUT_S = "08:01-08:02", (60, 120)

CLOCK_S = 0.1
"""A run may start this early, because clocks differ."""

ARMED_S = 6
"""A machine that goes offline this long before a tick may still get its order. That run waits, and is not missed."""

SLACK_S = 2
"""The delay after a deadline: the leader checks it once a second, and must then commit its decision."""

OVERDUE_DELAY_S = 10
"""How long the leader waits after a deadline that has no record, for a run that has started just in time."""

NEW_LEADER_S = 10
"""How long a new leader waits for silent machines, and before it declares a job overdue (30 s in the product)."""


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
    slept_us: int = 0
    """How long its machine had slept before its start."""


class Problem(Struct, frozen=True):
    """A reason why a job must not be OK."""

    kind: str
    """failing, missed, overdue, or too old for `overdue_after`."""
    machine: str
    """The affected machine; empty if the problem concerns the job as a whole."""
    began: float
    """When the problem began. No notification about it can be older."""
    event: str = ""
    """The event type of the notification that is due; "" = none is."""


class Work:
    """The processes of one job, and the operator's actions on it."""

    def __init__(self, job, machines, parents, terms, absences, now):
        self.job, self.parents, self.created = job, parents, now
        self.machines = set(machines)
        """The members that match its tags."""
        self.terms = terms
        """The [begin, end] of each leader's term."""
        self.absences = absences
        """The [machine, begin, end] of each time that a machine was offline."""
        self.processes: list[Process] = []
        self.excluded: list[list[float]] = []
        """The [begin, end] of each pause, and of each time that it was disabled."""
        self.enabled = now
        """When it was last enabled, or its `overdue_after` was changed; inf = it is disabled."""
        self.removed: dict[str, float] = {}
        """When the removal of each machine began."""
        self.disturbed = -inf
        """The last time of a fault or an action that may make the job red, although no process shows why."""
        self.deadline = job.start_deadline_us / SECOND_US

    @property
    def max_age(self):
        """`overdue_after`: 0 = the default rule, inf = never."""
        return inf if self.job.overdue_after_us == INDEFINITE_US else self.job.overdue_after_us / SECOND_US

    def _units(self):
        """The machines on which the job is judged, or "" for the job as a whole."""
        has_count = any(":" in value for value in (self.job.tags or {}).values())
        return sorted(self.machines) if self.machines and not has_count else [""]

    def _on(self, unit, *results):
        return [one for one in self.processes if unit in ("", one.machine) and one.result in results]

    def _times(self, now):
        """The scheduled times that the user has not excluded, each as (earliest, latest). A child's times are known
        only within the delay of its parents' reports."""
        if self.parents:
            ends = [{one.scheduled: one for one in parent._on("", "success")} for parent in self.parents]
            rounds = [[some[tick] for some in ends] for tick in sorted(set.intersection(*map(set, ends)))]
            times = [(max(one.end for one in some), max(one.known for one in some)) for some in rounds]
        else:
            period = PERIODS_S[self.job.schedule]
            times = [(at, at) for at in range(0, int(now) + 1, period) if at > self.created]
        return [one for one in times if not self.is_excluded(*one)]

    def is_excluded(self, earliest, latest):
        """Whether the job was paused, disabled or in its blackout at any moment between two times."""
        excluded = [*self.excluded, BLACKOUT_S] if self.job.blackout else self.excluded
        return any(begin <= latest and earliest < end for begin, end in excluded)

    # When the job must be unhealthy

    def problems(self, now):
        """The problems that the cluster must know of by now."""
        if self.enabled == inf:
            return []
        units, times = self._units(), self._times(now)
        found = [self._failing(unit, now) for unit in (*units, *(self.removed if units != [""] else ()))]
        found += [rule(unit, times, now) for unit in units for rule in (self._overdue, self._missed)]
        return [one for one in found if one]

    def _failing(self, unit, now):
        """Return a problem if a run has failed with no retry left, and none has succeeded or been killed since."""
        successes = self._on(unit, "success", "killed")
        if unit in self.removed:
            successes += [one for one in self._on("", "success", "killed") if one.known >= self.removed[unit]]

        def is_last(failure):  # the reports of different machines may overtake each other
            return all((one.end if one.machine == failure.machine else one.known) < failure.end for one in successes)

        failures = [one for one in self._on(unit, "failure") if is_last(one) and self._final_at(one) <= now]
        if not failures:
            return None
        is_due = len({one.run for one in failures}) >= (self.job.notify.after if self.job.notify else 1)
        return Problem("failing", unit, failures[0].end, "failure" if is_due else "")

    def _final_at(self, failure):
        """When a failed attempt is the result of its run: it was the last, or its retry is given up."""
        if failure.attempt > self.job.retries:
            return failure.known
        if any(one.run == failure.run and one.attempt > failure.attempt and not one.is_check for one in self.processes):
            return inf
        return self._decided_at(self._given_up_at(failure))

    def _given_up_at(self, failure):
        resumed = max((end for _, end in self.excluded), default=0)
        resumed = max(resumed, BLACKOUT_S[1] if self.job.blackout else 0)
        ordered = ARMED_S + SLACK_S  # the last order may go to a machine that has just left
        return max(failure.known + self.job.retry_delay_us / SECOND_US, resumed) + self.deadline + ordered

    def _decided_at(self, due, *, catch_up=0):
        """Return the time by which a leader has acted on a deadline. A leader elected too late for it may need
        `catch_up` more seconds."""
        for begin, end in self.terms:
            ready = begin + NEW_LEADER_S
            at = max(due, ready + (catch_up if ready > due - SLACK_S else 0)) + SLACK_S
            if at < end:
                return at
        return inf

    def _overdue(self, unit, times, now):
        successes = self._on(unit, "success")
        absent = {name for name, _, end in self.absences if end == inf}
        if any(one.known > now - SLACK_S and one.machine not in absent for one in successes):
            return None  # an old success ends the overdue when it arrives, and the job is then judged again
        reported = [one for one in successes if one.known <= now]
        began = max((one.end for one in reported), default=self.created)
        since = max([self.enabled, *(one.end for one in successes), *(() if unit else self.removed.values())])
        if self.max_age:
            is_overdue = self._decided_at(since + self.max_age) <= now
            return Problem("too old", unit, began, "missed") if is_overdue else None
        since = max([since, *(one.known for one in self._on(unit, "not needed"))])
        if not successes and times and times[0][1] > self.terms[0][1] - ARMED_S:
            since = max(since, self.terms[-1][0])  # a machine is judged from the first run that a leader gives it
        recent = [one for one in successes if one.known >= began]  # any of them may be the last that was reported
        grace = max(self.deadline, self.job.timeout_us / SECOND_US, *(3 * (one.end - one.start) for one in recent))
        since = max([since, *self._resumed_after(reported)])
        if not self._is_overdue(since, grace, times, now):
            return None
        # Failures keep their own rules, so the alert is certain only if the times since the last one are enough.
        failures = [one for one in self.processes if unit in ("", one.machine) and self._may_fail(one)]
        since = max([since, *map(self._settled_at, failures)])
        return Problem("overdue", unit, began, "missed" if self._is_overdue(since, grace, times, now) else "")

    def _resumed_after(self, successes):
        """The ends of the pauses that began before the cluster could act on these successes."""
        return [end for begin, end in self.excluded if any(one.known + SLACK_S > begin for one in successes)]

    def _is_overdue(self, since, grace, times, now):
        """Whether two ticks and the grace period have passed, without a pause in between."""
        begins, ends = (zip(*self.excluded, strict=True)) if self.excluded else ((), ())
        for resumed in {since, *(end for end in ends if end > since)}:
            counted = [latest for earliest, latest in times if earliest > resumed + CLOCK_S]
            paused = min((begin for begin, end in zip(begins, ends, strict=True) if end > resumed), default=inf)
            due = counted[1] + grace + OVERDUE_DELAY_S if counted[1:] else inf
            if self._decided_at(due, catch_up=grace) <= min(now, paused):
                return True
        return False

    def _missed(self, unit, times, now):
        """Return a problem if a machine has slept through a tick and its deadline, and has run nothing since."""
        if self.max_age or self.parents or (self.job.concurrency != "allow" and self._was_busy()):
            return None
        ran = (one.known for one in self.processes if one.machine == unit)
        since = max([self.enabled, *ran, *(end for _, end in self.excluded)])
        tick, period = next((at for at, _ in times if at > since), inf), PERIODS_S[self.job.schedule]
        # A later time takes the place of one that still waits, and the record is made then.
        delay = OVERDUE_DELAY_S if self.job.standalone else period if period <= self.deadline else 0
        recorded = self._decided_at(tick + self.deadline + delay)
        is_absent = any(
            name == unit and begin < tick - ARMED_S and recorded < end for name, begin, end in self.absences
        )
        if recorded > now or not is_absent or (self.job.blackout and since < BLACKOUT_S[1]):
            return None
        began = max((one.end for one in self._on(unit, "success")), default=self.created)
        return Problem("missed", unit, began, "missed")

    def _was_busy(self):
        """Whether the concurrency policy may have skipped a tick."""
        is_long = any(one.end - one.start > 5 or self._may_fail(one) for one in self.processes)
        return is_long or self.disturbed > -inf

    # When the job must be healthy

    def is_healthy(self, now):
        """Whether the job never had a problem, or has succeeded on each machine since its last problem ended."""
        over = self.troubled_until(now)
        if over == -inf:
            return True
        return all(
            any(one.start > over and one.known <= now for one in self._on(unit, "success")) for unit in self._units()
        )

    def troubled_until(self, now):
        """The last moment at which the cluster may have found a problem; -inf = there was none."""
        ends = [self.disturbed + self.deadline + SLACK_S]
        ends += [self._settled_at(one) for one in self.processes if self._may_fail(one) or one.result == "killed"]
        ends += [parent.troubled_until(now) for parent in self.parents]
        late = self._too_old if 0 < self.max_age < inf else self._too_late
        return max(*ends, *(late(unit, now) for unit in self._units()))

    @staticmethod
    def _may_fail(process):
        return process.result in ("failure", "vanished", "refused")

    def _settled_at(self, process):
        """When the run of a process that has not succeeded can no longer end in a problem."""
        if process.result == "refused" or process.attempt <= self.job.retries:
            return self._given_up_at(process) + SLACK_S
        return process.known

    def _too_late(self, unit, now):
        """Return until when the job may be unhealthy because a tick had no success within its deadline."""
        done, over = self._on(unit, "success", "not needed"), -inf
        for earliest, latest in self._times(now):
            last = earliest + self.deadline - 1
            if now > last and not any(earliest - CLOCK_S <= one.start and one.known <= last for one in done):
                over = max(over, latest + self.deadline + SLACK_S, self._order_returned_at(earliest))
        return over

    def _order_returned_at(self, tick):
        """Return when the last machine is back that may have left with the order of a tick.

        Until then, the cluster cannot know that the run was missed. Only `catch_up: all` needs this allowance.
        """
        if self.job.catch_up != "all":
            return -inf
        ends = (end for name, begin, end in self.absences if name in self.machines and tick - ARMED_S <= begin <= tick)
        return max(ends, default=-inf) + SLACK_S

    def _too_old(self, unit, now):
        """Return the last time at which the newest reported success was older than `overdue_after`."""
        since, over = self.created, -inf
        for one in sorted(self._on(unit, "success"), key=lambda one: one.known):
            if one.known <= now:
                over = one.start - 1 if one.known > since + self.max_age - 1 else over
                since = max(since, one.end)
        return now if now > since + self.max_age - 1 else over
