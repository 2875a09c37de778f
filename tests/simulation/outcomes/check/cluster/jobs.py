"""A job of a cluster story: where and when its user wants it to run."""

from __future__ import annotations

from itertools import pairwise
from math import inf

from tests.simulation.outcomes.check.cluster.fleet import Fleet
from tests.simulation.outcomes.check.cluster.spans import RECOVERY, merged, surrounded
from tests.simulation.outcomes.check.reports import DELAY
from tests.simulation.outcomes.check.rounds import Rounds, rounds_of
from tests.simulation.outcomes.check.timeline import Span, Timeline, touches_any
from tests.simulation.outcomes.clock import MIDNIGHT
from tests.simulation.outcomes.record import Record, Request
from tests.simulation.outcomes.story import names_in, parents_of

HOUR = 3600

CALENDARS = {"today": Span(-inf, MIDNIGHT), "tomorrow": Span(MIDNIGHT, inf)}


class Job:
    def __init__(self, name: str, record: Record, timeline: Timeline, fleet: Fleet) -> None:
        self.name, self._record, self._timeline, self._fleet = name, record, timeline, fleet
        options = self.options = timeline.options(name)
        self.parents, self.needs = parents_of(options), names_in(options, "needs")
        self.selector, _, count = str(options.get("on") or options.get("tags", "")).partition(":")
        self.count = 1 if "container" in options else int(count or 0)
        """On how many of the matching machines it runs; 0 = on each."""
        self.concurrency = options.get("concurrency", "allow")
        self.catch_up = options.get("catch_up", "latest")
        self.deadline = options.get("start_deadline", HOUR)
        self.is_monitor, self.is_standalone = "executor" in options, "standalone" in options
        self.has_conditions = self.has("needs", "only_if", "container", "max_parallel", "reboots", "wake")
        self.deleted = self._deletions()
        self.disabled = timeline.disabled(name)
        self.excluded = [*timeline.blackouts(name), *([CALENDARS[options["skip"]]] if "skip" in options else [])]
        """Its blackouts and calendar days."""
        self.checks = [one for one in record.checks if one.job == name]
        self.notices = [one for one in record.notifications if one.job == name]
        self.pause_notices = [one for one in self.notices if one.has_paused]
        self.paused = [*self._own_pauses(is_certain=True), *timeline.paused("")]
        self.possibly_paused = [*self._own_pauses(is_certain=False), *timeline.paused("")]

    def has(self, *keys: str) -> bool:
        return any(key in self.options for key in keys)

    @property
    def waits_for_stopped_agent(self) -> bool:
        """Whether a run stays open while its agent is stopped, because it excludes others and no timeout ends it."""
        moves = self.count == 1 and self.selector not in self._fleet.names and not self.has("on_parent")
        excludes = self.has("lock", "needs", "max_parallel", "on_lost") or (moves and self.concurrency != "allow")
        return excludes and not self.has("timeout", "reboots")

    def requests(self, *actions: str) -> list[Request]:
        return [one for one in self._timeline.requests if one.job == self.name and one.action in actions]

    def rounds(self) -> Rounds:
        return rounds_of(self._timeline, self.name)

    def retry_delay(self, failures: int) -> float:
        return self.options.get("retry_delay", 0) * self.options.get("retry_backoff", 1) ** max(0, failures - 1)

    def may_match(self, machine: str, span: Span) -> bool:
        return touches_any(span, self.possible_on(machine, self._fleet.selected(machine, self.selector)))

    def matches(self, machine: str, span: Span) -> bool:
        return surrounded(span, self.certain_on(machine, self._fleet.selected(machine, self.selector)))

    def possible_on(self, machine: str, spans: list[Span]) -> list[Span]:
        """Return when a request can have applied on a machine. A standalone job keeps the state that it last got."""
        return [Span(one.start, self._received(machine, one.end)) for one in spans]

    def certain_on(self, machine: str, spans: list[Span]) -> list[Span]:
        return [Span(self._received(machine, one.start), one.end) for one in spans]

    def _received(self, machine: str, at: float) -> float:
        return self._fleet.reported(machine, at) if self.is_standalone and abs(at) < inf else at

    def _deletions(self) -> list[Span]:
        restored = [one.at for one in self.requests("restore")]
        return [
            Span(one.at, min((at for at in restored if at >= one.at), default=inf)) for one in self.requests("delete")
        ]

    def _own_pauses(self, *, is_certain: bool) -> list[Span]:
        """Each change replaces the previous pause. The user learns of one by `pause_after` a little after it began."""
        changes = [(-inf, self.options.get("paused_until", -inf))]
        changes += [(one.at, one.time or -inf) for one in self.requests("pause", "resume", "delete")]
        uncertain = []
        for notice in self.pause_notices:
            since = min(
                [
                    notice.at,
                    *(
                        one.start
                        for one in merged(self._fleet.leaderless)
                        if notice.at - DELAY <= one.end and one.start <= notice.at
                    ),
                ]
            )
            since -= DELAY + RECOVERY
            if any(since <= at <= notice.at for at, _ in changes):
                uncertain.append(Span(since, min((at for at, _ in changes if at > notice.at), default=inf)))
            else:
                changes.append((notice.at if is_certain else since, inf))
        periods = pairwise([*sorted(changes, key=lambda one: one[0]), (inf, inf)])
        spans = [Span(start, min(until, end)) for (start, until), (end, _) in periods if start < until]
        return spans if is_certain else spans + uncertain
