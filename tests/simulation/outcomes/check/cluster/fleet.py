"""The machines of a story: their tags, their pauses, and when they could not work."""

from __future__ import annotations

from itertools import pairwise
from math import inf

from tests.simulation.outcomes.check.cluster.spans import DETECTION, RECOVERY, merged, padded, surrounded
from tests.simulation.outcomes.check.timeline import SLACK, Span, end_of_wait, moment, touches_any
from tests.simulation.outcomes.record import Record

STOPPED = ("down", "off", "asleep")


class Fleet:
    def __init__(self, record: Record) -> None:
        self._record = record
        self._requests = [one for one in record.requests if not one.error]
        self.names = list(record.machines)
        self.leaderless = padded(self.outages("", "without a leader", "losing packets"), RECOVERY)
        """When the cluster was possibly unable to decide anything."""
        self._unreachable = {name: [*padded(self.away(name), RECOVERY), *self.leaderless] for name in self.names}

    def sleeps(self, machine: str) -> bool:
        return "sometimes_offline" in self._record.machines.get(machine, ())

    def outages(self, machine: str, *kinds: str) -> list[Span]:
        return merged(
            Span(one.at, one.until) for one in self._record.outages if one.machine == machine and one.kind in kinds
        )

    def away(self, machine: str) -> list[Span]:
        """Return when a machine had no contact with the leader."""
        return self.outages(machine, *STOPPED, "cut off")

    def offline(self, machine: str) -> list[Span]:
        """Return when the cluster certainly knew that a machine was away."""
        known = (Span(self._detected(one.start), one.end) for one in self.away(machine))
        return [one for one in known if one.start < one.end]

    def _detected(self, at: float) -> float:
        """Return by when the cluster has noticed a silence. That takes a leader who works without a break."""
        at = self.decided(at)
        while breaks := [span.end for span in self.leaderless if at < span.start < at + DETECTION]:
            at = self.decided(max(breaks))
        return at + DETECTION

    def unreachable(self, machine: str) -> list[Span]:
        """Return when a machine was possibly unable to get an order or to report a result."""
        return self._unreachable.get(machine, self.leaderless)

    def silences(self, machine: str) -> list[Span]:
        """Return the longest periods for which the leader can have heard nothing of a machine."""
        away = self.away(machine)
        return [one for one in merged(self.unreachable(machine)) if touches_any(one, away)]

    def is_announced(self, machine: str, silence: Span) -> bool:
        """Whether a silence is nothing but a clean stop of the agent, of which the cluster has certainly heard."""
        outages = [one for one in self.away(machine) if one.touches(silence)]
        stops = [one for one in self.outages(machine, "stopped cleanly") if one.touches(silence)]
        if len(stops) != 1 or outages != stops or touches_any(stops[0], self.outages(machine, "cut off")):
            return False
        return not touches_any(Span(stops[0].start - SLACK, stops[0].start + SLACK), self._troubles(machine))

    def _troubles(self, machine: str) -> list[Span]:
        """Return when something other than a machine's own stop can have kept the cluster from deciding."""
        own = [moment(one.start) for one in self.outages(machine, "stopped cleanly")]
        elections = [one for one in self.outages("", "without a leader") if not touches_any(one, padded(own, 1))]
        others = [span for name in self.names if name != machine for span in self.away(name)]
        return padded([*elections, *others, *self.outages("", "losing packets")], RECOVERY)

    def may_be_unheard(self, machine: str, at: float) -> bool:
        """Whether the leader can have just restarted at a time, and have heard nothing of another machine since."""
        if not any(one.start <= at <= one.end for one in padded(self.away(machine), RECOVERY)):
            return False
        others = [one for one in self.names if one != machine]
        restarts = [outage.end for one in others for outage in self.outages(one, "down", "off")]
        elections = [outage.end for outage in self.outages("", "without a leader")]
        return any(restart <= election <= at <= restart + DETECTION for restart in restarts for election in elections)

    def decided(self, at: float) -> float:
        """Return by when the cluster has acted on an event."""
        return end_of_wait(at, self.leaderless)

    def reported(self, machine: str, at: float) -> float:
        """Return by when the cluster knows of an event on a machine, and the machine of one in the cluster."""
        return end_of_wait(at, self.unreachable(machine))

    def selected(self, machine: str, selector: str) -> list[Span]:
        """Return when a name or a tag stood for a machine. The empty selector stands for all."""
        if "=" not in selector:
            return [Span(-inf, inf)] * (selector in ("", machine))
        roles = [(-inf, self._record.machines[machine]["role"])]
        roles += [(one.at, one.role) for one in self._requests if one.action == "tag" and one.target == machine]
        periods = pairwise([*roles, (inf, "")])
        return merged(Span(start, end) for (start, role), (end, _) in periods if selector == f"role={role}")

    def paused(self, machine: str) -> list[Span]:
        """Return the pauses of a machine and of its tag. A new pause replaces the previous one of its target."""
        pauses = [one for one in self._requests if one.action == "pause_machines"]
        spans = []
        for one in pauses:
            end = min([one.time, *(new.at for new in pauses if new.target == one.target and new.at > one.at)])
            spans += [
                Span(max(one.at, tagged.start), min(end, tagged.end)) for tagged in self.selected(machine, one.target)
            ]
        return [one for one in spans if one.start < one.end]

    def is_offline(self, machine: str, span: Span) -> bool:
        return surrounded(span, self.offline(machine))

    def awake_seconds(self, machine: str, span: Span) -> float:
        asleep = (min(span.end, one.end) - max(span.start, one.start) for one in self.outages(machine, "asleep"))
        return span.end - span.start - sum(max(0, one) for one in asleep)
