"""Plays a healing story for 12 periods. It has the steps of a cluster story, and four more."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.domain.constants import SECOND_US
from meshcron.formats.protocol import PROTOCOL
from tests.simulation.builds import Newer
from tests.simulation.healing.stories import LAST
from tests.simulation.outcomes.clock import PERIOD
from tests.simulation.outcomes.cluster_player import ClusterPlayer
from tests.simulation.outcomes.story import Step, Story, Value, names_in
from tests.simulation.scenes import led

HEALED = 7 * PERIOD
"""From this time on, no trace of a disturbance may be left."""

RESTART_SECONDS = 5

TRIAL_SECONDS = 10
"""How long all machines run a new release before the cluster raises its protocol."""


class HealingPlayer(ClusterPlayer):
    def __init__(self, story: Story) -> None:
        super().__init__(story)
        self._world.timing = replace(self._world.timing, agreed_us=TRIAL_SECONDS * SECOND_US)

    def play(self) -> None:
        super().play()
        expected = PROTOCOL + 1 if all(host.build is Newer for host in self._world.hosts) else PROTOCOL
        assert led(self._world).agent.protocol == expected, "the cluster does not use the protocol of its builds"

    def _take(self, step: Step) -> bool:
        """`recover` does not wait for the cluster, because its outage would then last into later periods."""
        if step.action != "recover":
            return super()._take(step)
        self._machines.recover(*step.arguments)
        self._machines.observe()
        return True

    def _is_over(self) -> bool:
        return False

    def _is_due(self, job: str, time: int) -> bool:
        return str(time % PERIOD) in names_in(self._jobs[job], "each")

    def _run_until(self, second: float) -> None:
        if second > LAST:  # a fault that has met no process must not hit a later period
            self._commands.failures.clear()
            self._commands.next_seconds.clear()
        super()._run_until(second)

    def _read_statuses(self) -> None:
        if self._now >= HEALED and self._now % PERIOD < 1:
            super()._read_statuses()

    def reschedule(self, job: str, seconds: Value) -> None:
        self._edit("reschedule", job, "schedule", each=seconds)

    def step_clocks(self, seconds: int, direction: str) -> None:
        for host in self._world.hosts:
            host.turn_clock(seconds * SECOND_US * (1 if direction == "ahead" else -1))

    def upgrade(self, machine: str) -> None:
        [host] = self._machines.select(machine)
        host.build = Newer
        self._machines.restart(RESTART_SECONDS, machine)
