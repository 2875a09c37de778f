"""The result of a parent's task, as far as the record shows it: what it certainly was, and what it can have been."""

from __future__ import annotations

from math import inf
from typing import NamedTuple

from tests.simulation.outcomes.check.cluster.fleet import Fleet
from tests.simulation.outcomes.check.cluster.legs import Leg, loss_of
from tests.simulation.outcomes.check.cluster.spans import DETECTION, surrounded
from tests.simulation.outcomes.check.cluster.tasks import Task, logical_time
from tests.simulation.outcomes.check.timeline import SLACK, Span, moment, touches_any

STALE = 10
"""Only the newest standalone result that has waited for this long causes a retry and starts child jobs."""


class Trigger(NamedTuple):
    """A result that has certainly reached the children."""

    result: str
    """`success` or `failure`."""
    due: Span
    legs: list[Leg]
    """Those that no earlier trigger has covered."""


class Result:
    def __init__(self, task: Task, siblings: list[Task], fleet: Fleet, *, is_whole: bool) -> None:
        """`siblings` are all tasks of its job. `is_whole`: the child has no `on_parent`, so it waits for servers."""
        self.task, self._job, self._siblings, self._fleet = task, task.job, siblings, fleet
        self._needs_servers = is_whole and not isinstance(task.job.options.get("overdue_after"), int)
        self.time = logical_time(task.attempts[0].process) if task.attempts else task.time
        """Its logical time. That of a manual run can be later than the request, by the task's `leeway`."""
        self.absent = self._absent()
        """The machines that can have been part of the task, and have started nothing."""
        self._missing = [one for one in self.absent if not self._is_left_out(one)]
        span = Span(task.due.start - DETECTION, max([task.due.end, *(one.process.at for one in task.attempts)]))
        self.lost_unseen = [one for one in task.candidates(fleet, span) if loss_of(task.job, fleet, one, span)]
        """The machines on which it can have been lost before its start."""
        self._may_be_lost_unseen = bool(self.lost_unseen)
        self.may_be_lost = self._may_be_lost_unseen or any(one.loss for one in task.attempts)

    def triggers(self) -> list[Trigger]:
        """The children start after the last machine. They start again after one that they have not waited for."""
        legs = self.task.legs
        if not self._is_known():
            return []
        if not all(leg.has_succeeded for leg in legs):
            is_cut_short = self._job.has("max_parallel") and not self._job.has("keep_going") and not self.late_results()
            due = Span(self.earliest_end() if self.late_results() else end_of(legs).start, end_of(legs).end)
            return [Trigger("failure", due, legs)] if is_cut_short or not self._missing else []
        if self._missing or any(leg.last.loss and self._has_second_result(leg) for leg in legs):
            return []
        late = [leg for leg in legs if self._catches_up(leg.first.machine) and not self._needs(leg.first.machine)]
        early = [leg for leg in legs if leg not in late]
        if early and late and end_of(early).end + SLACK < min(leg.first.at for leg in late):
            return [Trigger("success", end_of(early), early), Trigger("success", end_of(legs), late)]
        return [Trigger("success", end_of(legs), legs)]

    def late_results(self) -> int:
        """Return how many results can have arrived after the cluster had continued without them."""
        task, unreachable = self.task, self._fleet.unreachable
        periods = [(leg.first.machine, leg.last.process.ended) for leg in task.legs]
        periods += [(one, inf) for one in self.absent]
        late = sum(touches_any(Span(task.due.start, end), unreachable(machine)) for machine, end in periods)
        lost = sum(one.loss is not None for one in task.attempts)
        return late * (len(periods) > 1) + max(lost, self._may_be_lost_unseen)

    def starts_max(self) -> int:
        """Return how often it can start a child with one parent."""
        machines = [*(leg.first.machine for leg in self.task.legs), *self.absent]
        return 1 if all(map(self._needs, machines)) and not self.task.is_local else 1 + self.late_results()

    def possible(self, at: float) -> set[str]:
        """Return the results that the task can have had by a time."""
        if at < self.task.due.start - SLACK or any(self._is_awaited(leg, at) for leg in self.task.legs):
            return set()
        return {name for name, may in (("success", self._may_have_succeeded(at)), ("failure", self._may_fail())) if may}

    def earliest_end(self) -> float:
        is_complete = self.task.legs and not (self.absent or self._may_be_lost_unseen)
        return min(one.end.start for one in self.task.attempts) if is_complete else self.task.due.start

    def latest_end(self) -> float:
        legs = self.task.legs
        return inf if self.absent or not legs or any(leg.may_continue for leg in legs) else end_of(legs).end

    def _is_known(self) -> bool:
        """Whether each leg has one final result, and the user has not withdrawn the run."""
        task, job = self.task, self._job
        if not task.legs or any(one.result in ("", "killed") for one in task.attempts):
            return False
        span = Span(task.due.start, end_of(task.legs).end)
        stops = [*job.deleted, *(moment(one.at) for one in job.requests("kill"))]
        stops += [*job.disabled, *job.possibly_paused] * job.is_monitor
        is_open = any(leg.may_continue and not leg.has_succeeded for leg in task.legs)
        has_two_results = any(one.loss and one.result != "lost" for leg in task.legs for one in leg.attempts[:-1])
        return not (touches_any(span, stops) or is_open or has_two_results or self._is_stale(span.end))

    def _has_second_result(self, leg: Leg) -> bool:
        """Whether a lost leg can have timed out in a reboot, or can have a rerun that waits for another machine."""
        has_choice = self.task.count and len(self.task.candidates(self._fleet, Span(-inf, inf))) > 1
        return self._job.has("reboots") or bool(leg.may_rerun(leg.last) and has_choice)

    def _is_stale(self, reported: float) -> bool:
        task = self.task
        if not task.is_local or reported - task.legs[0].last.process.ended <= STALE - SLACK:
            return False
        return any(
            one.time > task.time and one.legs and one.legs[0].first.at <= reported + SLACK for one in self._siblings
        )

    def _absent(self) -> list[str]:
        task = self.task
        if task.count and len(task.legs) >= task.count:
            return []
        span = Span(task.due.start, max([task.due.end, *(leg.first.at for leg in task.legs)]))
        return [one for one in task.candidates(self._fleet, span) if all(each.machine != one for each in task.attempts)]

    def _is_left_out(self, machine: str) -> bool:
        """Whether a machine was certainly paused or not needed, and so does not count for the result."""
        task, unreachable = self.task, self._fleet.unreachable(machine)
        if task.kind == "scheduled" and surrounded(task.due, self._fleet.paused(machine)):
            return not touches_any(task.due, unreachable)
        checks = [one for one in self._job.checks if one.run in task.runs and one.machine == machine]
        if not (task.legs and checks and self._job.has("otherwise") and checks[-1].result == "failed"):
            return False
        ended = checks[-1].ended
        return ended <= end_of(task.legs).start and not touches_any(Span(task.due.start, ended), unreachable)

    def _needs(self, machine: str) -> bool:
        return self._needs_servers and not self._fleet.sleeps(machine)

    def _lacks_a_server(self, at: float) -> bool:
        """Whether a server that certainly had to run the task has not succeeded by a time."""
        task, job = self.task, self._job
        if task.count or task.is_local or job.has("otherwise", "on_parent", "reboots"):
            return False
        span = Span(task.due.start - SLACK, at)
        done = {one.machine for one in task.attempts if one.result == "success" and one.process.ended <= at}
        return any(
            self._needs(one)
            and one not in done
            and (task.machines is not None or job.matches(one, span))
            and not touches_any(span, self._fleet.paused(one))
            for one in task.candidates(self._fleet, task.due)
        )

    def _catches_up(self, machine: str) -> bool:
        is_plain = self.task.kind != "manual" and not (
            self._job.has_conditions or self.task.count or self._job.has("lock")
        )
        return is_plain and self._fleet.is_offline(machine, self.task.due)

    def _is_awaited(self, leg: Leg, at: float) -> bool:
        """Whether the cluster has certainly waited for a leg at a time."""
        is_present = not touches_any(Span(self.task.due.start, at), self._fleet.unreachable(leg.first.machine))
        may_be_lost = self._may_be_lost_unseen or any(one.loss for one in leg.attempts)
        return is_present and leg.last.process.ended > at and not may_be_lost and leg.last.result != "killed"

    def _may_have_succeeded(self, at: float) -> bool:
        has_failed = any(
            leg.last.reported < at - SLACK and all(one.result in ("failed", "lost") for one in leg.attempts)
            for leg in self.task.legs
        )
        if has_failed or self._lacks_a_server(at):
            return False
        return any(one.result == "success" and one.process.ended <= at for one in self.task.attempts)

    def _may_fail(self) -> bool:
        task = self.task
        if not task.legs:
            return not task.is_stopped(self._fleet)
        return self.may_be_lost or bool(self._missing) or not all(leg.has_succeeded for leg in task.legs)


def end_of(legs: list[Leg]) -> Span:
    return Span(max(leg.last.process.ended for leg in legs), max(leg.last.reported for leg in legs))
