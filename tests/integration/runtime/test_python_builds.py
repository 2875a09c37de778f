"""Builds of Python and kernels that lack recent system calls, and errors in the code that starts processes."""

from __future__ import annotations

import errno
import os
import signal

import pytest

from meshcron.core.events import ProcessCancelled, ProcessLost
from meshcron.runtime.processes import barrier, spawner, starts
from meshcron.runtime.processes.host import syscalls
from tests.integration.runtime.job_processes import alive, written
from tests.integration.runtime.job_processes import barrier as due_in


@pytest.fixture
def old_glibc(monkeypatch):
    """Remove what the builds of conda-forge and uv lack."""
    for module, name in ((os, "pidfd_open"), (os, "memfd_create"), (os, "MFD_CLOEXEC"), (signal, "pidfd_send_signal")):
        monkeypatch.delattr(module, name, raising=False)
    posix_spawn = os.posix_spawn

    def without_setsid(*arguments, setsid=False, **options):
        if setsid:
            raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
        return posix_spawn(*arguments, **options)

    monkeypatch.setattr(os, "posix_spawn", without_setsid)


@pytest.mark.parametrize("refused", ["", "pidfd_open", "pidfd_send_signal"])
def test_jobs_run_and_can_be_killed_without_recent_system_calls(play, old_glibc, tmp_path, monkeypatch, refused):
    """Some Python builds lack recent system calls such as `memfd_create`, and an old container runtime may refuse
    `pidfd_open` or `pidfd_send_signal`. A job still gets its payload, and a process that has left its process group is
    still killed."""

    def refuse(*_):
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    if refused:
        monkeypatch.setattr(syscalls, refused, refuse)

    async def scenario(stage):
        assert await stage.output("cat", payload="hello", barrier=due_in(0.2)) == "hello"
        await stage.started(f"setsid sh -c 'echo $$ >> {tmp_path}/pids; exec sleep 60' & wait", "b")
        [escaped] = await written(stage, tmp_path / "pids")
        stage.processes.signal("b", force=True)
        await stage.ended("b")
        await stage.until(lambda: not alive(escaped))

    play(scenario)


@pytest.mark.parametrize(("owner", "name"), [(barrier.Barriers, "join"), (starts.Planner, "plan"), (spawner, "spawn")])
def test_a_job_can_still_start_normally_if_spawning_its_process_early_has_failed(
    play, monkeypatch, tmp_path, owner, name
):
    async def scenario(stage):
        command = f"echo once >>{tmp_path}/ran"
        with monkeypatch.context() as patched:
            patched.setattr(owner, name, lambda *_: 1 / 0)
            stage.launch(command, barrier=due_in(1))
            await stage.until(lambda: stage.events)
        assert stage.events == [ProcessCancelled("a")]
        await stage.output(command)
        assert (tmp_path / "ran").read_text() == "once\n"

    play(scenario)


def test_an_exception_in_a_spawn_thread_marks_the_execution_as_lost_and_later_jobs_run(play, monkeypatch):
    async def scenario(stage):
        with monkeypatch.context() as patched:
            patched.setattr(spawner, "spawn", lambda plan, directory: 1 / 0)
            for number in range(spawner.THREADS):
                stage.launch("true", f"broken{number}")
                assert "ZeroDivisionError" in repr(await stage.event(ProcessLost, f"broken{number}"))
        assert await stage.output("echo runs") == "runs\n"

    play(scenario)
