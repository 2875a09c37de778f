"""A write that stops or doubles work unasked, or that selects nothing, is refused.

The other rules ignore a refused request, so they notice if it has had an effect.
"""

from __future__ import annotations

from tests.simulation.outcomes.check.cluster.fleet import Fleet
from tests.simulation.outcomes.check.verdict import Verdict
from tests.simulation.outcomes.record import Record


def check_refusals(record: Record, fleet: Fleet, verdict: Verdict) -> None:
    for request in record.requests:
        if request.action in ("misplace", "rename_in_file") and not request.error:
            verdict.violate("accepted", request.job, request.at, request.action)
        elif request.action == "pause_machines":
            spans = (span for machine in fleet.names for span in fleet.selected(machine, request.target))
            if any(span.start <= request.at <= span.end for span in spans) == bool(request.error):
                verdict.violate("refused" if request.error else "accepted", request.target, request.at)
