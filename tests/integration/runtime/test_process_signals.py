"""Stopping jobs with TERM and KILL, including processes that ignore signals or leave their process group."""

from __future__ import annotations

import asyncio
import errno
import os
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from meshcron.core.events import ProcessEnded
from meshcron.runtime.processes.host.table import Table, process_stat
from tests.integration.runtime.job_processes import Stage, alive, written

Play = Callable[..., None]


def test_term_reaches_the_whole_group(play: Play, tmp_path: Path) -> None:
    """TERM ends the shell, its child and its grandchild, and the result names the signal."""
    pids = tmp_path / "pids"

    async def scenario(stage: Stage) -> None:
        await stage.started(f"(sleep 60 & echo $! >> {pids}; wait) & echo $! >> {pids}; wait")
        family = await written(stage, pids, 2)
        stage.processes.signal("a", force=False)
        ending = await stage.ended()
        assert (ending.exit_code, ending.signal) == (None, 15)
        await stage.until(lambda: not any(alive(pid) for pid in family))

    play(scenario)


def test_sigterm_is_sent_again_if_it_arrived_before_the_command_had_started(
    play: Play, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first SIGTERM arrives just before the trampoline starts the job's command, and so misses it. The agent sends
    a second one, which ends the command."""
    lost: list[int] = []
    found, sent = Table.job, os.killpg

    def job(table: Table, pid: int) -> int:
        return found(table, pid) if lost else 0

    def killpg(pid: int, number: int) -> None:
        if lost:
            sent(pid, number)
        else:  # on the trampoline
            lost.append(number)

    async def scenario(stage: Stage) -> None:
        await stage.started("sleep 60")
        monkeypatch.setattr(Table, "job", job)
        monkeypatch.setattr(os, "killpg", killpg)
        stage.processes.signal("a", force=False)
        ending = await stage.ended()
        assert (ending.exit_code, ending.signal) == (None, 15)

    play(scenario)


def test_a_job_that_handles_term_keeps_its_exit_code_and_output(play: Play, tmp_path: Path) -> None:
    pids = tmp_path / "pids"

    async def scenario(stage: Stage) -> None:
        await stage.started(f"trap 'echo bye; exit 4' TERM; echo $$ >> {pids}; while :; do sleep 0.05; done")
        await written(stage, pids)
        stage.processes.signal("a", force=False)
        ending = await stage.ended()
        assert ending.exit_code == 4
        assert ending.output_tail.endswith("bye\n")  # its shell may report the death of `sleep` before that

    play(scenario)


def test_a_job_that_ignores_term_is_ended_by_kill(play: Play, tmp_path: Path) -> None:
    """KILL ends the job and its whole process group."""
    pids = tmp_path / "pids"

    async def scenario(stage: Stage) -> None:
        await stage.started(f"trap '' TERM; sleep 60 & echo $! >> {pids}; wait; sleep 60")
        family = await written(stage, pids)
        stage.processes.signal("a", force=False)
        time.sleep(0.2)  # noqa: ASYNC251 - the loop has nothing to do: nothing may happen
        assert all(alive(pid) for pid in family)
        stage.processes.signal("a", force=True)
        ending = await stage.ended()
        assert (ending.exit_code, ending.signal) == (None, 9)
        await stage.until(lambda: not any(alive(pid) for pid in family))

    play(scenario)


@pytest.mark.parametrize(
    "command",
    [
        pytest.param("sh -c 'trap \"\" TERM; echo $$ >> PIDS; while :; do sleep 0.1; done'; true", id="a child"),
        pytest.param("(trap '' TERM; exec sh -c 'echo $$ >> PIDS; exec sleep 60') & wait", id="in the background"),
        pytest.param(
            "set -m; (trap '' TERM; exec sh -c 'echo $$ >> PIDS; exec sleep 60') & wait", id="in its own group"
        ),
    ],
)
def test_a_stopped_execution_counts_as_running_until_its_last_process_has_ended(
    play: Play, tmp_path: Path, command: str
) -> None:
    """SIGTERM ends a job's shell, but a program that the shell started ignores the signal. The execution ends only when
    SIGKILL has ended that program too."""
    pids = tmp_path / "pids"

    async def scenario(stage: Stage) -> None:
        trampoline = (await stage.started(command.replace("PIDS", str(pids)))).pid
        (ignores_term,) = await written(stage, pids)
        stage.processes.signal("a", force=False)
        await stage.until(lambda: not alive(trampoline))
        await asyncio.sleep(0.3)
        assert alive(ignores_term)
        assert not [event for event in stage.events if isinstance(event, ProcessEnded)]
        stage.processes.signal("a", force=True)
        assert (await stage.ended()).signal == signal.SIGTERM
        assert not alive(ignores_term)

    play(scenario)


def test_a_job_that_ends_by_itself_may_leave_a_daemon(play: Play, tmp_path: Path) -> None:
    """The job was not stopped, so it ends with its shell, and its daemon keeps running."""
    pids = tmp_path / "pids"

    async def scenario(stage: Stage) -> None:
        assert (await stage.run(f"sleep 60 & echo $! >> {pids}")).exit_code == 0
        (daemon,) = await written(stage, pids)
        assert alive(daemon)
        os.kill(daemon, signal.SIGKILL)

    play(scenario)


def test_sigterm_ends_a_job_that_was_suspended_with_sigstop(play: Play, tmp_path: Path) -> None:
    """All processes of the job are suspended. They must still end when the agent sends SIGTERM."""
    pids = tmp_path / "pids"

    async def scenario(stage: Stage) -> None:
        await stage.started(f"echo $$ >> {pids}; kill -STOP 0; sleep 60")
        (pid,) = await written(stage, pids)
        await stage.until(lambda: (process_stat(pid) or pytest.fail("it ended")).state == "T")
        stage.processes.signal("a", force=False)
        assert (await stage.ended()).signal == 15

    play(scenario)


@pytest.mark.parametrize(
    "escape",
    [
        pytest.param("setsid sleep 60 & echo $! >> PIDS; wait", id="its parent lives"),
        pytest.param("(setsid sh -c 'echo $$ >> PIDS; exec sleep 60' &); sleep 60", id="its parent is gone"),
        pytest.param(
            "(setsid sh -c 'echo $$ >> PIDS; exec sleep 60' >/dev/null 2>&1 &); sleep 60", id="and it writes elsewhere"
        ),
        pytest.param(
            "(env -i setsid sh -c 'echo $$ >> PIDS; exec sleep 60' &); sleep 60", id="and it has only the output"
        ),
        pytest.param(
            "(setsid sh -c '(setsid sh -c \"echo \\$\\$ >> PIDS; exec sleep 60\" >/dev/null &)' &); sleep 60",
            id="twice",
        ),
    ],
)
def test_kill_reaches_processes_that_left_the_group(play: Play, tmp_path: Path, escape: str) -> None:
    """A grandchild in a session of its own, double forks included, does not outlive a KILL (fault 34)."""
    pids = tmp_path / "pids"

    async def scenario(stage: Stage) -> None:
        await stage.started(escape.replace("PIDS", str(pids)), env={"MESHCRON_EXECUTION": "17-x"})
        (escaped,) = await written(stage, pids)
        stage.processes.signal("a", force=True)
        assert (await stage.ended()).signal == 9
        await stage.until(lambda: process_stat(escaped) is None)

    play(scenario)


def test_sigkill_reaches_a_daemon_of_a_job_even_after_sigterm_has_ended_its_parent(play: Play, tmp_path: Path) -> None:
    """A job starts a daemon that can be traced to the job only through its parent process. SIGTERM ends that parent,
    but the daemon ignores it. The SIGKILL that follows must still find the daemon."""
    pids = tmp_path / "pids"

    async def scenario(stage: Stage) -> None:
        ignores_term = f"trap '' TERM; echo $$ >> {pids}; sleep 60 & wait; wait"
        daemon = 'env -i /usr/bin/setsid /bin/sh -c "$DEAF" >/dev/null 2>&1'
        await stage.started(
            f"({daemon} & wait) & trap '' TERM; sleep 60 & wait; wait; sleep 60", env={"DEAF": ignores_term}
        )
        (escaped,) = await written(stage, pids)
        stage.processes.signal("a", force=False)
        time.sleep(0.1)  # noqa: ASYNC251 - the grace period
        stage.processes.signal("a", force=True)
        await stage.ended()
        await stage.until(lambda: process_stat(escaped) is None)

    play(scenario)


@pytest.fixture
def exhaust_descriptors(monkeypatch: pytest.MonkeyPatch) -> Callable[[], list[float]]:
    """A function that makes the next three reads of the process table fail with EMFILE. It returns the times of all
    reads."""

    def begin() -> list[float]:
        attempts: list[float] = []
        taken = Table.taken

        def refused() -> Table:
            attempts.append(time.monotonic())
            if len(attempts) > 3:
                return taken()
            raise OSError(errno.EMFILE, "Too many open files")

        monkeypatch.setattr(Table, "taken", refused)
        return attempts

    return begin


@pytest.mark.parametrize("force", [False, True])
def test_a_job_is_signalled_even_if_the_agent_has_no_free_file_descriptors(
    play: Play, tmp_path: Path, exhaust_descriptors: Callable[[], list[float]], force: bool
) -> None:
    """The agent has no free file descriptor, so it cannot list processes. It still signals the job's process group at
    once. With SIGKILL, it also kills a process outside that group as soon as it can list processes again."""
    pids = tmp_path / "pids"

    async def scenario(stage: Stage) -> None:
        await stage.started(f"echo $$ >> {pids}; setsid sh -c 'echo $$ >> {pids}; exec sleep 60' & wait; sleep 60")
        command, escaped = await written(stage, pids, 2)
        attempts = exhaust_descriptors()
        # The core requests the signal only once.
        stage.processes.signal("a", force=force)
        assert len(attempts) == 1
        assert (await stage.ended()).signal == (9 if force else 15)
        assert not alive(command)
        if force:
            await stage.until(lambda: process_stat(escaped) is None)
            assert len(attempts) > 3
        else:
            os.kill(escaped, signal.SIGKILL)

    play(scenario)


def test_sigterm_is_sent_again_to_a_starting_command_once_the_agent_has_free_file_descriptors(
    play: Play, monkeypatch: pytest.MonkeyPatch, exhaust_descriptors: Callable[[], list[float]]
) -> None:
    """SIGTERM arrives before the job's command has started, and so misses it. The agent needs a file descriptor to
    notice that, and has none at first. Once it has one, it sends SIGTERM again."""
    sent, numbers = os.killpg, list[int]()

    def killpg(pid: int, number: int) -> None:
        if attempts[3:]:
            sent(pid, number)
        else:  # on the trampoline
            numbers.append(number)

    attempts: list[float] = []

    async def scenario(stage: Stage) -> None:
        nonlocal attempts
        await stage.started("sleep 60")
        attempts = exhaust_descriptors()
        monkeypatch.setattr(os, "killpg", killpg)
        stage.processes.signal("a", force=False)
        ending = await stage.ended()
        assert (ending.exit_code, ending.signal) == (None, 15)
        assert numbers == [signal.SIGTERM, signal.SIGCONT]

    play(scenario)


def test_killing_one_execution_does_not_affect_a_similar_one(play: Play, tmp_path: Path) -> None:
    pids = tmp_path / "pids"

    async def scenario(stage: Stage) -> None:
        for name in ("a", "b"):
            await stage.started(f"setsid sleep 60 & echo $! >> {pids}; wait", name, env={"MESHCRON_EXECUTION": name})
            await written(stage, pids, 1 if name == "a" else 2)
        of_a, of_b = await written(stage, pids, 2)
        stage.processes.signal("a", force=True)
        await stage.ended("a")
        await stage.until(lambda: process_stat(of_a) is None)
        assert alive(of_b)
        assert not [event for event in stage.events if isinstance(event, ProcessEnded) and event.execution_id == "b"]

    play(scenario)


def test_kill_ends_a_fork_bomb(play: Play, tmp_path: Path) -> None:
    """The signal goes to the whole process group, so one KILL ends a job that forks rapidly. The test bounds the number
    of forks."""
    pids = tmp_path / "pids"

    async def scenario(stage: Stage) -> None:
        bomb = "f() { [ $1 -gt 0 ] || { sleep 60; return; }; f $(($1 - 1)) & f $(($1 - 1)) & wait; }; f 6"
        started = await stage.started(f"echo $$ >> {pids}; {bomb}")
        await written(stage, pids)
        stage.processes.signal("a", force=True)
        assert (await stage.ended()).signal == 9

        def members() -> list[int]:
            stats = [process_stat(int(entry.name)) for entry in Path("/proc").iterdir() if entry.name.isdigit()]
            return [stat.pid for stat in stats if stat and stat.session == started.pid]

        await stage.until(lambda: not members())

    play(scenario)


def test_a_signal_for_an_unknown_or_finished_execution_is_ignored(play: Play) -> None:

    async def scenario(stage: Stage) -> None:
        stage.processes.signal("never", force=True)
        await stage.run("true")
        stage.processes.signal("a", force=True)
        assert len(stage.events) == 2

    play(scenario)


def test_an_execution_stays_open_if_its_trampoline_exits_but_another_process_ignores_sigterm(play, tmp_path):
    """SIGTERM ends a job's trampoline at once, but one of the job's processes ignores the signal. The execution must
    still count as running."""
    pids = tmp_path / "pids"

    async def scenario(stage):
        started = await stage.started(f"cd / && sh -c 'trap \"\" TERM; echo $$ >> {pids}; exec sleep 60'; :")
        [stubborn] = await written(stage, pids)
        stage.processes.signal("a", force=False)
        # The trampoline exits so soon that the agent's cached process table still lists it.
        os.waitid(os.P_PID, started.pid, os.WEXITED | os.WNOWAIT)  # noqa: ASYNC222 - the loop must not turn
        stage.processes._on_process_exited(stage.processes._running["a"])
        try:
            assert "a" in stage.still_open()
        finally:
            os.kill(stubborn, signal.SIGKILL)
        await stage.ended()

    play(scenario)
