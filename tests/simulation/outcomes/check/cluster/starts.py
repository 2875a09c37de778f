"""The rules for the processes that have started: none runs twice, on a wrong machine, or against its conditions."""

from __future__ import annotations

from itertools import pairwise

from tests.simulation.outcomes.check.cluster.duties import Duty, is_ready
from tests.simulation.outcomes.check.cluster.excuses import kills_of, replacements
from tests.simulation.outcomes.check.cluster.fleet import STOPPED
from tests.simulation.outcomes.check.cluster.legs import Attempt
from tests.simulation.outcomes.check.cluster.spans import DETECTION, RECOVERY, padded, surrounded
from tests.simulation.outcomes.check.cluster.tasks import Task, logical_time
from tests.simulation.outcomes.check.cluster.waits import Waits
from tests.simulation.outcomes.check.timeline import SLACK, Span, end_of_wait, moment, touches_any
from tests.simulation.outcomes.check.verdict import Verdict
from tests.simulation.outcomes.clock import rfc3339
from tests.simulation.outcomes.record import Record


class Starts:
    def __init__(self, record: Record, waits: Waits, verdict: Verdict) -> None:
        self._record, self._waits, self._fleet, self._verdict = record, waits, waits.fleet, verdict

    def check(self) -> None:
        expected = {one.process for task in self._waits.tasks for one in task.attempts}
        for one in self._record.processes:
            if one not in expected and one.machine:
                self._verdict.violate("unwanted", one.job, logical_time(one), "no run is due for this time")
        for task in (one for one in self._waits.tasks if not one.job.is_monitor):
            self._check_once(task)
            for attempt in task.attempts:
                self._check_date(task, attempt)
                self._check_conditions(task, attempt)
                self._check_stop(task, attempt)
        for duty in (one for one in self._waits.all_duties() if one.process):
            self._check_machine(duty)
            self._check_wanted(duty)
            if duty.kind == "start" and duty.task.kind != "manual":
                self._check_catching_up(duty)

    def _violate(self, rule: str, task: Task, detail: str = "") -> None:
        self._verdict.violate(rule, task.job.name, task.time, detail)

    def _check_once(self, task: Task) -> None:
        """A task is one run, on no more machines than it asks for. Only a failed or lost attempt is repeated,
        and a lost one only until its success is known."""
        if len(task.runs) > 1 or len(task.legs) > (task.count or len(self._fleet.names)):
            self._violate("twice", task)
        for leg in task.legs:
            for attempt, following in pairwise(leg.attempts):
                ordered = self._fleet.reported(following.machine, attempt.reported)
                is_done = attempt.result == "success" and ordered + SLACK < following.process.at
                if is_done or not (leg.may_retry(attempt) or leg.may_rerun(attempt)):
                    self._violate("twice", task, f"again after {attempt.machine}")

    def _check_date(self, task: Task, attempt: Attempt) -> None:
        process = attempt.process
        time = logical_time(process)
        found = process.variables["MESHCRON_LOGICAL_TIME"], process.variables["MESHCRON_LOGICAL_DATE"]
        is_after_ping = task.is_after_stray_ping or (not task.is_required and task.kind == "child")
        leeway = SLACK if is_after_ping else task.leeway
        if found != (rfc3339(time), rfc3339(time)[:10]) or not 0 <= time - task.time <= leeway:
            self._violate("date", task)

    def _check_machine(self, duty: Duty) -> None:
        task, job, machine = duty.task, duty.task.job, duty.process.machine
        if machine not in task.candidates(self._fleet, Span(task.due.start, duty.process.at)):
            self._violate("machine", task, machine)
        if duty.kind != "retry" or duty.previous.loss or job.has("container"):
            return
        span = Span(duty.previous.process.ended, duty.process.at)
        if machine != duty.previous.machine and not job.has("retry_on") and job.matches(duty.previous.machine, span):
            self._violate("machine", task, f"the retry moved to {machine}")
        used = {one.machine for one in task.attempts}
        others = [one for one in duty.machines if one not in used and is_ready(task, self._fleet, one, span)]
        failed = [one for one in task.attempts if one.result == "failed"]  # several retries can compete for a machine
        if machine == duty.previous.machine and job.has("retry_on") and others and (task.count < 2 or len(failed) < 2):
            self._violate("machine", task, f"the retry stayed on {machine}")

    def _check_conditions(self, task: Task, attempt: Attempt) -> None:
        """All conditions hold when the command starts."""
        job, fleet, process = task.job, self._fleet, attempt.process
        start = moment(process.at)
        for one in job.needs:
            if fleet.is_offline(one, start):
                self._violate("condition", task, f"{one} is offline")
        if job.has("container") and surrounded(start, fleet.outages(process.machine, "without the container")):
            self._violate("condition", task, f"{process.machine} lacks the container")
        if job.has("only_if"):
            own = [one for one in self._record.checks if (one.run, one.machine) == (process.run, process.machine)]
            since = max(
                (
                    one.process.at
                    for one in task.attempts
                    if one.machine == process.machine and one.process.at < process.at
                ),
                default=task.due.start - SLACK,
            )
            results = [one.result for one in own if since <= one.at <= process.at]
            if results[-1:] != ["success"] or (
                job.has("otherwise")
                and "failed" in results
                and not touches_any(Span(since, process.at), fleet.unreachable(process.machine))
            ):
                self._violate("condition", task, f"its check has not passed on {process.machine}")

    def _check_wanted(self, duty: Duty) -> None:
        """A process starts no earlier than it is due, and not after the user has stopped its run."""
        task, job, process = duty.task, duty.task.job, duty.process
        machine, start = process.machine, moment(process.at)
        pauses = job.certain_on(machine, [*job.paused, *self._fleet.paused(machine)])
        stops = job.certain_on(machine, [*job.disabled, *job.deleted])
        is_heard = not touches_any(Span(duty.due.start, process.at), self._fleet.unreachable(machine))
        is_learned = is_heard or not task.is_local
        if process.at < duty.due.start - 1:
            self._violate("condition", task, f"its {duty.kind} is early")
        skipping = job.paused if task.count else pauses  # a run with a choice can wait for another machine
        is_stopped = surrounded(task.due, [*stops, *job.excluded, *skipping * (task.kind == "scheduled")])
        if duty.kind == "start" and task.kind != "manual" and is_learned and is_stopped:
            self._violate("unwanted", task, "it was due while the job was stopped")
        if is_heard and (duty.kind != "start" or task.kind != "manual") and surrounded(start, pauses):
            self._violate("unwanted", task, f"its {duty.kind} ignores a pause")
        killed = [one.at for one in job.requests("kill") if one.target in task.runs]
        cancelled = [*killed, *(one.start for one in (*job.disabled, *job.deleted) if not task.is_local)]
        for at in cancelled:
            is_waiting = (duty.previous.reported if duty.previous else task.due.end) + SLACK < at or at in killed
            if is_waiting and self._fleet.reported(machine, at) + SLACK < process.at and task.is_required:
                self._violate("unwanted", task, f"its {duty.kind} was cancelled")

    def _check_catching_up(self, duty: Duty) -> None:
        """A late run starts only within its deadline, and as far as `catch_up` and `concurrency` allow."""
        task, job, fleet, process = duty.task, duty.task.job, self._fleet, duty.process
        is_extended = job.has("max_parallel") or any(one.job.has("reboots") for one in self._waits.tasks)
        is_paused_child = task.kind == "child" and touches_any(
            duty.wait, [*job.possibly_paused, *fleet.paused(process.machine)]
        )
        is_rerun = job.has("on_lost") and self._waits.may_be_lost_unseen(duty)  # it has a deadline of its own
        if process.at > duty.deadline.end + SLACK and not is_rerun and not is_extended and not is_paused_child:
            previous = [span for one in self._waits.rivals(task) for span in self._waits.busy(one)]
            if task.kind == "child" and job.concurrency in ("queue", "forbid") and touches_any(task.due, previous):
                self._verdict.allow("queued child")
            else:
                self._violate("condition", task, "after its start deadline")
        absences = fleet.outages(process.machine, *STOPPED) if task.is_local else fleet.offline(process.machine)
        for absence in (
            one for one in absences if one.surrounds(task.due) and one.end <= process.at and not task.count
        ):
            if job.catch_up == "skip" and job.has("at") and task.is_local:
                self._verdict.allow("one-shot job starts late")
            elif (
                job.catch_up == "skip"
                and not job.has("wake", "max_parallel", "lock")
                and job.concurrency != "queue"
                and absence.end - task.due.end > DETECTION + SLACK
            ):
                self._violate("unwanted", task, "it catches up despite catch_up: skip")
            newer = [
                one for one in self._waits.rivals(task) if one.due.start > task.due.end and absence.surrounds(one.due)
            ]
            if (
                job.catch_up == "latest"
                and any(one.kind == task.kind and one.leg_on(process.machine) for one in newer)
                and not job.has("lock", "max_parallel")
            ):
                self._violate("unwanted", task, "it catches up although a newer run does")
        for other in self._waits.rivals(task) if job.concurrency == "forbid" else ():
            disturbances = [*duty.blocks, *job.deleted, *self._waits.unreported(other)]
            is_undisturbed = not touches_any(Span(other.due.start, process.at), disturbances)
            running = [
                Span(one.process.at, one.end.start)
                for one in other.attempts
                if not fleet.sleeps(one.machine) and (not task.is_local or one.machine == process.machine)
            ]
            if is_undisturbed and surrounded(task.due, running) and not (job.is_standalone and not task.is_local):
                self._violate("unwanted", task, "it was due during another run")

    def _check_stop(self, task: Task, attempt: Attempt) -> None:
        """A process is stopped by its timeout and by `kill`, and by nothing else but a replacement."""
        job, fleet, process = task.job, self._fleet, attempt.process
        machine, ended = process.machine, min(process.ended, self._record.ended)
        if job.has("timeout") and not job.has("reboots"):
            timeout, stopped = job.options["timeout"], padded(fleet.outages(machine, "off", "asleep"), RECOVERY)
            awake = fleet.awake_seconds(machine, Span(process.at, ended))
            if (
                awake > timeout + SLACK
                and ended > end_of_wait(process.at + timeout + ended - process.at - awake, stopped) + SLACK
            ):
                self._violate("unstopped", task, "at its timeout")
            if (
                process.result == "killed"
                and attempt.result == "failed"
                and fleet.sleeps(machine)
                and awake < timeout - 1
                and not self._stops(task)
            ):
                self._violate("killed", task, "its timeout counts sleep")
        for one in job.requests("kill"):
            if (
                one.target == process.run
                and ended > max(process.at, fleet.reported(machine, one.at)) + SLACK
                and not attempt.loss
            ):
                self._violate("unstopped", task, "by kill")
        stops = [Span(one.start, fleet.reported(machine, one.end)) for one in self._stops(task)]
        if attempt.result == "killed" and not attempt.loss and not touches_any(moment(ended), stops):
            self._violate("killed", task, machine)

    def _stops(self, task: Task) -> list[Span]:
        return [*map(moment, kills_of(self._waits, task)), *replacements(self._waits, task)]
