"""Finds the machine for a waiting execution, and has runs looked at again when machines come and go."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator

from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.catalog.state.state import State
from meshcron.core.catalog.waiting.drains import drained
from meshcron.core.catalog.waiting.store import is_unbound, may_move
from meshcron.core.leader.placement.intents import IntentBuilder, avoids
from meshcron.core.leader.placement.selector import Candidate, matches
from meshcron.core.leader.waiting.containers import ContainerSearch
from meshcron.core.leader.waiting.review_queue import REVIEWS_PER_TURN, ReviewQueue
from meshcron.formats.pending import WaitingRun


class Machines:
    """The members as the waiting runs see them. A run whose machine stays offline costs one look, at its deadline."""

    def __init__(self, state: State, intents: IntentBuilder, reviews: ReviewQueue) -> None:
        self._state = state
        self._intents = intents
        self._reviews = reviews
        self.containers = ContainerSearch(reviews)
        self._changed: deque[str] = deque(state.away)
        """The node ids of the machines whose runs must be queued. There may be thousands, so this spans several
        turns."""
        self._candidates: list[Candidate] = []
        self._online: dict[str, Candidate] = {}
        """By node id."""
        self.named: dict[str, Candidate] = {}
        """The online and the offline members, by name."""
        self.watching: set[str] = set()
        """The keys of the runs to look at when any machine returns: they can move there, or need another machine."""

    @property
    def is_behind(self) -> bool:
        """Whether the runs of some machines are not queued yet."""
        return bool(self._changed)

    def watch(self) -> None:
        if self._state.away and self._candidates is not self._intents.candidates:
            self._candidates, members, before = self._intents.candidates, self._state.members, self._online.keys()
            self._online = {
                candidate.node_id: candidate
                for candidate in self._candidates
                if candidate.is_heard and not candidate.failed
            }
            self.named = {
                members[candidate.number].name: candidate
                for candidate in self._candidates
                if candidate.number in members
            }
            self._changed += sorted(((self._online.keys() ^ before) & self._state.away.keys()) - set(self._changed))
            self._queue(self.watching if self._online.keys() - before else ())
        looks = 0
        while self._changed and looks < REVIEWS_PER_TURN:
            for keys in self._state.away.get(self._changed.popleft(), {}).values():
                self._queue(keys)
                looks += len(keys)

    def _queue(self, keys: Iterable[str]) -> None:
        for key in keys:
            self._reviews.add(key, self._state.waiting[key].due_cluster_us)

    def is_online(self, name: str) -> bool:
        return name in self.named and self.named[name].node_id in self._online

    def name_of(self, run: WaitingRun) -> str:
        candidate = self._online.get(run.node_id)
        member = self._state.members.get(candidate.number) if candidate else self._state.member_of(run.node_id)
        return member.name if member else ""

    def choose_or_watch(self, state: JobState, run: WaitingRun, wall_us: int) -> Candidate | None:
        """Return an online machine for a waiting execution, or None if there is none.

        If any machine will do, one gives way to another if it is offline or drained, has failed the check, or no
        longer matches.
        """
        if searched := self.watch_searched(state, run):
            return self.containers.holder(state.job.container, searched)
        closed = set() if state.job.reboots else drained(self._state, state, self._state.clock.cluster_us)
        if (run.tried or run.node_id in closed) and is_unbound(state, run) and not run.draining_us:
            untried = (
                candidate for candidate in self._matching(state) if candidate.node_id not in (*run.tried, *closed)
            )
            for candidate in sorted(untried, key=lambda candidate: avoids(state.job, candidate)):
                if run.trigger == "manual" or not self._intents.quiet.of_machine(candidate, wall_us):
                    return candidate
        own = self._online.get(run.node_id)
        if own and (matches(state.job.tags, own) or not is_unbound(state, run) or state.job.reboots):
            return own
        if not own and not may_move(state, run):
            return None
        self.watching.add(run.key)
        return min(
            self._matching(state),
            key=lambda candidate: (candidate.node_id in closed, avoids(state.job, candidate)),
            default=own,
        )

    def watch_searched(self, state: JobState, run: WaitingRun) -> list[Candidate]:
        """Return the online machines on which to look for the job's container, if it has one."""
        if not state.job.container:
            return []
        if not run.follows_container:
            return [self._online[run.node_id]] if run.node_id in self._online else []
        self.watching.add(run.key)
        return list(self._matching(state))

    def _matching(self, state: JobState) -> Iterator[Candidate]:
        return (candidate for candidate in self._online.values() if matches(state.job.tags, candidate))
