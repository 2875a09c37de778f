"""Invariant 17: no queue of an agent grows without a limit."""

from __future__ import annotations

from typing import TYPE_CHECKING

from meshcron.core.ledger.replication import IN_FLIGHT_MAX

if TYPE_CHECKING:
    from tests.simulation.host import Host

WAITING_MAX = 1_000
"""17: the limit for each queue of an agent (effects, groups of rows, results, orders and so on). It is ten times the
maximum of the first fifty seeds, and a queue that only grows soon reaches it."""


def check_queues(host: Host) -> None:
    """17: every queue of a running agent is bounded."""
    runner, term = host.agent.runner, host.agent.leadership.term
    waiting = {
        "effects": len(host.held),
        "groups of rows": len(host.writer.unwritten),
        "results": len(runner._records._outbox),
        "deadlines": len(runner._deadlines),
        "due times": len(runner._queue._due),
        "remembered": len(runner._seen),
        "to be forgotten": len(runner._records._forgettable),
    }
    if term is not None:
        waiting["orders"] = len(term._dispatch._pending)
        waiting["repetitions"] = len(term._dispatch._resend)
        waiting["unsent"] = len(term._dispatch._unsent)
        locks = term._scheduler.waiting._obstacles.locks
        waiting["runs that want a lock"] = max(len(locks._wanted), sum(map(len, locks._waiting.values())))
    assert max(waiting.values()) <= WAITING_MAX, f"17: at {host.name} wait {waiting}"
    if host.agent.ledger.leads:
        for one in host.agent.ledger._replication._progress.values():
            assert len(one.in_flight) <= IN_FLIGHT_MAX, f"17: {len(one.in_flight)} appends are on their way"
    if term is not None:
        specs = term._dispatch._specs.keys()
        assert specs <= host.agent.state.open_of.keys(), f"17: the leader keeps Specs of what is over: {specs}"
