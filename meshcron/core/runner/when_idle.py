"""Runs this machine's `when_idle` command when the leader finds it idle, until it has succeeded once for a wake-up."""

from __future__ import annotations

from msgspec import UNSET, UnsetType

from meshcron.core.clocks import ClusterClock
from meshcron.core.effects import RunWhenIdle
from meshcron.core.runner.runner import Runner
from meshcron.core.turn import Turn
from meshcron.formats.messages import Idle, IdleState
from meshcron.formats.rows import Loaded, StandaloneRow

KEY = "idle"
"""The key of the row with `IdleState.done_us`. Its table is local, so a snapshot does not replace the row."""


class WhenIdle:
    """The machine's part of `when_idle`. leader/wake/idle.py has the leader's."""

    def __init__(self, after_us: int, loaded: Loaded, runner: Runner, clock: ClusterClock) -> None:
        """`after_us` is 0 on a machine without the command."""
        self._runner = runner
        self._clock = clock
        done_us = next((int(row.value) for row in loaded.standalone if row.key == KEY), 0)
        self.state: IdleState | UnsetType = IdleState(after_us, done_us) if after_us else UNSET
        """What the heartbeats report."""
        self._retry_boot_us = 0
        """The earliest time at which a failed command runs again. The leader may never have seen that it ran."""

    def on_idle_message(self, message: Idle, turn: Turn) -> None:
        """Run the command, unless the message is outdated or a process runs here that the leader does not know of."""
        if not self.state or message.woken_us == self.state.done_us or self._runner.running:
            return
        if turn.now.boot_us < self._retry_boot_us:
            return
        is_current = self._clock.running and self._clock.cluster_us(turn.now) <= message.until_cluster_us
        if is_current and message.fence >= self._runner.fencing.fence:
            self.state = IdleState(self.state.after_us, message.woken_us)
            turn.write(StandaloneRow(KEY, str(message.woken_us)))
            turn.after_writes(RunWhenIdle())

    def on_command_failed(self, turn: Turn) -> None:
        """Report that the command has yet to run, so that the leader tells this machine again when it is idle.

        A command that shuts the machine down may get TERM for that, which is no failure.
        """
        if self.state and not self._runner.stopping:
            self.state = IdleState(self.state.after_us, 0)
            self._retry_boot_us = turn.now.boot_us + self.state.after_us
            turn.write(StandaloneRow(KEY, "0"))
