"""Decides who runs an execution, from when, and until when it may start, and writes that as an entry."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from meshcron.core.catalog.state.state import JobState, State
from meshcron.core.clocks import ClusterClock
from meshcron.core.leader.scheduling.quiet_times import Quiet, QuietTimes
from meshcron.core.leader.scheduling.selector import Candidate, Selected, matches, select
from meshcron.domain.model import SECOND_US, Instant, Job, Trigger
from meshcron.formats import entries
from meshcron.formats.entries import UNCHANGED, Intent

START_WINDOW_US = 120 * SECOND_US
"""How long after its commit an intent may still be accepted (its start_by)."""

INTENTS_BYTES_MAX = 200_000
"""The most bytes of intents in one entry, below its 256 KiB. One intent always fits: the environment that a person adds
has 16 KiB at most, twice that as JSON, and each of some 2,600 members at most (one Welcome names all) takes 8 bytes."""

NO_MATCH = "no agent matches its tags"
NO_MEMBER = "its agent is no member any more"


class IntentBuilder:
    """Builds intents for the agents that are there now."""

    def __init__(self, state: State, clock: ClusterClock) -> None:
        self._state = state
        self._clock = clock
        self.candidates: list[Candidate] = []
        """The members that may be chosen. The leader keeps them current."""
        self.failed: frozenset[str] = frozenset()
        """The node ids of the failed members, also of those that this leader has never heard."""
        self.quiet = QuietTimes(state)
        self._decided: Counter[int] = Counter()
        """How many executions each member gets, by its number, from entries that are not applied yet."""

    def decided(self, intents: Iterable[Intent]) -> None:
        """These intents are in the log, or will be by the end of this turn, so their targets have more to do. This
        spreads ticks that are due together: the state knows them only once they are applied."""
        self._decided.update(number for intent in intents for number in intent.targets)

    def applied(self, intents: Iterable[Intent]) -> None:
        """These intents are applied: from now on the state counts them."""
        self._decided.subtract(number for intent in intents for number in intent.targets)
        self._decided = +self._decided  # no zeros: roster numbers are never given again

    def _load(self, one: Candidate) -> int:
        """How many executions of a member are open or decided, armed ones included. A heartbeat tells how many hold a
        slot, but a quarter of a second late; nobody tells how many slots there are."""
        return self._state.open_on[one.node_id] + self._decided[one.number]

    def entry(self, now: Instant, intents: list[Intent], call: str = "", *, named: bool = False) -> entries.Intents:
        clocks = self._clock.cluster_us(now), now.wall_us, self._clock.offset_us
        return entries.Intents(*clocks, tuple(intents), call, named=named)

    def build(
        self,
        state: JobState,
        now: Instant,
        *,
        tick_wall_us: int,
        due_cluster_us: int,
        trigger: Trigger,
        attempt: int = 1,
        next_wall_us: int = UNCHANGED,
        run_id: str = "",
        owed_key: str = "",
        env: dict[str, str] | None = None,
        node_id: str = "",
        named: bool = False,
        selected: Selected | None = None,
        reason: str = "",
    ) -> Intent:
        """An intent with its targets and its start_by. `node_id`: of the agent that the attempt before it ran on, or
        whose start it is for. `named`: it runs on the agents with these node ids, whatever their tags. `selected`: who
        runs it, where that is decided, and else the `reason` why nobody does."""
        scheduled = trigger in ("schedule", "catch_up")
        paused = {} if trigger == "manual" else self._paused(tick_wall_us if scheduled else self._clock.wall_us(now))
        if selected is None:
            selected = self._named(node_id) if named else self._selected(state, trigger, attempt, node_id, paused)
        targets, down = selected
        held = tuple(number for number in down if number in paused) if paused else ()
        window_us = max(due_cluster_us, self._clock.cluster_us(now)) + START_WINDOW_US
        deadline_us = tick_wall_us - self._clock.offset_us + state.job.start_deadline_us
        start_by = min(deadline_us, window_us) if scheduled else window_us
        nobody = NO_MEMBER if trigger == "reboot" or named else NO_MATCH
        return Intent(
            state.uid,
            state.revision,
            state.epoch,
            tick_wall_us,
            attempt,
            trigger,
            due_cluster_us,
            start_by,
            targets,
            next_wall_us,
            run_id,
            owed_key,
            paused[held[0]].reason if held else "" if targets or down else reason or nobody,
            env,
            tuple(number for number in down if number not in paused) if held else down,
            held,
        )

    def _paused(self, wall_us: int) -> dict[int, Quiet]:
        """The members that run nothing on a schedule at this time, by number."""
        if not self._state.paused_parts:
            return {}
        found = {one.number: self.quiet.of_machine(one, wall_us) for one in self.candidates}
        return {number: quiet for number, quiet in found.items() if quiet}

    def held_of(self, job: Job, wall_us: int) -> list[Quiet | None]:
        """For each member that has the tags of a job, why it does not run the job at this time; [] = no member is
        paused."""
        paused = self._paused(wall_us)
        return [paused.get(one.number) for one in self.candidates if matches(job.tags, one)] if paused else []

    def held(self, node_id: str, wall_us: int) -> Quiet | None:
        """Why this machine runs nothing on a schedule at this time; None = it does, or no machine is named."""
        found = self._alone(node_id) if node_id else []
        return self.quiet.of_machine(found[0], wall_us) if found else None

    def _selected(
        self, state: JobState, trigger: Trigger, attempt: int, node_id: str, paused: Mapping[int, Quiet]
    ) -> Selected:
        """The members that run it. Paused ones count as failed, so that others are taken where there is a choice."""
        if attempt > 1:
            return self._for_retry(state, node_id)
        if trigger == "reboot":
            # It has just started, whatever the ring says: a new leader's verdict may be older than that.
            return Selected(tuple(one.number for one in self._alone(node_id)), ())
        candidates = self.candidates
        if paused:
            candidates = [replace(one, failed=True) if one.number in paused else one for one in candidates]
        return select(state.job.tags, candidates, self._load)

    def _named(self, node_ids: str) -> Selected:
        """The agents that somebody chose by name; their node ids stand with spaces between them."""
        found = [one for node_id in node_ids.split() for one in self._alone(node_id)]
        return select(None, found, self._load)

    def _alone(self, node_id: str) -> list[Candidate]:
        """The candidate with this node id, or none where it is no member any more."""
        found = [one for one in self.candidates if one.node_id == node_id]
        member = self._state.member_of(node_id)
        if member is not None and not found:
            # Not heard yet is not dead, unless it has been waited for long enough.
            return [Candidate(member.number, {}, {}, failed=node_id in self.failed, node_id=node_id)]
        return found

    def _for_retry(self, state: JobState, node_id: str) -> Selected:
        """Where a retry runs: on the same agent, unless `retry_on` asks for another one, or the agent is no member any
        more, or does not match any more. Then it runs on the least busy other agent that matches."""
        same = self._alone(node_id)
        if same and same[0].is_heard and same[0] in self.candidates and not matches(state.job.tags, same[0]):
            same = []  # its tags or the job's were changed since
        others = [one for one in self.candidates if one.node_id != node_id and not one.failed]
        if same and state.job.retry_on == "same":
            return select(None, same, self._load)
        selected = select(state.job.tags, others, self._load, at_most=1)
        return selected if selected.targets or not same else select(None, same, self._load)
