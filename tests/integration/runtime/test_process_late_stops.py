"""A stop counts only if it reaches a running command. `wait_for` blocks the event loop, as a stall does."""

import os
from pathlib import Path

import pytest

from meshcron.core.events import ProcessEnded
from meshcron.runtime.processes import launch
from tests.integration.agent.real_agent import until_there, wait_for
from tests.integration.runtime.job_processes import alive, written


async def result(stage):
    ended = await stage.event(ProcessEnded)
    return ended.ending.exit_code, ended.ended_before_stop


@pytest.mark.parametrize("code", [0, 3])
def test_a_stop_does_not_count_after_an_exit_that_the_agent_has_not_noticed(play, tmp_path, code):
    async def scenario(stage):
        started = await stage.started(f"{until_there(tmp_path / 'go')}; exit {code}")
        (tmp_path / "go").touch()
        wait_for(lambda: not alive(started.pid))
        stage.processes.signal("a", force=False)
        assert await result(stage) == (code, True)

    play(scenario)


@pytest.mark.parametrize("code", [0, 3])
def test_a_stop_does_not_count_while_the_trampoline_waits_for_the_disk(play, tmp_path, monkeypatch, code):
    """A named pipe holds the trampoline just before it writes the status. vm/test_pressure.py freezes a real disk."""
    os.mkfifo(tmp_path / "disk")
    stall = f"s=$?; echo $$ >{tmp_path}/waits; read -r _ <{tmp_path}/disk;"
    monkeypatch.setattr(launch, "ON_HOST", launch.ON_HOST.replace("s=$?;", stall))

    async def scenario(stage):
        await stage.started(f"exit {code}")
        await written(stage, tmp_path / "waits")
        stage.processes.signal("a", force=False)
        stage.processes.signal("a", force=True)
        disk.write(b"\n")
        assert await result(stage) == (code, True)

    with (tmp_path / "disk").open("r+b", buffering=0) as disk:
        play(scenario)


def test_a_stop_does_not_count_if_the_command_ends_while_the_agent_waits_for_the_disk(play, tmp_path, monkeypatch):
    async def scenario(stage):
        started = await stage.started(until_there(tmp_path / "go"))
        marks = []

        def slow_touch(mark):
            (tmp_path / "go").write_text("")
            wait_for(lambda: not alive(started.pid))
            mark.write_text("")
            marks.append(mark)

        monkeypatch.setattr(Path, "touch", slow_touch)
        stage.processes.signal("a", force=False)
        assert await result(stage) == (0, True)
        assert [mark.exists() for mark in marks] == [False]

    play(scenario)


def test_a_stop_that_crosses_the_result_neither_counts_nor_ends_a_daemon(play, tmp_path):
    async def scenario(stage):
        await stage.run(f"({until_there(tmp_path / 'go')}; touch {tmp_path}/survived) &")
        stage.processes.signal("a", force=False)
        (tmp_path / "go").touch()
        assert await result(stage) == (0, True)
        await stage.until((tmp_path / "survived").exists)

    play(scenario)


def test_a_stop_counts_if_the_command_traps_it_and_exits_with_0(play, tmp_path):
    async def scenario(stage):
        await stage.started(f"trap 'exit 0' TERM; echo $$ >{tmp_path}/pid; {until_there(tmp_path / 'never')}")
        await written(stage, tmp_path / "pid")
        stage.processes.signal("a", force=False)
        assert await result(stage) == (0, False)

    play(scenario)
