"""Makes the catch-up of a standalone job wait for the earlier late runs on its machine.

The limits are those of the leader (../leader/waiting/catch_up_order.py), by this machine's clock.
"""

from __future__ import annotations

from collections.abc import Mapping

from meshcron.core.catalog.outcomes import retry_delay_us
from meshcron.core.runner.runner import Runner
from meshcron.core.standalone.holds import Hold
from meshcron.domain.constants import INDEFINITE_US, SECOND_US
from meshcron.formats.messages import Order

ORDER_US = 2 * SECOND_US
"""How long the leader may take to order its next late run: after the return of the machine, or the end of a run."""

POLL_US = 10 * SECOND_US
"""How often a catch-up that waits is looked at. An order that is cancelled frees no slot, so nothing announces that."""


class LocalOrder:
    """Knows the runs that this machine has accepted or started. The leader's other runs cannot be waited for."""

    def __init__(self, holds: Mapping[int, Hold], runner: Runner) -> None:
        self._holds = holds
        self._runner = runner
        self._runs: dict[tuple[int, int], tuple[int, int]] = {}
        """By scheduled time and uid: since when a run was seen, and until when it counts as unfinished."""
        self._expected_wall_us = 0
        self._is_observed = False

    def on_leader_returned(self, wall_us: int) -> None:
        """Note that the leader has found this machine, and is about to order the runs that have waited for it."""
        self._expected_wall_us = wall_us + ORDER_US

    def begin_turn(self) -> None:
        self._is_observed = False

    def _observe(self, wall_us: int) -> None:
        """Look at the executions of the machine."""
        known, self._is_observed = self._runs, True
        self._runs = {key: times for key, times in known.items() if times[0] <= wall_us < times[1] < INDEFINITE_US}
        for order in self._runner.open_orders():
            key = order.scheduled_wall_us, order.uid
            since_us = known[key][0] if key in known else self._runner.started_wall_us(order.execution_id) or wall_us
            self._runs[key] = since_us, INDEFINITE_US

    def on_execution_started(self, order: Order, wall_us: int) -> None:
        self._runs[order.scheduled_wall_us, order.uid] = wall_us, INDEFINITE_US

    def on_execution_ended(self, order: Order, wall_us: int, *, has_failed: bool) -> None:
        """Keep a run for as long as the leader may continue with its retry, or with another late run."""
        key, hold = (order.scheduled_wall_us, order.uid), self._holds.get(order.uid)
        if key not in self._runs:
            return
        since_us, _ = self._runs.pop(key)
        is_retried = hold is not None and has_failed and order.attempt <= hold.state.job.retries
        if self._runner.leader and (is_retried or order.start_by_cluster_us):
            delay_us = retry_delay_us(hold.state.job, order.attempt) if hold and is_retried else 0
            self._runs[key] = since_us, wall_us + delay_us + ORDER_US

    def until_us(self, tick_wall_us: int, wall_us: int) -> int:
        """Return the wall time until which the catch-up of a tick waits at least, unless a run finishes first."""
        if not self._is_observed:
            self._observe(wall_us)
        limits = (
            min(end_us, since_us + tick_wall_us - at_us)
            for (at_us, _), (since_us, end_us) in self._runs.items()
            if at_us < tick_wall_us <= since_us
        )
        is_expected = self._expected_wall_us <= wall_us + ORDER_US  # unless the clock has stepped back
        expected_us = self._expected_wall_us if is_expected else 0
        return min(max([expected_us, *limits]), wall_us + POLL_US)
