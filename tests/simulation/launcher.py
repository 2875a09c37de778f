"""Starts, ends and adopts the processes of jobs on a simulated machine."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec import Struct

from meshcron.core import events
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import Ending, Launch
from meshcron.domain.reasons import MACHINE_RESTARTED, NO_EXIT_STATUS
from meshcron.formats.run_as import other_users
from meshcron.runtime.processes.watchdog.program import LATE_US

if TYPE_CHECKING:
    from tests.simulation.host import Host


class Process(Struct):
    """A command that runs on a host."""

    pid: int
    run: str
    start: int
    """Its start time in clock ticks since the boot."""


class Launcher:
    """Manages `Host.processes`, and reports their starts and ends to the agent."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._world = host.world
        self.holding: set[str] = set()
        """Executions that the agent has started or adopted since its start. Each occupies a slot while it runs."""
        self.interrupted: set[str] = set()
        """The executions that got TERM from a shutdown."""
        self._with_timeout: dict[str, Launch] = {}
        """The launches that have a timeout, until their command starts."""
        self._timed_out: set[str] = set()
        """The executions that the watchdog has stopped."""

    def launch(self, launch: Launch) -> None:
        host = self._host
        assert host.disk.execution_state(launch.execution_id) == "starting", (
            "8: a start that was not written down as one"
        )
        if 0 < launch.deadline_boot_us <= host.now().boot_us:
            host.later(300, lambda: host.give(events.ProcessCancelled(launch.execution_id)))
            return
        self.holding.add(launch.execution_id)
        if launch.timeout_us:
            self._with_timeout[launch.execution_id] = launch
        host.barriers.break_chance = 0.05 if self._world.crash_chance else 0.0
        if not host.barriers.spawn(launch):
            self.spawn(launch.execution_id, launch.env)
        self._check_slots(launch.execution_id)

    def _check_slots(self, launched: str) -> None:
        host = self._host
        busy = self.holding & (host.processes.keys() | host.barriers.waiting.keys())
        assert len(busy) <= host.slots, f"17: {len(busy)} processes of {host.name} in {host.slots} slots"
        if launched in busy and len(busy) > host.slots - host.slots // 8 and not other_users(host.facts):
            records = self._world.latest_records
            same_job = [one for one in busy if records[one].uid == records[launched].uid]
            assert same_job == [launched], f"44: {launched} takes a kept slot of {host.name}, although its job has one"

    def spawn(self, execution_id: str, env: dict[str, str] | None) -> None:
        host, world = self._host, self._world
        world.starts[execution_id] += 1
        assert world.starts[execution_id] == 1, f"6: {execution_id} started twice"
        world.execution_checks.check_start(host, execution_id, env or {})
        world.pids += 1
        host.processes[execution_id] = Process(
            world.pids, (env or {}).get("MESHCRON_RUN", ""), host.now().boot_us // 10_000
        )
        pid = world.pids
        host.later(
            300,
            lambda: host.give(
                events.ProcessStarted(execution_id, pid, host.now().boot_us // 10_000, host.now().wall_us)
            ),
        )
        code, lasts = world.conditions.started(host, execution_id) or (0, world.lasts_us)
        if not lasts:
            code = 0 if world.random.random() < 0.8 else 1
            lasts = world.random.choice((500, 2_000, 800_000, 4 * SECOND_US))
        host.sleep.later(lasts, lambda: self.end(execution_id, code, None))
        if launch := self._with_timeout.pop(execution_id, None):
            later = host.sleep.later if launch.survives_sleep else world.later
            later(launch.timeout_us + LATE_US, lambda: self._time_out(execution_id))

    def _time_out(self, execution_id: str) -> None:
        """Stop an overdue process as the watchdog does: as soon as the machine is awake and has no agent."""
        host = self._host
        if execution_id not in host.processes:
            return
        if host.is_up or host.sleep.since_us is not None:
            host.sleep.later(SECOND_US, lambda: self._time_out(execution_id))
        else:
            self._timed_out.add(execution_id)
            self.end(execution_id, None, 15)

    def end(self, execution_id: str, code: int | None, signal: int | None) -> None:
        host, world = self._host, self._world
        if host.processes.pop(execution_id, None) is None:
            return
        ending = Ending(
            exit_code=code,
            signal=signal,
            finished_wall_us=host.now().wall_us,
            output_tail=world.process_output,
            output_bytes=len(world.process_output),
            output_truncated=False,
        )
        host.ended[execution_id] = ending
        world.local.ended(host, execution_id)
        world.conditions.ended(execution_id, code)
        problem = host.output_problems[execution_id] = world.conditions.output_problem()
        why = MACHINE_RESTARTED if execution_id in self.interrupted else ""
        host.later(400, lambda: host.give(events.ProcessEnded(execution_id, ending, why=why, output_problem=problem)))

    def adopt(self, execution_id: str, *, rebooted: bool) -> None:
        host = self._host
        if host.barriers.adopt(execution_id):
            return
        if execution_id in host.processes:
            self.holding.add(execution_id)
            process = host.processes[execution_id]
            host.give(events.ProcessStarted(execution_id, process.pid, process.start, host.now().wall_us))
        elif execution_id in host.ended:
            why = MACHINE_RESTARTED if execution_id in self.interrupted else ""
            ending, problem = host.ended[execution_id], host.output_problems.get(execution_id)
            timed_out = execution_id in self._timed_out
            host.give(events.ProcessEnded(execution_id, ending, host.now().wall_us, why, problem, timed_out=timed_out))
        else:
            host.give(events.ProcessLost(execution_id, MACHINE_RESTARTED if rebooted else NO_EXIT_STATUS))
