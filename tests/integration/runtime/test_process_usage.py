"""The CPU time and peak memory of real processes are true or absent."""

from __future__ import annotations

import errno
import os
import signal
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec import UNSET

from meshcron.domain.model import Usage
from meshcron.runtime.processes.host.usage import UsageMeter


def used(kib):
    return SimpleNamespace(ru_utime=1.5, ru_stime=0.25, ru_maxrss=kib)


def test_memory_is_reported_only_if_it_clearly_exceeds_the_current_peak_of_the_agent(monkeypatch):
    meter = UsageMeter()
    for own_kib, kib, expected in [
        (60_000, 60_000, 0),
        (60_000, 61_000, 0),
        (60_000, 70_000, 70_000),
        (200_000, 200_000, 0),
        (200_000, 300_000, 300_000),
    ]:
        status = f"VmPeak:\t9999999 kB\nVmHWM:\t  {own_kib} kB\nVmRSS:\t   50000 kB\n".encode()
        monkeypatch.setattr(Path, "read_bytes", lambda _, status=status: status)
        assert meter.usage(used(kib)) == Usage(1_750_000, expected * 1024)


def out_of_descriptors(_):
    raise OSError(errno.EMFILE, "Too many open files")


@pytest.mark.parametrize("read", [out_of_descriptors, lambda _: b"VmRSS:\t50000 kB\n"], ids=["unreadable", "missing"])
def test_memory_is_not_reported_if_the_peak_of_the_agent_is_unknown(monkeypatch, read):
    monkeypatch.setattr(Path, "read_bytes", read)
    assert UsageMeter().usage(used(300_000)) == Usage(1_750_000, 0)


@pytest.mark.parametrize(
    ("command", "has_usage"),
    [
        ("true", True),
        ("exit 3", True),
        ("timeout -s KILL 0.05 sleep 60; exit $?", False),
        ("timeout 0.05 sh -c 'sleep 60; true'", False),
        ("sleep 1 & kill -KILL $$", False),
        ("sleep 1 & kill -KILL 0", False),
        ("trap 'exit 1' TERM; sleep 1 & kill -TERM 0; wait", False),
    ],
)
def test_a_command_has_a_usage_unless_a_signal_kept_it_from_waiting_for_its_children(play, command, has_usage):
    async def scenario(stage):
        assert bool((await stage.run(command)).usage) == has_usage

    play(scenario)


def test_a_stopped_command_has_no_usage_even_if_it_exits_with_0(play, tmp_path):
    async def scenario(stage):
        await stage.started(f"trap 'exit 0' TERM; (touch {tmp_path}/ready; exec sleep 60) & wait")
        await stage.until((tmp_path / "ready").exists)
        stage.processes.signal("a", force=False)
        ending = await stage.ended()
        assert (ending.exit_code, ending.usage) == (0, UNSET)

    play(scenario)


def test_a_command_whose_trampoline_was_reaped_elsewhere_has_a_result_but_no_usage(play, tmp_path):
    async def scenario(stage):
        pid = (await stage.started(f"trap 'exit 3' USR1; touch {tmp_path}/ready; while :; do sleep 0.02; done")).pid
        await stage.until((tmp_path / "ready").exists)
        os.killpg(pid, signal.SIGUSR1)
        os.waitpid(pid, 0)  # noqa: ASYNC222 - the event loop must not reap it first
        ending = await stage.ended()
        assert (ending.exit_code, ending.usage) == (3, UNSET)

    play(scenario)
