"""Converts what older releases have stored about jobs with several parents."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.catalog.entry_context import EntryContext
from meshcron.domain.model import Job
from meshcron.domain.reasons import SEVERAL_PARENTS
from meshcron.formats.entries import Entry, Intent, Intents, Queued
from meshcron.formats.pending import Join

PAIRED_BY_LEADER = 10
"""The first protocol with `Paired` entries."""


def _has_rounds(job: Job) -> bool:
    return job.has_several_parents and not job.disabled


def note_first_round(context: EntryContext, old: Job, wall_us: int) -> None:
    """Store the time of an old edit that has enabled a job or added its second parent. It decides their order."""
    child = context.state.named(old.name)
    if child and _has_rounds(child.job) and not _has_rounds(old):
        context.add_pending(Join(child.uid, (), since_wall_us=wall_us))


def store_orders(context: EntryContext) -> None:
    """Keep the order that each job's parents had before protocol 13, from which on the schedules decide it."""
    for uid, child in sorted(context.state.jobs.items()):
        if _has_rounds(child.job):
            join = context.state.joins.get(uid) or Join(uid, ())
            boundary_us = join.boundary_wall_us or join.since_wall_us or child.created_wall_us
            context.add_pending(replace(join, boundary_wall_us=boundary_us))


def follow_old_pairing(context: EntryContext, entry: Entry) -> None:
    """Remove the arrivals that the old cluster has used. Call this before `entry` is applied.

    Before protocol 10, the catalog paired the parents by itself. Today's only stores each result as an arrival, and the
    leader would pair results that the old cluster has already dealt with.
    """
    state = context.state
    if state.protocol >= PAIRED_BY_LEADER:
        return
    items = entry.items if isinstance(entry, Intents) else (entry,)
    decided_keys = {item.pending_key for item in items if isinstance(item, Intent | Queued)}
    for uid in sorted(state.unpaired):
        _skip_backfills(context, state.joins[uid])
        _complete_round(context, state.joins[uid], decided_keys)


def _skip_backfills(context: EntryContext, join: Join) -> None:
    """A backfill of one parent made the child record a skip, which a user may have repeated since."""
    arrivals, child = join.arrivals or (), context.state.jobs[join.uid]
    live = tuple(arrival for arrival in arrivals if not arrival.parent_run.is_backfill)
    for run in (arrival.run for arrival in arrivals if arrival.parent_run.is_backfill):
        at_us, reason = run.scheduled_wall_us, f"{SEVERAL_PARENTS}: {child.job.name}"
        context.record_skip(child, at_us, at_us, 1, reason, run.run_id, "parent", env=run.env)
    if live != arrivals:
        context.add_pending(replace(join, arrivals=live))


def _complete_round(context: EntryContext, join: Join, decided_keys: set[str]) -> None:
    """If the entry decides about a run of the child, the arrivals up to the one with that run were a whole round."""
    arrivals = join.arrivals or ()
    for position, arrival in enumerate(arrivals):
        if arrival.run.key in decided_keys:
            context.add_pending(replace(join, parents=(), round=None, arrivals=arrivals[position + 1 :]))
            context.add_pending(arrival.run)
