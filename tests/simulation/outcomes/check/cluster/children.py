"""The runs that the user expects of a child job, and those that the results of its parents allow."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf

from tests.simulation.outcomes.check.cluster.fleet import Fleet
from tests.simulation.outcomes.check.cluster.jobs import Job
from tests.simulation.outcomes.check.cluster.results import Result, Trigger
from tests.simulation.outcomes.check.cluster.spans import surrounded
from tests.simulation.outcomes.check.cluster.tasks import Task, by_run, is_child, logical_time
from tests.simulation.outcomes.check.rounds import Rounds
from tests.simulation.outcomes.check.stand_ins import Assumption, next_forbidden_time
from tests.simulation.outcomes.check.timeline import SLACK, Span, moment, touches_any
from tests.simulation.outcomes.check.verdict import Verdict
from tests.simulation.outcomes.record import Process, Record, first_name

Run = list[Process]

WANTED = {"success": {"success"}, "failure": {"failure"}, "always": {"success", "failure"}}
"""The results that start a child, by its `when`."""


class Children:
    def __init__(
        self, job: Job, parents: list[Task], fleet: Fleet, record: Record, verdict: Verdict, assumption: Assumption
    ) -> None:
        """`parents` are the tasks of the job's parents."""
        self._job, self._fleet, self._ended, self._verdict = job, fleet, record.ended, verdict
        self._results = [
            Result(task, [one for one in parents if one.job is task.job], fleet, is_whole=not job.has("on_parent"))
            for task in parents
        ]
        self._runs = by_run([one for one in record.processes if one.job == job.name and is_child(one)])
        self._wanted = WANTED[job.options.get("when", "success")]
        self._assumption = assumption

    def tasks(self) -> Iterator[Task]:
        if len(self._job.parents) > 1:
            yield from self._rounds(self._job.rounds())
            return
        for result in self._results:
            runs = [run for run in self._runs if self._cause_of(run) is result]
            self._check_triggered(result, runs)
            yield from self._after(result, runs)

    def _cause_of(self, run: Run) -> Result | None:
        """A ping, and a run of the parent that has started no process, are known only by their time."""
        variables, time = run[0].variables, logical_time(run[0])
        own = [one for one in self._results if one.task.job.name == first_name(variables["MESHCRON_PARENT"])]
        found = [one for one in own if variables["MESHCRON_PARENT_RUN"] in one.task.runs]
        found += [one for one in own if one.task.job.is_monitor and 0 <= time - one.task.time <= SLACK]
        found += [one for one in own if not one.task.legs and time == one.task.time and one.possible(run[0].at)]
        found += [one for one in own if not one.task.legs and 0 < time - one.task.time <= one.task.leeway]
        return found[0] if found else None

    def _triggers(self, result: Result) -> list[Trigger]:
        triggers = [one for one in result.triggers() if one.result in self._wanted]
        if "failure" in self._wanted and result.may_be_lost:  # the loss can have triggered it, before the late result
            triggers = [one._replace(due=Span(result.earliest_end(), one.due.end)) for one in triggers[-1:]]
        if self._job.has("on_parent") and (result.late_results() or result.absent):
            return [one for one in triggers if one.result == "success"]  # the machines of a failure are unknown
        return triggers

    # One parent

    def _check_triggered(self, result: Result, runs: list[Run]) -> None:
        name, time = self._job.name, result.task.time
        if not all(result.possible(run[0].at) & self._wanted for run in runs):
            self._verdict.violate("condition", name, time, "its parent has not triggered it")
        if len(runs) > result.starts_max():
            self._verdict.violate("twice", name, time)
        elif len(runs) > 1:
            self._verdict.allow("children start again")

    def _after(self, result: Result, runs: list[Run]) -> Iterator[Task]:
        """Each trigger demands a run. The other runs are tasks too, because they can be in the way."""
        triggers, spare = self._triggers(result), list(runs)
        for trigger in reversed(triggers):
            fitting = [one for one in spare if one[0].at >= trigger.due.start]
            run = fitting[-1 if trigger.result == "success" else 0] if fitting else []
            spare = [one for one in spare if one is not run]
            task = self._task(result, trigger.due, [leg.last.machine for leg in trigger.legs])
            if self._job.has("on_parent"):
                ends = {leg.last.machine: leg.last.process.ended for leg in trigger.legs}
                task.done = [one.machine for other in spare for one in other if one.at >= ends.get(one.machine, inf)]
            yield task.add(self._fleet, run)
        if result.late_results():  # such as a failure on a sleeping machine, after a success on the others
            may_be_unseen = self._was_wanted(result, inf)
        else:
            may_be_unseen = not (triggers or spare) and result.possible(inf) & self._wanted
        for run in [*spare, []] if may_be_unseen else spare:
            known = max((one.due.end for one in triggers), default=result.latest_end())
            latest = run[0].at if run else min(known, self._ended)
            machines = list(dict.fromkeys([one.machine for one in result.task.attempts] + result.absent))
            machines += [one for one in result.lost_unseen if one not in machines]
            task = self._task(result, Span(min(result.earliest_end(), latest), latest), machines)
            task.is_required = False
            yield task.add(self._fleet, run)

    def _task(self, result: Result, due: Span, machines: list[str]) -> Task:
        inherited = machines if self._job.has("on_parent") else None
        parent = result.task
        task = Task(self._job, parent.time, "child", due, inherited, is_by_request=parent.is_by_request)
        task.request_wait = parent.request_wait
        task.is_after_stray_ping = parent.is_after_stray_ping or _may_be_stray_ping(result)
        return task

    # Several parents

    def _rounds(self, rounds: Rounds) -> Iterator[Task]:
        """Each round is judged by itself, because nothing that happens in one may affect another."""
        begins = {
            one: rounds.begin_of(_next_time(one) if self._is_stand_in(one, rounds) else one.time)
            for one in self._results
        }
        for begin in sorted(set(begins.values())):
            results = [one for one in self._results if begins[one] == begin]
            runs = [run for run in self._runs if rounds.begin_of(logical_time(run[0])) == begin]
            self._check_round(results, runs)
            due = self._completion(results)
            if due and len(results) == len(self._job.parents) and not any(one.late_results() for one in results):
                task = Task(self._job, max(one.time for one in results), "child", due)
                task.is_after_stray_ping = any(map(_may_be_stray_ping, results))
                yield task.add(self._fleet, runs[0] if runs else [])
            else:
                yield from self._uncertain(results, runs, due)

    def _check_round(self, results: list[Result], runs: list[Run]) -> None:
        """Each run needs a result of its own from each parent."""
        for number, run in enumerate(runs):
            for parent, own in self._by_parent(results).items():
                count = sum(1 + one.late_results() for one in own if self._was_wanted(one, run[0].at))
                if count <= number:
                    rule = "twice" if count else "mixed"
                    self._verdict.violate(rule, self._job.name, logical_time(run[0]), f"without {parent}")
        for run in runs:
            self._check_newest(results, run)

    def _check_newest(self, results: list[Result], run: Run) -> None:
        """A parent's run that had begun before the round could be complete replaces the earlier results."""
        wanted = self._by_parent([result for result in results if self._was_wanted(result, run[0].at)])
        if not all(wanted.values()):
            return
        complete = max(min(result.earliest_end() for result in own) for own in wanted.values())
        for result in results:
            task = result.task
            is_newer = all(other.time < result.time for other in wanted[task.job.name])
            has_begun = any(attempt.process.at + SLACK < complete for attempt in task.attempts)
            may_be_unknown = task.is_local or result.may_be_lost or result.late_results()
            if is_newer and has_begun and not may_be_unknown and _next_time(result) is None:
                self._verdict.violate("outdated", self._job.name, logical_time(run[0]), task.job.name)

    def _completion(self, results: list[Result]) -> Span | None:
        """Return when each parent's newest run had certainly triggered the child. Disabling it discards the results."""
        firsts, parents = [], []
        for own in self._by_parent(results).values():
            displaced = set(map(_next_time, own))
            runs = [result for result in own if result.task.legs or result.time not in displaced]
            dues = {result: [trigger.due for trigger in self._triggers(result)] for result in runs}
            if not any(dues.values()):
                return None
            firsts.append(min(due for some in dues.values() for due in some))
            parents.append(dues)
        complete = max(due.end for due in firsts)
        ends = [complete]
        for dues in parents:
            # A run that is requested later holds up nothing.
            relevant = [result for result in dues if result.task.due.start <= complete + SLACK]
            last = max(relevant, key=lambda result: result.time)
            if not dues[last]:
                return None
            ends.append(min(dues[last]).end)
        due = Span(max(first.start for first in firsts), max(ends))
        if due.end > complete and any(not self._triggers(result) for result in results):
            return None  # that run can have failed while the child was waiting
        is_discarded = touches_any(Span(min(firsts).start, due.end), [*self._job.disabled, *self._job.deleted])
        return None if is_discarded else due

    def _uncertain(self, results: list[Result], runs: list[Run], due: Span | None) -> Iterator[Task]:
        """The record does not show which results have started the child, as after a lost run or a manual one."""
        wanted = [one for one in results if self._was_wanted(one, inf)]
        by_parent = self._by_parent(wanted).values()
        if not all(by_parent):
            return
        earliest = max(min(one.earliest_end() for one in own) for own in by_parent)
        time = max(one.time for one in wanted)
        for run in runs:
            span = Span(min(earliest, run[0].at), run[0].at)
            yield Task(self._job, logical_time(run[0]), "child", span, is_required=False).add(self._fleet, run)
        if due and not runs:
            yield Task(self._job, time, "child", Span(min(earliest, due.start), due.end))
        latest = min(max(one.latest_end() for one in wanted), self._ended)
        yield Task(self._job, time, "child", Span(min(earliest, latest), latest), is_required=False)

    def _by_parent(self, results: list[Result]) -> dict[str, list[Result]]:
        return {name: [one for one in results if one.task.job.name == name] for name in self._job.parents}

    def _was_wanted(self, result: Result, until: float) -> bool:
        """Whether a result can have triggered the child by a time. A late result can have changed it since."""
        ends = [one.process.ended for one in result.task.attempts if one.process.ended < until]
        return any(result.possible(at) & self._wanted for at in (*ends, until))

    # "manual run counts for the next time"

    def _is_stand_in(self, result: Result, rounds: Rounds) -> bool:
        time, begin = _next_time(result), rounds.begin_of(result.time)
        if time is None or rounds.begin_of(time) == begin:
            return False
        candidates = [one for one in self._results if _may_count(one, begin, rounds) and self._may_trigger(one)]
        if result not in candidates or self._completes_own_round(result, candidates):
            return False
        processes = [Span(one.process.at, one.process.ended) for one in result.task.attempts]
        is_running = result.task.kind == "manual" and not result.may_be_lost and surrounded(moment(time), processes)
        runs = [run for run in self._runs if rounds.begin_of(logical_time(run[0])) == begin]
        if is_running and self._lacks_a_partner(result, candidates, runs):
            return True
        return self._assumption.is_stand_in(self._job.name, result.task.job.name, result.time)

    def _may_trigger(self, result: Result) -> bool:
        """Only a late result can change. Any other must be wanted in the end."""
        return self._was_wanted(result, inf) if result.late_results() else bool(result.possible(inf) & self._wanted)

    def _completes_own_round(self, result: Result, candidates: list[Result]) -> bool:
        """Whether each other parent had certainly triggered the child in a round, and the result's own job had not."""
        others = [one for one in candidates if one is not result]
        if any(one.task.job is result.task.job for one in others):
            return False
        waiting = [one for one in others if _next_time(one) is None and one.latest_end() < result.earliest_end()]
        return self._completion([*waiting, result]) is not None

    def _lacks_a_partner(self, result: Result, candidates: list[Result], runs: list[Run]) -> bool:
        """Whether another parent never triggers the child in a round, apart from results that go with earlier ones."""
        used = sum(run[0].at < result.earliest_end() for run in runs)
        earlier = [one for one in candidates if one.task.job is result.task.job and one.time < result.time]
        if any(self._triggers(one) and _next_time(one) is None for one in earlier):
            used = max(used, 1)  # the round already has a result of this job, even if it still waits for another
        return any(
            sum(1 + one.late_results() for one in own) <= used
            for parent, own in self._by_parent(candidates).items()
            if parent != result.task.job.name
        )


def _next_time(result: Result) -> int | None:
    """Return the time for which a result is possibly a stand-in."""
    task = result.task
    time = next_forbidden_time(task.job.options, result.time)
    if time is None or not task.is_by_request or task.job.has("jitter"):
        return None
    return time if time <= result.latest_end() + SLACK else None


def _may_count(result: Result, begin: int, rounds: Rounds) -> bool:
    """Whether a result possibly counts for a round."""
    return any(time is not None and rounds.begin_of(time) == begin for time in (result.time, _next_time(result)))


def _may_be_stray_ping(result: Result) -> bool:
    job = result.task.job
    return job.is_monitor and touches_any(result.task.due, [*job.excluded, *job.disabled, *job.possibly_paused])
