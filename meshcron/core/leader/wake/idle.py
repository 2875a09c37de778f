"""Decides when a machine that a job has woken is idle, and tells it. The machine then runs its own `when_idle`."""

from __future__ import annotations

from collections.abc import Iterable

from meshcron.core.catalog.state import policy
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.effects import Send
from meshcron.core.leader.job_guard import JobGuard
from meshcron.core.leader.placement.intents import IntentBuilder
from meshcron.core.leader.placement.selector import Candidate, matches
from meshcron.core.leader.scheduling.scheduler import Scheduler
from meshcron.core.leader.wake import demands
from meshcron.core.leader.wake.woken import Woken
from meshcron.core.shared import Shared
from meshcron.core.turn import Turn
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Execution, Instant, Member
from meshcron.formats.ledger_messages import Fence
from meshcron.formats.messages import Idle
from meshcron.formats.pending import WaitingRun

VALID_US = 2 * SECOND_US
"""How long the message `Idle` is valid. By the time that a delayed one arrives, a run may have started."""

QUIET_PERIODS_MAX = 10
"""Through how many pauses, blackouts and calendar days a job's next run is searched for."""


class IdleWatch:
    """Watches the woken machines during one leader term. A new leader counts `idle_after` from its own start."""

    def __init__(self, shared: Shared, intents: IntentBuilder, scheduler: Scheduler, guard: JobGuard) -> None:
        self._guard = guard
        self._state = shared.state
        self._clock = shared.clock
        self._ledger = shared.ledger
        self._fencing = shared.runner.fencing
        self._intents = intents
        self._woken = Woken(shared)
        self._scheduler = scheduler
        self._used_boot_us: dict[int, int] = {}
        """The machines that have yet to run their command, by member number, and when each was last in use."""

    def on_executions_closed(self, executions: Iterable[Execution], now: Instant) -> None:
        """Note the runs that have ended. A short one starts and ends between two calls of `watch`."""
        for execution in executions if self._used_boot_us else ():
            if execution.started_wall_us and not execution.is_check:
                job = self._state.job_state(execution.uid)
                for member in filter(None, map(self._state.members.get, self._used_boot_us)):
                    if member.node_id == execution.node_id or (job and member.name in job.job.needs):
                        self._used_boot_us[member.number] = now.boot_us

    def watch(self, turn: Turn) -> None:
        """Tell the machines that are idle, until their heartbeats confirm it. Call this once a second."""
        now, before, self._used_boot_us = turn.now, self._used_boot_us, {}
        for candidate in self._intents.candidates:
            wake = self._state.wakes.machines.get(candidate.number)
            if wake is None or not self._woken.is_online(candidate.node_id, now):
                continue
            if not (idle := self._woken.pending_idle(candidate.node_id, wake, now)):
                continue
            member = self._state.members[candidate.number]
            used_us = (
                now.boot_us if self._is_held(candidate, member, now) else before.get(candidate.number, now.boot_us)
            )
            self._used_boot_us[candidate.number] = used_us
            if now.boot_us - used_us >= idle.after_us and not self._is_due(candidate, member, idle.after_us, now):
                fence = Fence(self._fencing.fence.generation, self._ledger.term)
                turn.at_once(
                    Send(candidate.node_id, Idle(fence, wake.first_us, self._clock.cluster_us(now) + VALID_US))
                )

    def _is_held(self, candidate: Candidate, member: Member, now: Instant) -> bool:
        """Whether a machine is in use, is paused, or has a vote that the cluster may need."""
        is_paused = self._intents.quiet.of_machine(candidate, self._clock.wall_us(now))
        return bool(member.voter or is_paused or policy.uses_of(self._state, member))

    def _is_due(self, candidate: Candidate, member: Member, within_us: int, now: Instant) -> bool:
        """Whether a run that would use a machine is waiting, or is due within `within_us`."""
        wall_us, until_us = self._clock.wall_us(now), self._clock.cluster_us(now) + within_us
        for run in self._state.waiting.values():
            job = self._state.jobs.get(run.uid)
            is_near = run.due_cluster_us <= until_us
            if job and is_near and self._guard.attempt(self._run_needs, job, run, candidate, member, now):
                return True
        for job in self._state.jobs.values():
            # A job with `wake` has woken the machine ahead of its tick, or would wake it again at once.
            until_us = wall_us + max(within_us, demands.AHEAD_US * job.job.wake)
            is_near = 0 < job.next_wall_us <= until_us
            if is_near and self._guard.attempt(self._tick_needs, job, until_us, candidate, member, now):
                return True
        return False

    def _run_needs(self, job: JobState, run: WaitingRun, machine: Candidate, member: Member, now: Instant) -> bool:
        if not self._would_use(job, run, machine, member, now):
            return False
        return run.trigger == "manual" or not self._intents.quiet.of_job(job, self._clock.wall_us(now))

    def _tick_needs(self, job: JobState, until_wall_us: int, machine: Candidate, member: Member, now: Instant) -> bool:
        return self._would_use(job, None, machine, member, now) and self._has_tick(job, until_wall_us)

    def _would_use(
        self, job: JobState, run: WaitingRun | None, candidate: Candidate, member: Member, now: Instant
    ) -> bool:
        """Whether a run would be on a machine or need it. It needs nothing while its own machines are unavailable."""
        is_needed, wall_us = member.name in job.job.needs, self._clock.wall_us(now)
        if run and run.node_id and not run.follows_container:
            machines = [own for own in self._intents.candidates if own.node_id in run.node_ids]
        elif not job.job.is_monitor and (is_needed or matches(job.job.tags, candidate)):
            machines = self._machines_of(job, now)
        else:
            return False
        is_manual = run is not None and run.trigger == "manual"
        ready = (own for own in machines if is_manual or not self._intents.quiet.of_machine(own, wall_us))
        return any(not own.failed and (is_needed or own is candidate) for own in ready)

    def _machines_of(self, job: JobState, now: Instant) -> list[Candidate]:
        """Return the machines that a job would get now. A container may be on any of them until it has been found."""
        if job.job.container:
            matching = [
                candidate
                for candidate in self._intents.candidates
                if not candidate.failed and matches(job.job.tags, candidate)
            ]
            holder = self._scheduler.waiting.containers.holder(job.job.container, matching)
            return [holder] if holder else matching
        plan = self._intents.build(
            job, now, tick_wall_us=self._clock.wall_us(now), due_cluster_us=0, trigger="schedule"
        )
        return [candidate for candidate in self._intents.candidates if candidate.number in plan.targets]

    def _has_tick(self, job: JobState, until_wall_us: int) -> bool:
        """Whether a job has a tick until then that no pause, blackout or calendar suppresses."""
        tick = job.next_wall_us
        for _ in range(QUIET_PERIODS_MAX):
            if not (quiet := self._intents.quiet.of_job(job, tick)):
                break
            if quiet.until_wall_us > until_wall_us:
                return False
            tick = self._scheduler.rules.next_tick(job, quiet.until_wall_us - 1)
        return 0 < tick <= until_wall_us
