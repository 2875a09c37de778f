"""Decides from real_work.py when a job must not be OK (invariant 39). Each rule gives the cluster all the time that it
may need."""

from __future__ import annotations

from math import inf

from msgspec import Struct

from tests.simulation.real_work import (
    ALWAYS,
    ARMED_S,
    BLACKOUT_S,
    CLOCK_S,
    OVERDUE_DELAY_S,
    SLACK_S,
    after_counting,
    overlaps,
    periods_of,
)

OVERDUE_KINDS = ("overdue", "hung", "too old")

RETURN_S = 14
"""How long a machine must have been back before its silence about a run means that the run has not ended."""


class Problem(Struct, frozen=True):
    """A reason why a job must need attention."""

    kind: str
    """failing, missed, overdue, hung, or too old for `overdue_after`."""
    machine: str
    """The affected machine; empty if the problem concerns the job as a whole."""
    began: float
    """When the problem began. No notification about it can be older."""
    event: str = ""
    """The event type of the notification that is due; "" = none is."""


class Problems:
    """The problems of one job that the cluster must know of by `now`, and that nobody has acknowledged."""

    def __init__(self, work, now):
        self.work, self.job, self.now = work, work.job, now
        self._times = [one for one in work.times(now) if not overlaps(work.blackouts, *one)]
        self._acknowledged = max((one.at for one in work.acknowledgments), default=-inf)
        self._decided_at = work.around.decided_at

    def all(self):
        work = self.work
        if work.enabled == inf:
            return []
        units = work.units()
        found = [self._failing(unit) for unit in (*units, *(work.removed if units != [""] else ()))]
        if self.now < work.expires:
            found += [rule(unit) for unit in units for rule in (self._overdue, self._hung, self._missed)]
        return [one for one in found if one]

    # Failed and missed runs

    def _failing(self, unit):
        """Return a problem if a run has failed with no retry left, and none has succeeded since."""
        failures = self._failures_after(unit, "success")
        if not any(one.end > self._acknowledged for one in failures):
            return None
        needed = self.job.notify.after if self.job.notify else 1
        counted = failures if needed == 1 else self._failures_after(unit, "success", "killed")
        return Problem(
            "failing", unit, failures[0].end, "failure" if len({one.run for one in counted}) >= needed else ""
        )

    def _failures_after(self, unit, *results):
        """The final failures since the last process with one of these results."""
        work = self.work
        others = work.on(unit, *results)
        if unit in work.removed:
            others += [one for one in work.on("", *results) if one.known >= work.removed[unit]]

        def is_last(failure):  # the reports of different machines may overtake each other
            return all((one.end if one.machine == failure.machine else one.known) < failure.end for one in others)

        return [one for one in work.on(unit, "failure") if is_last(one) and self._final_at(one) <= self.now]

    def _final_at(self, failure):
        """When a failed attempt is the result of its run: it was the last, or its retry is given up."""
        if failure.attempt > self.job.retries:
            return failure.known
        if any(one.run == failure.run and one.attempt > failure.attempt for one in self.work.commands("")):
            return inf
        reported_at = self.work.returned_with_retry_at(failure) + RETURN_S
        return self._decided_at(max(self.work.given_up_at(failure), reported_at))

    def _missed(self, unit):
        """Return a problem if a machine has slept through a tick and its deadline, and has run nothing since."""
        work, job = self.work, self.job
        if work.max_age or work.parents or (job.concurrency != "allow" and self._was_busy()):
            return None
        ran = (one.known for one in work.processes if one.machine == unit)
        since = max([work.created, self._acknowledged, *ran, *(end for _, end in work.interruptions(unit))])
        tick = next((at for at, _ in self._times if at > since), inf)
        # A later time takes the place of one that still waits, and the record is made then.
        delay = OVERDUE_DELAY_S if job.standalone else work.period if work.period <= work.deadline else 0
        recorded = self._decided_at(tick + work.deadline + delay)
        absences = periods_of(unit, work.around.absences)
        is_absent = any(begin < tick - ARMED_S and recorded < end for begin, end in absences)
        if recorded > self.now or not is_absent or (job.blackout and since < BLACKOUT_S[1]):
            return None
        began = max((one.end for one in work.on(unit, "success")), default=work.created)
        return Problem("missed", unit, began, "missed")

    def _was_busy(self):
        """Whether the concurrency policy may have skipped a tick."""
        is_long = any(one.end - one.start > 5 or self.work.may_fail(one) for one in self.work.processes)
        return is_long or self.work.disturbed > -inf

    # No success

    def _overdue(self, unit):
        work, now = self.work, self.now
        successes = work.on(unit, "success")
        absent = {name for name, _, end in work.around.absences if end == inf}
        if any(one.known > now - SLACK_S and one.machine not in absent for one in successes):
            return None  # an old success ends the overdue when it arrives, and the job is then judged again
        reported = [one for one in successes if one.known <= now]
        acknowledged, released = self._acknowledgment(unit)
        certain = (one.end for one in reported if one.known < work.removed.get(one.machine, inf))
        began = max([work.created, acknowledged, *certain])
        since = max([work.created, released, *(one.end for one in successes), *(() if unit else work.removed.values())])
        if work.max_age:
            is_overdue = self._decided_at(max(work.too_old_at(since), work.enabled)) <= now
            return Problem("too old", unit, began, "missed") if is_overdue else None
        unneeded = work.on(unit, "not needed") + [one for parent in work.parents for one in parent.on("", "not needed")]
        since = max([since, work.enabled, *(one.known for one in unneeded)])
        terms = work.around.terms
        if not successes and self._times and self._times[0][1] > terms[0][1] - ARMED_S:
            since = max(since, terms[-1][0])  # a machine is judged from the first run that a leader gives it
        since = max([since, *self._resumed_after(unit, reported)])
        if not self._is_overdue(unit, max(since, self._acknowledged)):  # an acknowledged failure may describe it
            return None
        # Failures keep their own rules, so the alert is certain only if the times since the last one are enough.
        failures = [one for one in work.processes if unit in ("", one.machine) and work.may_fail(one)]
        is_alerted = self._is_overdue(unit, max([since, *map(work.settled_at, failures)]))
        return Problem("overdue", unit, began, "missed" if is_alerted else "")

    def _grace(self, unit):
        return self.work.grace(one.end - one.start for one in self.work.on(unit, "success"))

    def _resumed_after(self, unit, successes):
        """The ends of the pauses that began before the cluster could act on these successes."""
        pauses = self.work.interruptions(unit)
        return [end for begin, end in pauses if any(one.known + SLACK_S > begin for one in successes)]

    def _is_overdue(self, unit, since):
        """Whether two ticks and the grace period have passed, without a pause in between."""
        pauses, grace = self.work.interruptions(unit), self._grace(unit)
        for resumed in {since, *(end for _, end in pauses if end > since)}:
            paused = min((begin for begin, end in pauses if end > resumed), default=inf)
            due = self._second_time_after(resumed) + grace + OVERDUE_DELAY_S
            if self._decided_at(due, catch_up=grace) <= min(self.now, paused):
                return True
        return False

    def _second_time_after(self, moment, excluded=()):
        counted = [one[1] for one in self._times if one[0] > moment + CLOCK_S and not overlaps(excluded, *one)]
        return counted[1] if counted[1:] else inf

    # Runs that do not end

    def _hung(self, unit):
        """Return a problem if a command is still running after two times and the grace period."""
        work = self.work
        running = [one for one in work.commands(unit) if not one.result and one.machine in work.machines]
        if work.max_age or not running:
            return None
        acknowledged, released = self._acknowledgment(unit)
        # An older run may have held the alert until its end.
        ended = [one.known for one in work.commands(unit) if one.result and one.start <= running[0].start + SLACK_S]
        if self._hung_at(unit, running[0], max([released, work.enabled, *ended])) > self.now:
            return None
        successes = [one.end for one in work.on(unit, "success") if one.known <= running[0].start]
        return Problem("hung", unit, max([work.created, acknowledged, *successes]), "missed")

    def _hung_at(self, unit, process, earliest):
        """Return when the alert about a running process is due. It waits for its machine, and for a pause to end."""
        work = self.work
        absences = [(begin, end + RETURN_S) for begin, end in work.absences(process)]
        # A child that is disabled is not triggered.
        second = self._second_time_after(process.start, work.disabled if work.parents else ())
        limit = second - process.start + self._grace(unit) + OVERDUE_DELAY_S
        due = self._decided_at(max(after_counting(process.start, limit, work.absences(process)), earliest))
        for begin, end in sorted((*absences, *map(tuple, work.interruptions(unit)))):
            if begin <= due and due - SLACK_S < end:
                due = self._decided_at(end)
        return due

    # Acknowledge

    def _acknowledgment(self, unit):
        """Return when an overdue job was last acknowledged, and by when that has ceased to hold."""
        at = max((one.at for one in self.work.acknowledgments if one.saw_overdue), default=-inf)
        if at == -inf:
            return at, at
        # A run that had ended was in the way only if its result had not arrived, which is uncertain until `known`.
        in_doubt = [one.known for one in self.work.commands(unit) if one.end <= at < one.known]
        return at, max([self._released_at(unit, at), *in_doubt])

    def _released_at(self, unit, acknowledged):
        """Return by when the run in the way has ended or, without one, a run has started."""
        commands = self.work.commands(unit)
        if in_the_way := [one.known for one in commands if one.start <= acknowledged < one.end]:
            return in_the_way[0] if unit else max(in_the_way)
        later = next((one for one in commands if one.start > acknowledged), None)
        if later is None:
            return inf
        is_connected = not overlaps(self.work.absences(later), later.start, later.start + SLACK_S)
        return self._decided_at(later.start) if is_connected else later.known


