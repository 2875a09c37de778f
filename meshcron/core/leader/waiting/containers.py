"""Finds the machine that has the container of a waiting run, by asking the job's machines. Nothing is stored."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from meshcron.core.leader.placement.selector import Candidate
from meshcron.core.leader.waiting.review_queue import ReviewQueue
from meshcron.domain.constants import MINUTE_US, SECOND_US
from meshcron.formats.containers import LATE_LISTING_SECONDS, STARTUP_SECONDS, MachineContainers, why_waiting
from meshcron.formats.pending import WaitingRun

REPEAT_US = MINUTE_US
"""How often a machine lists its containers while a run waits."""

FRESH_US = 2 * SECOND_US
"""A run starts only if its machine has reported the container this recently. While the container is starting, the
machine is asked at this interval."""

STARTUP_US = STARTUP_SECONDS * SECOND_US


def _before_due_us(run: WaitingRun, now_us: int) -> int:
    """Return the last time before a run was due. For a run that is decided ahead, a fresh listing must suffice."""
    return run.due_cluster_us - 1 if run.due_cluster_us <= now_us else now_us - FRESH_US


class ContainerSearch:
    """The last listing of each machine and the pending requests, during one leader term."""

    def __init__(self, reviews: ReviewQueue) -> None:
        self._reviews = reviews
        self._listings: dict[str, MachineContainers] = {}
        self._listed_us: dict[str, int] = {}
        """By node id: the listing, and the cluster time of its arrival."""
        self._pending: dict[str, dict[str, int]] = {}
        """For each machine that was asked, the keys of the runs that need its response, with their due times."""
        self._unserved: dict[str, list[tuple[int, dict[str, int]]]] = {}
        """For each machine, the times of its recent errors and the runs that got them. Its listing may still arrive."""
        self._unsent: list[str] = []
        self._startups: dict[str, tuple[int, int]] = {}
        """For each run that has found its container starting, the first and the last cluster time at which it did."""

    def holder(self, name: str, machines: Iterable[Candidate]) -> Candidate | None:
        """Return the machine with the container, if the last listings have exactly one with this name."""
        known = (machine for machine in machines if machine.node_id in self._listings)
        found = [machine for machine in known for _ in self._listings[machine.node_id].names.get(name, ())]
        return found[0] if len(found) == 1 else None

    def why_not(self, name: str, machines: Iterable[Candidate]) -> str:
        """Explain why there is no holder. All of the machines must have responded."""
        return why_waiting(name, (self._listings[machine.node_id] for machine in machines))

    def why_not_ready(self, name: str, holder: Candidate) -> str:
        """Explain why the holder's container is not ready; "" if it is, or if the job has no container."""
        listing = self._listings.get(holder.node_id)
        if listing is None or listing.starting.isdisjoint(listing.names.get(name, ())):
            return ""
        return f"starting on {listing.machine}, not healthy yet"

    def track_startup(self, run: WaitingRun, now_us: int) -> int:
        """Note that a run's container is starting, and return the cluster time at which the run stops waiting for that.

        A container in a restart loop is always new, so each run has its own limit. After a long outage it begins again.
        """
        first_us, last_us = self._startups.get(run.key, (now_us, now_us))
        first_us = now_us if now_us - last_us > STARTUP_US else first_us
        self._startups[run.key] = first_us, now_us
        return first_us + STARTUP_US

    def poll(self, run: WaitingRun, holder: Candidate, now_us: int) -> int:
        """Ask a machine unless its listing is fresh. Returns the cluster time of the next request; 0 = it is now."""
        return 0 if self._ask(run, [holder], now_us - FRESH_US) else self._listed_us[holder.node_id] + FRESH_US

    def forget(self, key: str) -> None:
        """Forget a run that waits no more."""
        self._startups.pop(key, None)

    def refresh(self, run: WaitingRun, machines: Iterable[Candidate], now_us: int, *, is_missing: bool) -> bool:
        """Ask the machines whose listing has expired. Returns whether there are any.

        If the container is missing, it may have moved, so a listing from before the run was due has expired too.
        """
        due_us = _before_due_us(run, now_us) if is_missing else now_us - REPEAT_US
        return self._ask(run, machines, max(due_us, now_us - REPEAT_US))

    def confirm(self, run: WaitingRun, holder: Candidate, machines: Iterable[Candidate], now_us: int) -> bool:
        """Ask for the listings that a run needs before it starts. Returns whether it must wait for any."""
        fresh_us = max(now_us - FRESH_US, _before_due_us(run, now_us))
        return self._ask(run, machines, now_us - REPEAT_US) or self._ask(run, [holder], fresh_us)

    def _ask(self, run: WaitingRun, machines: Iterable[Candidate], since_us: int) -> bool:
        """Ask the machines that have not responded after `since_us`. The run is looked at after each response."""
        stale = [machine.node_id for machine in machines if self._listed_us.get(machine.node_id, since_us) <= since_us]
        for node_id in stale:
            if node_id not in self._pending:
                self._unsent.append(node_id)
            self._pending.setdefault(node_id, {})[run.key] = run.due_cluster_us
        return bool(stale)

    def next_refresh_us(self, machines: Sequence[Candidate]) -> int:
        """Return the cluster time at which the oldest listing of these machines expires."""
        return min(self._listed_us[machine.node_id] for machine in machines) + REPEAT_US

    def take_requests(self) -> list[str]:
        """Return the node ids of the machines to ask now."""
        unsent, self._unsent = self._unsent, []
        return unsent

    def on_container_listing(self, node_id: str, listing: MachineContainers, cluster_us: int) -> None:
        self._listings[node_id], self._listed_us[node_id] = listing, cluster_us
        asked = self._pending.pop(node_id, {})
        unserved = self._unserved.pop(node_id, [])
        if listing.error and not listing.names:
            since_us = cluster_us - LATE_LISTING_SECONDS * SECOND_US
            recent = [(at_us, runs) for at_us, runs in unserved if at_us > since_us]
            self._unserved[node_id] = [*recent, (cluster_us, asked)]
        else:
            for _, runs in unserved:
                asked |= runs
        for key, due_us in asked.items():
            self._reviews.add(key, min(due_us, cluster_us))
