"""Counts the results of each job's runs, for `/metrics`.

The counters are in memory only. They restart from zero with the agent, as Prometheus expects.
"""

from __future__ import annotations

from meshcron.core.catalog.fold import Fold
from meshcron.core.catalog.notify.rules import EXACT_REASONS, trouble_of
from meshcron.domain.commands import RunCounts
from meshcron.domain.model import Status
from meshcron.domain.reasons import Reason, reason_of
from meshcron.formats import entries

LABELS = {
    **dict.fromkeys(
        (Reason.AGENT_DOWN, Reason.AGENT_DOWN_SUPERSEDED, Reason.NOT_A_MEMBER, Reason.AGENT_GONE, Reason.AGENT_SILENT),
        "agent_down",
    ),
    Reason.NO_MATCHING_AGENT: "no_agent",
    Reason.MISSED_SUPERSEDED: "missed",
    Reason.CLUSTER_RECOVERED: "other",
}
"""The metric labels that differ from the name of their reason."""


def reason_label(reason: str) -> str:
    """Return the metric label for the reason of a skipped tick."""
    code = reason_of(reason)
    return LABELS.get(code, code.name.lower())


def count_runs(counts: dict[int, RunCounts], fold: Fold, entry: entries.Entry) -> None:
    """Add the executions that an entry has finished to `counts`, which is keyed by job uid."""
    for ended in fold.ended:
        if ended.is_late:  # already counted as lost, and a counter never decreases
            continue
        final = ended.final
        own = counts.get(final.uid) or counts.setdefault(final.uid, RunCounts())
        ticks = (entry.count if isinstance(entry, entries.Skip) else final.count) or 1  # a Skip may extend a record
        if final.status is Status.SKIPPED:
            label = reason_label(final.reason)
            own.skipped[label] = own.skipped.get(label, 0) + ticks
        else:
            own.ended[final.status] = own.ended.get(final.status, 0) + ticks
        if trouble_of(final, EXACT_REASONS) == "missed":
            own.missed_wall_us = max(final.scheduled_wall_us, final.until_wall_us, fold.state.clock[1])
        if final.started_wall_us and final.finished_wall_us:
            own.timed += 1
            own.took_us += max(0, final.finished_wall_us - final.started_wall_us)
        if final.started_wall_us and final.attempt == 1:
            own.started += 1
            own.late_us += max(0, final.started_wall_us - final.scheduled_wall_us)
    for uid in fold.applied.touched:
        if uid not in fold.state.jobs:
            counts.pop(uid, None)