def standstill(work, now):
    """Return the status of a job that has no problem but cannot run, or "" if it may be able to."""
    if work.enabled == inf:
        return ""
    if ALWAYS in work.job.blackout:
        return "unrunnable"
    paused = {name for name, _, end in work.around.pauses if end == inf}
    if work.machines and work.machines <= paused and now < work.expires:
        return "paused"
    if not work.parents:
        return ""
    if any(one.machines and one.machines <= paused and not overlaps(one.stopped, now, now) for one in work.parents):
        return "paused"
    if any(overlaps(one.paused, now, now) for one in work.parents) or all(one.enabled == inf for one in work.parents):
        return "paused"
    return "skipped" if _was_not_needed(work, now) else ""


def _was_not_needed(child, now):
    """Whether the last round has ended with a parent that was not needed, and the child has been idle since before."""
    processes = [one for parent in child.parents for one in parent.processes]
    tick = max((one.scheduled for one in processes if one.scheduled % child.period == 0), default=inf)
    last = [[one for one in parent.processes if one.scheduled == tick] for parent in child.parents]
    if not all(last) or any(some[-1].known > now or child.may_fail(some[-1]) for some in last):
        return False
    is_idle = all(one.known < tick for one in child.processes)
    is_excluded = overlaps((*child.interruptions(""), *child.blackouts), tick, now)
    return is_idle and not is_excluded and any(some[-1].result == "not needed" for some in last)
