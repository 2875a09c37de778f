"""Builds of Python that lack functions for recent system calls, and errors in the threads that start processes."""

from __future__ import annotations

import os
import signal

import pytest

from meshcron.core.events import ProcessLost
from meshcron.runtime.processes import starts
from tests.integration.runtime.test_process_signals import alive, written


@pytest.fixture
def old_glibc(monkeypatch):
    """Remove what the builds of conda-forge and uv lack."""
    for module, name in ((os, "pidfd_open"), (os, "memfd_create"), (os, "MFD_CLOEXEC"), (signal, "pidfd_send_signal")):
        monkeypatch.delattr(module, name, raising=False)


def test_jobs_run_and_are_killed(play, old_glibc, tmp_path):
    """The payload needs memfd_create. Only pidfd_send_signal reaches a process that has left the group."""

    async def story(stage):
        assert await stage.output("cat", payload="hello") == "hello"
        await stage.started(f"setsid sh -c 'echo $$ >> {tmp_path}/pids; exec sleep 60' & wait", "b")
        [escaped] = await written(stage, tmp_path / "pids")
        stage.processes.signal("b", force=True)
        await stage.ended("b")
        await stage.until(lambda: not alive(escaped))

    play(story)


def test_an_error_in_a_thread_is_recorded_and_later_jobs_run(play, monkeypatch):
    async def story(stage):
        with monkeypatch.context() as patched:
            patched.setattr(starts, "spawn", lambda plan, folder: 1 / 0)
            for number in range(starts.THREADS):
                stage.launch("true", f"broken{number}")
                assert "ZeroDivisionError" in repr(await stage.event(ProcessLost, f"broken{number}"))
        assert await stage.output("echo runs") == "runs\n"

    play(story)
