"""The outcome check: judges the record of a story by what the manual promises.

This directory imports nothing from meshcron, and reads no history. It must not follow the product's code.
"""

from __future__ import annotations

from tests.simulation.outcomes.check.cluster.rules import judge_cluster
from tests.simulation.outcomes.check.rules import judge_single
from tests.simulation.outcomes.check.stand_ins import best_verdict
from tests.simulation.outcomes.check.verdict import Verdict
from tests.simulation.outcomes.record import Record


def judge(record: Record) -> Verdict:
    verdict = Verdict()
    if record.busy_loop is not None:
        verdict.violate("busy loop", "the agent", record.busy_loop)
    if record.broken_invariant:
        verdict.violate("invariant", record.broken_invariant.partition(":")[0], 0, record.broken_invariant)
    for one in record.processes:
        if not {"MESHCRON_LOGICAL_TIME", "MESHCRON_LOGICAL_DATE"} <= one.variables.keys():
            verdict.violate("date", one.job, one.at)
    if verdict.violations:
        return verdict
    verdict = best_verdict(judge_cluster if record.machines else judge_single, record)
    for request in record.requests:
        if request.status >= 500:
            verdict.violate("error", request.job, request.at)
    return verdict
