"""Finds out for how long each duty can have waited, by listing everything that the manual lets it wait for.

A name in quotes is that of an exception in `exceptions.py`.
"""

from __future__ import annotations

from itertools import pairwise
from math import inf

from tests.simulation.outcomes.check.cluster.duties import Duty, duties_of
from tests.simulation.outcomes.check.cluster.fleet import STOPPED, Fleet
from tests.simulation.outcomes.check.cluster.jobs import Job
from tests.simulation.outcomes.check.cluster.legs import loss_of
from tests.simulation.outcomes.check.cluster.spans import DETECTION, MINUTE, RECOVERY, padded
from tests.simulation.outcomes.check.cluster.tasks import Task
from tests.simulation.outcomes.check.timeline import SLACK, Span, end_of_wait, moment, touches_any

WAKING = 12
"""The seconds in which a machine is woken, once the cluster knows that it is offline."""

ROUNDS_MAX = 8
"""Tasks wait for each other, so their waits are computed repeatedly until they no longer grow."""


class Waits:
    def __init__(self, tasks: list[Task], fleet: Fleet) -> None:
        self.tasks, self.fleet = tasks, fleet
        self.duties = {task: duties_of(task, fleet) for task in tasks}
        for duty in self.all_duties():
            duty.free, duty.limit = duty.due.end, self._limit(duty)
        self.stranded: dict[Duty, list[tuple[str, Span]]] = {}
        """For each duty, the outages of machines that can have failed just when they got its order."""
        self._busy: dict[Task, list[Span]] = {}
        for _ in range(ROUNDS_MAX):
            before = [one.free for one in self.all_duties()]
            self.stranded = {one: self._stranded(one) for one in self.all_duties()}
            self._busy = {task: self._busy_spans(task) for task in tasks}
            for duty in self.all_duties():
                duty.blocks = [span for one in duty.machines for span in self._blocks(duty, one)]
                duty.limit = self._limit_after_reboots(duty)
                holders = self._other_runs(duty) if duty.task.job.has("lock") and not duty.machines else []
                unlocked = fleet.decided(end_of_wait(duty.due.end, holders))
                duty.free = min((self._free(duty, one) for one in duty.machines), default=unlocked)
            if before == [one.free for one in self.all_duties()]:
                break

    def all_duties(self) -> list[Duty]:
        return [one for duties in self.duties.values() for one in duties]

    def rivals(self, task: Task) -> list[Task]:
        """Return the other tasks of a job. Those of a standalone job on other machines are none."""
        others = [one for one in self.tasks if one.job is task.job and one is not task]
        others = [one for one in others if one.legs or one.is_required or one.time != task.time]  # else it is this one
        return [one for one in others if not (task.is_local and one.is_local) or one.machines == task.machines]

    def busy(self, task: Task) -> list[Span]:
        """Return when a task was possibly in progress."""
        return self._busy[task]

    def known_busy(self, task: Task) -> list[Span]:
        """Return when the cluster can have known that a task was in progress. A silent machine proves nothing."""
        fleet, known = self.fleet, {}
        for leg in (leg for leg in task.legs if not leg.may_continue and not task.job.has("reboots")):
            process = leg.last.process
            end = moment(process.ended)
            if not touches_any(Span(process.ended, leg.last.reported), fleet.outages("", "losing packets")):
                detected = [away.start + DETECTION for away in fleet.away(process.machine) if away.touches(end)]
                known[process.at] = max([process.ended, *detected])
        return [Span(span.start, min(span.end, known.get(span.start, inf))) for span in self._busy[task]]

    def unreported(self, task: Task) -> list[Span]:
        """Return when a task was possibly open on a machine that could not report its end."""
        machines = {attempt.machine for attempt in task.attempts}
        machines |= {machine for duty in self.duties[task] for machine, _ in self.stranded[duty]}
        silences = (span for machine in sorted(machines) for span in self.fleet.unreachable(machine))
        return [silence for silence in silences if touches_any(silence, self._busy[task])]

    def open(self, task: Task) -> Span:
        """Return the longest period in which a task can have been waiting or running."""
        ends = [one.wait.end for one in self.duties[task]] + [one.end for one in self._busy[task]]
        return Span(task.due.start, max([task.due.end, *ends]))

    def lock_holders(self, job: Job) -> list[Span]:
        sharing = [one for one in self.tasks if one.job is not job and one.job.has("lock") and job.has("lock")]
        return [span for one in sharing for span in self._busy[one]]

    def may_be_lost_unseen(self, duty: Duty) -> bool:
        """Whether a duty can have become lost on a machine that never started it."""
        job = duty.task.job
        return any(loss_of(job, self.fleet, machine, span) for machine, span in self.stranded[duty])

    def _limit(self, duty: Duty) -> float:
        job = duty.task.job
        pauses = [*job.possibly_paused, *(span for one in duty.machines for span in self.fleet.paused(one))]
        pauses *= duty.task.kind == "child"
        if job.concurrency in ("queue", "forbid") and duty.task.kind in ("child", "manual"):  # "queued child"
            pauses += [Span(one.process.at, one.reported) for task in self.rivals(duty.task) for one in task.attempts]
        at = end_of_wait(duty.due.end, pauses) + job.deadline
        at = end_of_wait(at, job.possibly_paused)  # nothing is given up while the cluster is paused
        return max(
            [self.fleet.decided(at), *(self.fleet.reported(one, at) for one in duty.machines if duty.task.is_local)]
        )

    def _limit_after_reboots(self, duty: Duty) -> float:
        """The time for which a reboot is in the way does not count against the deadline."""
        limit = self._limit(duty)
        reboots = [span for machine in duty.machines for span in self._reboots(duty, machine)]
        for span in sorted(reboots, key=lambda span: span.start):
            if span.touches(Span(duty.due.start, limit)):
                limit += span.end - max(span.start, duty.due.start)
        return limit

    def _stranded(self, duty: Duty) -> list[tuple[str, Span]]:
        if duty.task.is_local and duty.kind == "start":
            return []
        wait = duty.wait
        machines = duty.task.candidates(self.fleet, wait) if duty.task.count else duty.machines
        return [
            (machine, silence)
            for machine in machines
            for silence in self.fleet.silences(machine)
            if silence.touches(wait)
            and not self.fleet.is_offline(machine, Span(wait.start, min(wait.end, silence.end - RECOVERY - SLACK - 1)))
        ]

    def _busy_spans(self, task: Task) -> list[Span]:
        spans = [
            Span(one.process.at, one.reported if one is leg.last and leg.may_continue else one.end.end)
            for leg in task.legs
            for one in leg.attempts
        ]
        spans += [Span(one.returned, one.reported) for one in task.attempts if one.returned < inf]
        for duty in self.duties[task]:
            spans += [Span(max(duty.due.start, span.start), span.end) for _, span in self.stranded[duty]]
            if duty.previous:
                spans.append(Span(duty.previous.end.start, duty.wait.end))
        return spans

    def _free(self, duty: Duty, machine: str) -> float:
        blocks = self._blocks(duty, machine)
        obstacles = [
            *blocks,
            *self._other_runs(duty),
            *(span for _, span in self.stranded[duty] if duty.task.count),
        ]
        obstacles += duty.task.job.excluded * duty.task.job.has_conditions  # "conditions in a blackout"
        free = end_of_wait(duty.due.end, obstacles)
        if touches_any(Span(duty.due.start, free), blocks):
            obstacles += self._earlier_late_runs(duty, machine)
            obstacles += duty.task.job.excluded
        may_wake_another = duty.task.count and not all(map(self.fleet.sleeps, duty.machines))  # "one machine is woken"
        if duty.task.job.has("wake") and not may_wake_another:
            obstacles = self._with_waking(duty, machine, obstacles)
        return end_of_wait(duty.due.end, obstacles)

    def _blocks(self, duty: Duty, machine: str) -> list[Span]:
        """Return when a machine, a condition or a pause can have held a duty back."""
        task, job, fleet = duty.task, duty.task.job, self.fleet
        pauses = [*job.possibly_paused, *fleet.paused(machine)]
        pauses += fleet.paused(duty.previous.machine) if duty.previous else []  # also for a retry that could move
        if task.is_local and duty.kind == "start":
            return [*padded(fleet.outages(machine, *STOPPED), RECOVERY), *job.possible_on(machine, pauses)]
        spans = [span for one in (machine, *job.needs) for span in fleet.unreachable(one)]
        spans += pauses * (task.kind != "manual" or duty.kind != "start")
        spans += padded(fleet.outages(machine, "unready"), MINUTE) * job.has("only_if")
        spans += _minutes_after_checks(task, machine) * bool(task.count)
        if job.has("container"):
            spans += padded(fleet.outages(machine, "without the container"), MINUTE)
        if job.has("container"):  # a fault can hide the container until the next inquiry
            spans += padded(
                (span for one in task.candidates(fleet, duty.due) for span in fleet.unreachable(one)), MINUTE
            )
        if task.count:  # the machine can have lost its tag
            tagged = [Span(-inf, -inf), *fleet.selected(machine, job.selector), Span(inf, inf)]
            spans += [Span(one.end, later.start) for one, later in pairwise(tagged) if one.end < later.start]
        if job.has("reboots"):
            spans += padded((span for one in fleet.names for span in fleet.unreachable(one)), DETECTION)
        return spans + self._reboots(duty, machine)

    def _reboots(self, duty: Duty, machine: str) -> list[Span]:
        """Return when the reboot of a machine that a duty needs can have held it back: "reboot in the way"."""
        task, job, fleet, spans = duty.task, duty.task.job, self.fleet, []
        for other in self.tasks:
            if (
                other.job.has("reboots")
                and other is not task
                and {machine, *job.needs} & set(other.candidates(fleet, other.due))
            ):
                spans += [self.open(other)] if other.job is not job else self._busy[other]
        return spans

    def _other_runs(self, duty: Duty) -> list[Span]:
        """Return when other processes can have kept a duty from its lock or its turn."""
        task, job = duty.task, duty.task.job
        is_lone_retry = duty.previous and job.concurrency != "allow"  # "retry waits for other machines"
        spans = self.lock_holders(job)
        for other in self.rivals(task):
            replaces = job.concurrency == "replace" and other.due.start <= task.due.end  # only a previous run
            replaces &= not job.has_conditions or any(one.process.at < task.due.start for one in other.attempts)
            if job.has("lock", "max_parallel") or (job.concurrency != "allow" and not replaces) or is_lone_retry:
                spans += self._busy[other]
                spans += [self.open(other)] * (job.concurrency != "allow" and job.has_conditions and bool(other.legs))
            elif replaces:  # the previous run must be killed first
                spans += [span for one in other.attempts for span in self.fleet.unreachable(one.machine)]
                spans += [span for one in self.duties[other] for _, span in self.stranded[one]]
            if replaces:
                spans += self._before_replacing(duty, other)
                spans += [
                    Span(one.process.at, one.reported) for one in other.attempts if one.process.at >= task.due.start
                ]
        if job.has("max_parallel", "reboots") or is_lone_retry:  # "rollout's turn"
            spans += self._other_legs(duty)
        if job.has("reboots"):  # a voter also waits for the reboots of other runs of its own job
            spans += [span for one in self.tasks if one is not task for span in self._busy[one]]
        return spans

    def _before_replacing(self, duty: Duty, previous: Task) -> list[Span]:
        """Return when a duty can have waited although its job has `concurrency: replace`."""
        is_late = any(touches_any(duty.due, self.fleet.silences(one)) for one in duty.machines)
        return self._busy[previous] * (is_late and not duty.task.job.has_conditions)  # "catching up replaces nothing"

    def _other_legs(self, duty: Duty) -> list[Span]:
        attempts = [one for leg in duty.task.legs if leg is not duty.leg for one in leg.attempts]
        others = [one for one in self.duties[duty.task] if one is not duty]
        return [
            *(Span(one.process.at, one.reported) for one in attempts),
            *(span for one in others for _, span in self.stranded[one]),
            *(Span(one.previous.end.start, one.wait.end) for one in others if one.previous and one.leg is not duty.leg),
        ]

    def _earlier_late_runs(self, duty: Duty, machine: str) -> list[Span]:
        """The late runs of a machine start in the order of their times: "late runs in order"."""
        return [
            Span(one.due.start, max([one.wait.end, *(span.end for span in self._busy[one.task])]))
            for one in self.all_duties()
            if one.task is not duty.task and machine in one.machines
            if one.task.due.start <= duty.due.end and touches_any(one.wait, one.blocks)
        ]

    def _with_waking(self, duty: Duty, machine: str, obstacles: list[Span]) -> list[Span]:
        """A machine that sleeps is in the way only until it has been woken. The job's own machine comes first."""
        fleet, wakeable = self.fleet, []
        for one in (machine, *duty.task.job.needs):
            asleep = fleet.outages(one, "asleep", "off") if fleet.sleeps(one) else []
            is_cut = [
                span for span in asleep if touches_any(span, [*fleet.outages(one, "cut off"), *fleet.paused(one)])
            ]
            wakeable.append([span for span in padded(asleep, RECOVERY) if not touches_any(span, is_cut)])
        firm = [one for one in obstacles if not any(one in spans for spans in wakeable)]
        at = duty.due.end
        for spans in wakeable * 2:
            at = end_of_wait(at, firm)
            for one in spans:
                if one.touches(Span(at, at)):
                    at = min(max(at, one.end), max(at, one.start + DETECTION) + WAKING + RECOVERY)
        return [*firm, Span(-inf, at)]


def _minutes_after_checks(task: Task, machine: str) -> list[Span]:
    """A run with a choice checks each machine in turn, and repeats a failed check a minute after the last of them."""
    first: dict[str, float] = {}
    for check in task.job.checks:
        if check.run in task.runs and check.result == "failed":
            first.setdefault(check.machine, check.at)
    return [Span(at, at + MINUTE) for at in first.values() if at > first.get(machine, inf)]
