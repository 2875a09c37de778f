"""Finds the offline machines that the runs of jobs with `wake` need now or soon."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.catalog.waiting.store import may_move
from meshcron.core.clocks import ClusterClock
from meshcron.core.leader.job_guard import JobGuard
from meshcron.core.leader.placement.intents import IntentBuilder
from meshcron.core.leader.placement.selector import Candidate, matches
from meshcron.core.members.ring import Ring
from meshcron.domain.constants import MINUTE_US, SECOND_US
from meshcron.domain.model import Execution, Instant, tick_run_id

AHEAD_US = 3 * MINUTE_US
"""How long before a tick its machines are woken, so that they have time to boot."""

AROUND_SLEEP_US = 15 * SECOND_US
"""A machine that goes offline this close to the sleep of a run counts as having done so during it. Its `when_idle` may
have been ordered just before the run returned."""


class Demands:
    """The demands at one moment. A run that a pause, a blackout or a calendar holds back demands nothing."""

    def __init__(self, state: State, clock: ClusterClock, ring: Ring, intents: IntentBuilder, now: Instant) -> None:
        self._state = state
        self._intents = intents
        self._ring = ring
        self._now = now
        self._cluster_us = clock.cluster_us(now)
        self._wall_us = clock.wall_us(now)
        self._by_number = {candidate.number: candidate for candidate in intents.candidates}
        self._by_node = {candidate.node_id: candidate for candidate in intents.candidates}
        self._by_name = {member.name: self._by_number.get(number) for number, member in state.members.items()}

    def find(self, guard: JobGuard) -> dict[int, tuple[Candidate, list[str]]]:
        """Return each machine to wake with the ids of the runs that need it, by member number."""
        found: dict[int, tuple[Candidate, list[str]]] = {}
        for uid in sorted(self._state.wakes.jobs):
            for run_id, machine in guard.attempt(self._of_job, self._state.jobs[uid]) or ():
                found.setdefault(machine.number, (machine, []))[1].append(run_id)
        return found

    def _of_job(self, job: JobState) -> list[tuple[str, Candidate]]:
        return [*self._of_open(job), *self._of_waiting(job), *self._of_next_tick(job)]

    def _of_next_tick(self, job: JobState) -> Iterator[tuple[str, Candidate]]:
        tick = job.next_wall_us
        if not 0 < tick <= self._wall_us + AHEAD_US or self._intents.quiet.of_job(job, tick):
            return
        plan = self._intents.build(job, self._now, tick_wall_us=tick, due_cluster_us=0, trigger="schedule")
        run_id = tick_run_id(job.uid, job.epoch, tick)
        for candidate in self._offline(job, [self._by_number[number] for number in plan.targets]):
            if not self._intents.quiet.of_machine(candidate, tick):
                yield run_id, candidate

    def _of_open(self, job: JobState) -> Iterator[tuple[str, Candidate]]:
        """Find the machines that went offline after a run was ordered. Only a machine's pause holds that back."""
        for run in (self._state.open[id_] for id_ in sorted(job.open_ids)):
            if run.stop or (own := self._by_node.get(run.node_id)) is None:
                continue
            for candidate in self._offline(job, [own]):
                is_paused = run.trigger != "manual" and self._intents.quiet.of_machine(candidate, self._wall_us)
                if not is_paused and (candidate is own or self._left_while_inactive(candidate, run)):
                    yield run.run_id, candidate

    def _left_while_inactive(self, needed: Candidate, run: Execution) -> bool:
        """Whether a machine went offline before a run was due, or while the run was asleep.

        At any other time, the command may have powered it off.
        """
        heard_us = self._cluster_us - self._ring.silent_us(needed.node_id, self._now.boot_us)
        sleep = self._state.health.run(run.id).sleep
        if sleep and sleep[0] - AROUND_SLEEP_US <= heard_us <= sleep[1] + AROUND_SLEEP_US:
            return True
        return heard_us < run.due_cluster_us

    def _of_waiting(self, job: JobState) -> Iterator[tuple[str, Candidate]]:
        runs = [run for run in self._state.waiting_for(job.uid) if run.has_machine]
        quiet = self._intents.quiet
        is_held = runs and (self._state.paused or quiet.of_job(job, self._wall_us))
        for run in runs:
            own, is_manual = self._by_node.get(run.node_id), run.trigger == "manual"
            if own and own.failed and may_move(job, run):
                own = next(
                    (
                        candidate
                        for candidate in self._by_node.values()
                        if not candidate.failed and matches(job.job.tags, candidate)
                    ),
                    own,
                )
            if own is None or (not is_manual and (is_held or quiet.of_machine(own, self._wall_us))):
                continue
            for candidate in self._offline(job, [own]):
                if is_manual or not quiet.of_machine(candidate, self._wall_us):
                    yield run.run_id, candidate

    def _offline(self, job: JobState, targets: list[Candidate]) -> Iterable[Candidate]:
        """Return the offline machines of a run. Those in `needs` are woken only for a target that is online."""
        needed = (
            [self._by_name.get(name) for name in job.job.needs] if any(not target.failed for target in targets) else []
        )
        return (candidate for candidate in (*targets, *needed) if candidate and candidate.failed)
