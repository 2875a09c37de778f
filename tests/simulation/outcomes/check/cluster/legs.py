"""Groups the processes of a run into legs. A *leg* is the work for one machine: a first attempt and its repetitions."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from tests.simulation.outcomes.check.cluster.fleet import Fleet
from tests.simulation.outcomes.check.cluster.jobs import HOUR, Job
from tests.simulation.outcomes.check.cluster.spans import DETECTION, MINUTE, RECOVERY, surrounded
from tests.simulation.outcomes.check.timeline import SLACK, Span, moment, touches_any
from tests.simulation.outcomes.record import Process

REBOOT_AFTER_FAILURE = 70 * MINUTE / 60


@dataclass(eq=False)
class Attempt:
    """A process, and what the cluster can know of it."""

    process: Process
    result: str
    """As for the process, but `failed` after its timeout or a shutdown."""
    reported: float
    """By when the cluster knows its result."""
    loss: Span | None
    """When the cluster can have given it up, because its machine was silent."""
    is_given_up: bool
    """Whether that is certain."""
    returned: float = inf
    """From when it can be running again, because its machine has reported the process of the lost attempt."""

    @property
    def machine(self) -> str:
        return self.process.machine

    @property
    def end(self) -> Span:
        """When it has ended for the cluster, which can be before the process has."""
        earliest = min(self.process.ended, self.loss.start if self.loss else inf)
        return Span(earliest, self.loss.end if self.is_given_up else self.reported)

    @property
    def may_be_lost(self) -> bool:
        return self.result == "lost" or self.loss is not None


@dataclass(eq=False)
class Leg:
    job: Job
    attempts: list[Attempt]

    @property
    def first(self) -> Process:
        return self.attempts[0].process

    @property
    def last(self) -> Attempt:
        return self.attempts[-1]

    @property
    def has_succeeded(self) -> bool:
        return self.last.result == "success"

    def is_known_success(self, at: float) -> bool:
        return self.has_succeeded and self.last.reported <= at

    def failures(self, until: Attempt) -> int:
        return sum(one.result == "failed" for one in self.attempts[: self.attempts.index(until) + 1])

    def known_failures(self, until: Attempt) -> int:
        """An attempt that was repeated because it was lost uses up no retry, even if it turns out to have failed."""
        earlier = self.attempts[: self.attempts.index(until)]
        return self.failures(until) - sum(one.result == "failed" and self.may_rerun(one) for one in earlier)

    def may_retry(self, attempt: Attempt) -> bool:
        return attempt.result == "failed" and self.known_failures(attempt) <= self.job.options.get("retries", 0)

    def may_rerun(self, attempt: Attempt) -> bool:
        return attempt.may_be_lost and self.job.has("on_lost")

    @property
    def may_continue(self) -> bool:
        return self.may_retry(self.last) or self.may_rerun(self.last)


def legs_of(job: Job, fleet: Fleet, processes: list[Process], *, may_move: bool) -> list[Leg]:
    """With `may_move`, a later attempt can be on another machine."""
    legs: list[Leg] = []
    for process in processes:
        earlier = [
            one for one in legs if number_of(one.last.process) < number_of(process) and may_move and one.may_continue
        ]
        earlier = [one for one in earlier if one.last.end.start <= process.at]  # catching up also raises the number
        if len(legs) < job.count:  # it can be the rerun of an order that was lost before its start
            earlier = [one for one in earlier if not one.is_known_success(process.at)]
        same = [one for one in legs if one.last.machine == process.machine]
        # of several legs that can continue, the one that has waited longest does
        earlier.sort(
            key=lambda one: (
                number_of(one.last.process) != number_of(process) - 1,
                one not in same,
                one.is_known_success(process.at),
                one.last.end,
            )
        )
        attempt = _attempt(job, fleet, process)
        if found := earlier or same:
            found[0].attempts.append(attempt)
        else:
            legs.append(Leg(job, [attempt]))
    return legs


def loss_of(job: Job, fleet: Fleet, machine: str, span: Span, *, has_started: bool = False) -> Span | None:
    """Return when a run that a machine has in this period can become lost, if it can.

    That is after one to two minutes of silence. A run waits for a machine that sleeps, and may wait for an agent that
    was stopped cleanly.
    """
    for one in () if fleet.sleeps(machine) else fleet.silences(machine):
        if one.start <= span.end + 1 and one.end >= span.start and one.end - one.start >= MINUTE + RECOVERY / 2:
            latest = max(one.start, span.start + job.options.get("timeout", 0)) + DETECTION + 2 * MINUTE
            if job.waits_for_stopped_agent and touches_any(one, fleet.outages(machine, "stopped cleanly")):
                if has_started and fleet.is_announced(machine, one):
                    continue
                latest = max(latest, one.end)
            return Span(one.start + MINUTE - SLACK, fleet.decided(latest))
    return None


def number_of(process: Process) -> int:
    return int(process.variables["MESHCRON_ATTEMPT"])


def _wait_for_boot(job: Job, result: str) -> float:
    """Return how long the result of a command with `reboots` waits for a boot that does not come."""
    if result == "failed" and job.has("fail_on_output"):
        return job.options.get("timeout", HOUR)
    return REBOOT_AFTER_FAILURE if result in ("failed", "killed") else 0


def _attempt(job: Job, fleet: Fleet, process: Process) -> Attempt:
    machine, span, timeout = process.machine, Span(process.at, process.ended), job.options.get("timeout", inf)
    result, reported = process.result, fleet.reported(machine, process.ended)
    if result == "killed" and span.end - span.start >= timeout - 1:
        result = "failed"
    loss = loss_of(job, fleet, machine, span, has_started=True)
    if result == "interrupted":  # its agent reports that before the machine is off, unless it cannot reach the leader
        is_heard = not touches_any(moment(span.end), [*fleet.outages(machine, "cut off"), *fleet.leaderless])
        was_present = not touches_any(Span(span.start, span.end - SLACK - 1), fleet.silences(machine))
        result, loss = "lost" if job.has("reboots") else "failed", None if is_heard and was_present else loss
        if not job.has("reboots"):
            return Attempt(process, result, reported, loss, is_given_up=False)
    if job.has("reboots"):
        reported = fleet.reported(machine, process.ended + _wait_for_boot(job, result))
        is_overdue = reported >= process.at + timeout - SLACK
        loss = Span(min(process.at + timeout, process.ended), reported) if is_overdue or result == "lost" else loss
        return Attempt(process, "success" if result == "lost" else result, reported, loss, is_given_up=False)
    is_given_up = (
        bool(loss)
        and not job.is_standalone
        and surrounded(Span(min(span.end, loss.start), loss.end), fleet.away(machine))
    )
    is_given_up = is_given_up and not surrounded(moment(span.start), fleet.away(machine))
    returns = [one.end for one in fleet.away(machine) if loss and loss.start <= one.end <= process.ended]
    return Attempt(process, result, reported, loss, is_given_up, min(returns, default=inf))
