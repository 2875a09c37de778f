"""The results of processes while the machine shuts down. The tests send TERM in place of the unit."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from pathlib import Path

from meshcron.core.events import ProcessEnded
from meshcron.domain.reasons import MACHINE_RESTARTED
from meshcron.runtime.processes.container.inside import Inside
from tests.integration.agent.real_agent import until_there
from tests.integration.runtime.job_processes import Stage, written

Play = Callable[..., None]


def test_a_command_that_ends_before_its_term_keeps_its_result(play: Play, tmp_path: Path) -> None:
    async def scenario(stage: Stage) -> None:
        await stage.started(until_there(tmp_path / "done"))
        stage.processes.shut_down()
        (tmp_path / "done").touch()
        ended = await stage.event(ProcessEnded)
        assert (ended.ending.exit_code, ended.why, stage.processes.is_busy) == (0, "", False)

    play(scenario)


def test_a_command_that_is_spawned_after_the_units_term_gets_term_from_the_agent(play: Play) -> None:
    async def scenario(stage: Stage) -> None:
        stage.processes.shut_down()
        stage.launch("sleep 60")
        assert stage.processes.is_busy
        ended = await stage.event(ProcessEnded)
        assert (ended.ending.signal, ended.why) == (15, MACHINE_RESTARTED)

    play(scenario)


def test_a_command_that_may_still_run_in_its_container_has_no_result(play: Play, tmp_path: Path) -> None:
    async def scenario(stage: Stage) -> None:
        started = await stage.started(f"echo $$ >{tmp_path}/pid; exec sleep 60")
        await written(stage, tmp_path / "pid")
        directory = stage.processes._running["a"].container_record = f"{stage.directory}/open/a"
        Inside("a", unstoppable="it may still run").write(directory)
        stage.processes.shut_down()
        os.killpg(started.pid, signal.SIGTERM)
        await stage.until(lambda: not stage.processes.is_busy)
        assert stage.events == [started]
        stage.processes.adopt("a", started.pid, started.process_start, rebooted=True)
        assert (await stage.event(ProcessEnded)).why == MACHINE_RESTARTED

    play(scenario)
