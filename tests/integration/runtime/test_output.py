"""The output of real commands: its size limits, which parts are kept, and reading it while it grows."""

from __future__ import annotations

import asyncio
import errno
import os
import resource
import shutil
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from meshcron.core.events import ProcessEnded
from meshcron.domain.constants import OUTPUT_TAIL_BYTES
from meshcron.runtime.processes import output, processes, record, spawn, starts
from meshcron.runtime.processes.host import tee
from meshcron.runtime.processes.host.table import ProcessStat, process_stat
from tests.integration.agent.real_agent import until_there

Play = Callable[..., None]
Stage = Any

MIB = 1024 * 1024


CAP_BYTES = 10 * MIB

MOSTLY_ABOVE_BYTES = 32 * MIB
"""How far an output usually exceeds the limit. A growing output is trimmed 100 times a second, and may grow at 1 GB/s.
"""

ONCE_ABOVE_BYTES = 192 * MIB
"""How far an output may exceed the limit at its peak. After a pause in the output, the next size check is 0.1 s away.
On two cores, 90 to 122 MiB were measured, which is all that the command can write in that time. The excess depends on
the write rate, not on the duration."""


def disk_bytes(path: Path) -> int:
    return path.stat().st_blocks * 512


def resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()


def read_all(stage: Stage, execution_id: str = "a") -> bytes:
    data, offset, ended = b"", 0, False
    while not ended:
        part, offset, ended = stage.processes.read_output(execution_id, offset, 100_000)
        assert part or ended
        data += part
    return data


IN_CHUNKS = "for i in 0 1 2 3 4 5 6 7; do seq -f %015.0f $((i * 32768)) $((i * 32768 + 32767)); sleep 0.03; done"
"""A command that writes 4 MiB of numbered lines. The size is checked in its pauses, and exceeds the limit many times.
"""


def split_at_gap(data: bytes) -> tuple[bytes, int, bytes]:
    """Split a truncated output into its head, the number of missing bytes, and its tail."""
    head, _, rest = data.partition(b"\n[meshcron: ")
    missing, line, tail = rest.partition(b" bytes not kept]\n")
    assert line
    return head, int(missing), tail


def flood(size: int) -> str:
    """A command that writes numbered lines of 16 bytes, `size` in all, from one long-lived process."""
    return f"seq -f %015.0f 0 {size // 16 - 1}"


def test_the_output_keeps_stdout_and_stderr_in_the_sequence_in_which_they_were_written(play: Play) -> None:
    """Both streams go into one output, which the agent keeps in full. The result of the run contains only the last 4
    KiB."""

    async def scenario(stage: Stage) -> None:
        ending = await stage.run("echo out; echo err >&2; echo out again")
        assert (ending.output_tail, ending.output_bytes, ending.output_truncated) == (
            "out\nerr\nout again\n",
            18,
            False,
        )
        ending = await stage.run(flood(80_000), "b")
        assert ending.output_bytes == 80_000
        assert not ending.output_truncated
        assert len(ending.output_tail) == OUTPUT_TAIL_BYTES
        assert ending.output_tail.endswith("000000000004999\n")
        assert read_all(stage, "b") == b"".join(b"%015d\n" % number for number in range(5000))

    play(scenario)


def test_undecodable_bytes_are_kept_in_the_file_and_replaced_in_the_record(play: Play) -> None:

    async def scenario(stage: Stage) -> None:
        ending = await stage.run("printf 'a\\377\\000\\303\\050z'")
        assert ending.output_tail == "a\ufffd\x00\ufffd(z"
        assert ending.output_bytes == 6
        assert read_all(stage) == b"a\xff\x00\xc3(z"

    play(scenario)


def check_flood_is_bounded(play: Play, size: int) -> None:
    async def scenario(stage: Stage) -> None:
        before, highest, on_disk = resident_bytes(), 0, [0]
        stage.launch(f"yes 0123456789 | head -c {size}; echo the end")
        await stage.started("sleep 0.3; echo unaffected", "other")
        while stage.still_open():
            highest = max(highest, resident_bytes())
            path = stage.processes.output_path("a")
            on_disk.append(disk_bytes(path) if path else 0)
            await asyncio.sleep(0.02)
        ending = await stage.ended()
        assert highest - before < 8 * MIB
        assert (ending.output_bytes, ending.output_truncated) == (size + 8, True)
        assert ending.output_tail.endswith("the end\n")
        assert disk_bytes(stage.processes.output_path("a")) <= CAP_BYTES
        usual, most = sorted(on_disk)[len(on_disk) // 2], max(on_disk)
        print(f"on disk while it was written: usually {usual // MIB} MiB, at most {most // MIB}")
        assert usual < CAP_BYTES + MOSTLY_ABOVE_BYTES
        assert most < CAP_BYTES + ONCE_ABOVE_BYTES
        data = read_all(stage)
        assert len(data) <= CAP_BYTES
        assert data.startswith(b"0123456789\n0123456789\n")
        assert data.endswith(b"the end\n")
        assert data.count(b"[meshcron:") == 1
        assert (await stage.ended("other")).output_tail == "unaffected\n"

    play(scenario)


def test_300_mb_of_job_output_use_bounded_memory_and_disk_space(play: Play) -> None:
    """This is a faster version of the test with 1 GB of output (fault 33)."""
    check_flood_is_bounded(play, 300 * 1000 * 1000)


@pytest.mark.slow
def test_a_gigabyte_of_output_is_bounded(play: Play) -> None:
    """Fault 33: 1 GB of output grows memory by less than 8 MB. Disk usage stays within the limit, plus what can be
    written between two size checks."""
    check_flood_is_bounded(play, 1000 * 1000 * 1000)


def test_a_truncated_output_keeps_its_head_and_tail_and_marks_the_gap(play: Play) -> None:
    """One line between the head and the tail gives the number of missing bytes. Read offsets still refer to the
    original stream."""
    size = 4 * MIB
    whole = b"".join(b"%015d\n" % number for number in range(size // 16))

    async def scenario(stage: Stage) -> None:
        ending = await stage.run(IN_CHUNKS)
        assert ending.output_truncated
        assert ending.output_bytes == size
        head, missing, tail = split_at_gap(read_all(stage))
        assert len(head) + missing + len(tail) == size
        assert 64 * 1024 <= len(head) < 256 * 1024 < len(tail)
        assert whole.startswith(head)
        assert whole.endswith(tail)
        assert disk_bytes(stage.processes.output_path("a")) <= 600 * 1024
        # A read from an offset inside the gap returns a marker for the rest of the gap.
        part, offset, _ = stage.processes.read_output("a", len(head) + 10, 100)
        assert part == b"\n[meshcron: %d bytes not kept]\n" % (missing - 10)
        assert offset == len(head) + missing

    play(scenario, output_bytes_max=600 * 1024)


def test_a_long_output_is_limited_even_if_the_file_system_cannot_punch_holes(
    play: Play, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The agent normally frees the middle of a long output by punching a hole in the file. If the file system cannot do
    that, the agent truncates the file instead. It still keeps the beginning and the end of the output."""
    whole = b"".join(b"%015d\n" % number for number in range(4 * MIB // 16))
    wrote, cuts = tmp_path / "wrote", []
    # Bytes that are written during a truncation are lost and not counted. So the job pauses at each truncation, and
    # `late` writes such bytes instead.
    job = IN_CHUNKS.replace("sleep 0.03", f"touch {wrote}; while test -e {wrote}; do sleep 0.01; done")

    def refuse(_fd: int, _start: int, _length: int) -> None:
        raise OSError(errno.EOPNOTSUPP, "no holes here")

    def between_chunks(file: output.OutputFile) -> bool:
        if not wrote.exists():
            file.measure()
            return False
        cut = keep_bounded(file)
        wrote.unlink()
        return cut

    def late(fd: int, size: int) -> None:
        with Path(f"/proc/self/fd/{fd}").open("ab") as writer:
            writer.write(b"late\n")
        cuts.append(size)
        cut(fd, size)

    real, keep_bounded, cut = output.OutputFile.open, output.OutputFile.keep_bounded, os.ftruncate
    monkeypatch.setattr(output.OutputFile, "open", lambda path, most: real(path, most, refuse))
    monkeypatch.setattr(output.OutputFile, "keep_bounded", between_chunks)
    monkeypatch.setattr(os, "ftruncate", late)

    async def scenario(stage: Stage) -> None:
        ending = await stage.run(job)
        assert ending.output_truncated
        assert len(cuts) > 1
        assert ending.output_bytes == len(whole)
        head, missing, tail = split_at_gap(read_all(stage))
        assert len(head) + missing + len(tail) == len(whole)
        assert whole.startswith(head)
        assert whole.endswith(tail)
        assert disk_bytes(stage.processes.output_path("a")) <= 604 * 1024  # its last block may be partly filled
        assert stage.processes.output_path("a").stat().st_size <= 600 * 1024

    play(scenario, output_bytes_max=600 * 1024)


def test_output_can_be_read_while_the_job_runs(play: Play, tmp_path: Path) -> None:
    """Each read returns the output so far, the next offset, and whether the output has ended."""
    go = tmp_path / "go"

    async def scenario(stage: Stage) -> None:
        assert stage.processes.read_output("a", 0, 100) == (b"", 0, True)
        await stage.started(f"echo one; while [ ! -e {go} ]; do sleep 0.02; done; echo two")
        await stage.until(lambda: stage.processes.read_output("a", 0, 100)[0])
        assert stage.processes.read_output("a", 0, 2) == (b"on", 2, False)
        assert stage.processes.read_output("a", 2, 100) == (b"e\n", 4, False)
        assert stage.processes.read_output("a", 4, 100) == (b"", 4, False)
        go.touch()
        await stage.ended()
        assert stage.processes.read_output("a", 4, 100) == (b"two\n", 8, True)
        assert stage.processes.read_output("a", 8, 100) == (b"", 8, True)

    play(scenario)


@pytest.mark.parametrize(
    "command",
    [
        "echo two >/dev/stderr",
        "echo two >/dev/stdout",
        "echo two | tee /dev/stderr >/dev/null",
        "echo two | dd of=/proc/self/fd/1 status=none",
    ],
)
def test_a_job_that_reopens_stdout_or_stderr_keeps_its_earlier_output(play: Play, command: str) -> None:
    async def scenario(stage: Stage) -> None:
        ending = await stage.run(f"echo one; {command}; echo three")
        assert (ending.output_tail, ending.output_bytes) == ("one\ntwo\nthree\n", 14)

    play(scenario)


TEE_THAT_STOPS_EARLY = "#!/bin/sh\nexec /bin/dd bs=8192 count=1 2>/dev/null\n"
"""Like the `tee` of uutils 0.8.0, it exits with 0 after the first read, if that was short."""


async def check_a_job_that_pauses_does_all_its_work(stage: Stage, execution_id: str) -> None:
    """The job ignores the failure of the program that writes after the pause, as many scripts do."""
    ending = await stage.run("echo start; sleep 0.3; seq 20000 && echo done; true", execution_id)
    assert (ending.output_bytes, ending.output_tail[-11:]) == (108_905, "20000\ndone\n")


@pytest.mark.parametrize(
    "program",
    [None, TEE_THAT_STOPS_EARLY, "#!/bin/sh\nexit 1\n", "#!/bin/sh\nexec /bin/sleep 60\n", "not a program"],
    ids=["missing", "stops early", "fails", "hangs", "cannot be started"],
)
def test_job_output_is_captured_by_python_if_tee_does_not_work(
    play: Play, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, program: str | None
) -> None:
    if program:
        (tmp_path / "tee").write_text(program)
        (tmp_path / "tee").chmod(0o755)
    monkeypatch.setattr(tee, "COPY_SECONDS_MAX", 0.5)
    monkeypatch.setattr(spawn, "_TEE", tee.Tee(str(tmp_path)))
    play(lambda stage: check_a_job_that_pauses_does_all_its_work(stage, "a"))


def test_tee_is_checked_again_after_an_upgrade_has_replaced_it(
    play: Play, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    link, faulty = tmp_path / "tee", tmp_path / "faulty"
    link.symlink_to(shutil.which("tee"))
    faulty.write_text(TEE_THAT_STOPS_EARLY)
    faulty.chmod(0o755)
    monkeypatch.setattr(spawn, "_TEE", tee.Tee(str(tmp_path)))
    assert spawn._TEE.command() == [str(link), os.devnull]

    async def scenario(stage: Stage) -> None:
        await check_a_job_that_pauses_does_all_its_work(stage, "before")
        faulty.replace(link)
        await check_a_job_that_pauses_does_all_its_work(stage, "replaced")
        link.unlink()
        await check_a_job_that_pauses_does_all_its_work(stage, "removed")

    play(scenario)


@pytest.mark.parametrize("daemon", ["", "sleep 60 &"])
def test_a_result_includes_the_last_output_without_waiting_for_a_background_process(
    play: Play, monkeypatch: pytest.MonkeyPatch, daemon: str
) -> None:
    monkeypatch.setattr(processes, "COPIED_WITHIN_SECONDS", 3600.0)

    async def scenario(stage: Stage) -> None:
        await stage.started(f"kill -STOP $$; {daemon} echo last")
        process = stage.processes._running["a"]
        os.kill(process.copier.pid, signal.SIGSTOP)
        await stage.until(lambda: process.over or os.killpg(process.pid, signal.SIGCONT))
        await asyncio.sleep(2 * processes.DAEMON_SECONDS)
        os.kill(process.copier.pid, signal.SIGCONT)
        assert (await stage.ended()).output_tail == "last\n"
        stage.processes.signal("a", force=True)
        await stage.until(lambda: process_stat(process.copier.pid) is None)

    play(scenario)


@pytest.mark.parametrize(
    ("script", "fields"),
    [
        ("echo last", {}),
        ("echo last; exit 3", {}),
        ("sleep 60 & echo last", {}),
        ("echo last", {"fail_on_output": "x"}),
    ],
    ids=["success", "failure", "daemon", "searched"],
)
def test_a_result_waits_for_a_copier_that_gets_no_time(
    play: Play, monkeypatch: pytest.MonkeyPatch, script: str, fields: dict[str, str]
) -> None:
    monkeypatch.setattr(processes, "COPIED_WITHIN_SECONDS", 0.0)

    async def scenario(stage: Stage) -> None:
        await stage.started(f"kill -STOP $$; {script}", **fields)
        process = stage.processes._running["a"]
        os.kill(process.copier.pid, signal.SIGSTOP)
        try:
            await stage.until(lambda: process_stat(process.copier.pid).state == "T")
            await stage.until(lambda: process.over or os.killpg(process.pid, signal.SIGCONT))
            await asyncio.sleep(processes.WATCH_SECONDS)
        finally:
            os.kill(process.copier.pid, signal.SIGCONT)
        assert (await stage.ended()).output_tail == "last\n"
        stage.processes.signal("a", force=True)

    play(scenario)


def test_a_result_does_not_wait_for_a_copier_that_a_daemon_keeps_busy(
    play: Play, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "COPIED_WITHIN_SECONDS", 0.0)
    monkeypatch.setattr(processes, "CAUGHT_UP_WITHIN_SECONDS", 3600.0)
    monkeypatch.setattr(record, "process_stat", lambda pid: ProcessStat(pid, "R", 1, pid, 0))

    async def scenario(stage: Stage) -> None:
        ending = await stage.run("(while head -c 200000 /dev/zero; do sleep 0.01; done) & exit 3")
        stage.processes.signal("a", force=True)
        assert ending.exit_code == 3

    play(scenario)


@pytest.mark.parametrize("ending", ["exit 3", "kill -USR1 $$"])
def test_the_result_of_a_failed_job_includes_the_error_that_its_output_filter_passes_on_later(
    play: Play, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    monkeypatch.setattr(processes, "COPIED_WITHIN_SECONDS", 3600.0)
    script = f"""#!/bin/bash
        exec > >(sleep 0.3; while read -r line; do echo "$(date +%Y) $line"; done) 2>&1
        seq 200; echo 'disk is full' >&2; {ending}"""

    async def scenario(stage: Stage) -> None:
        lines = (await stage.run(script, uuid4().hex)).output_tail.splitlines()
        assert [line[5:] for line in lines] == [*map(str, range(1, 201)), "disk is full"]

    play(scenario)


def test_a_failed_job_has_ended_at_its_exit_although_its_result_waits_for_its_output(
    play: Play, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """A timeout during the wait neither signals the job's processes nor changes its result."""
    monkeypatch.setattr(processes, "COPIED_WITHIN_SECONDS", 3600.0)
    go = tmp_path / "go"

    async def scenario(stage: Stage) -> None:
        await stage.started(f"({until_there(go)}; echo the error) & exit 3")
        await stage.until(lambda: stage.processes._running["a"].over)
        await asyncio.sleep(0.1)
        timeout_wall_us = time.time_ns() // 1000
        stage.processes.signal("a", force=False)
        stage.processes.signal("a", force=True)
        go.touch()
        event = await stage.event(ProcessEnded)
        assert (event.ending.exit_code, event.ending.output_tail, event.ended_before_stop) == (3, "the error\n", True)
        assert event.ending.finished_wall_us < timeout_wall_us

    play(scenario)


def test_the_result_of_a_failed_job_does_not_wait_for_the_end_of_its_daemon(
    play: Play, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "COPIED_WITHIN_SECONDS", 0.3)

    async def scenario(stage: Stage) -> None:
        ending = await stage.run("sleep 600 & exit 3")
        stage.processes.signal("a", force=True)
        assert ending.exit_code == 3

    play(scenario)


def test_the_process_that_captures_job_output_survives_the_signals_of_a_shutdown(play: Play) -> None:
    async def scenario(stage: Stage) -> None:
        await stage.started("trap 'echo cleaning up; exit 3' TERM; echo ready; while :; do sleep 0.02 & wait; done")
        await stage.until(lambda: stage.processes.read_output("a", 0, 100)[0])
        for number in (signal.SIGTERM, signal.SIGHUP):
            os.kill(stage.processes._running["a"].copier.pid, number)
        stage.processes.signal("a", force=False)
        ending = await stage.ended()
        assert (ending.exit_code, ending.output_tail) == (3, "ready\ncleaning up\n")

    play(scenario)


def test_the_output_copier_of_a_finished_job_is_reaped_while_other_jobs_are_starting(
    play: Play, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A helper process copies each job's output. While jobs are starting, the agent does not reap unknown children,
    because one may be a new job. It knows the helper of a finished job, so it still reaps that."""
    monkeypatch.setattr(starts.Starts, "may_have_made", lambda *_: True)

    async def scenario(stage: Stage) -> None:
        await stage.started("sleep 60")
        copier = stage.processes._running["a"].copier
        stage.processes.signal("a", force=True)
        await stage.until(lambda: process_stat(copier.pid) is None)

    play(scenario)


def test_the_output_of_a_leftover_daemon_stays_bounded(play: Play) -> None:
    """A job has ended and its result is committed, but a daemon that it started keeps writing to its output."""

    async def scenario(stage: Stage) -> None:
        await stage.run("setsid yes &")
        stage.processes.forget("a")
        path = stage.processes.output_path("a")
        try:
            await stage.until(lambda: path.stat().st_size > 50 * MIB)
            await stage.until(lambda: disk_bytes(path) < 40 * MIB)
        finally:
            stage.processes.signal("a", force=True)
        await stage.until(lambda: not stage.processes._outputs.written("a"))
        assert disk_bytes(path) <= MIB

    play(scenario, output_bytes_max=MIB)


def test_the_output_of_a_finished_execution_stays_readable_until_its_history_is_deleted(play: Play) -> None:
    """The agent keeps one file for each finished execution that printed something. It deletes the file when the
    execution is removed from the history."""

    async def scenario(stage: Stage) -> None:
        for number in range(120):
            stage.launch("echo hello", f"e{number}")
        stage.launch("true", "silent")
        for name in [f"e{number}" for number in range(120)] + ["silent"]:
            await stage.ended(name)
            stage.processes.forget(name)
            stage.processes.forget(name)
        assert stage.processes.output_path("e7").read_text() == "hello\n"
        assert stage.processes.read_output("e7", 0, 100) == (b"hello\n", 6, True)
        kept = stage.directory / "kept"
        assert len(list(kept.iterdir())) == 120
        stage.processes.drop_output([f"e{number}" for number in range(1, 120)] + ["silent", "unknown", "../../x"])
        await stage.until(lambda: len(list(kept.iterdir())) == 1)
        assert stage.processes.read_output("e7", 0, 100) == (b"", 0, True)
        assert stage.processes.output_path("e0").read_text() == "hello\n"
        assert await stage.output("echo anew", "again") == "anew\n"

    play(scenario)


def test_an_output_file_that_is_still_open_is_not_reused(play: Play, tmp_path: Path) -> None:
    """A daemon of one job keeps its streams open.
    What it writes later does not appear in the output of the next job."""
    go, go_on = tmp_path / "go", tmp_path / "go_on"

    async def scenario(stage: Stage) -> None:
        await stage.run(f"setsid sh -c 'while [ ! -e {go} ]; do sleep 0.02; done; echo intruder' &")
        stage.processes.forget("a")
        await stage.started(f"while [ ! -e {go_on} ]; do sleep 0.02; done", "b")
        go.touch()
        await stage.until(lambda: stage.processes.read_output("a", 0, 100)[0] == b"intruder\n")
        go_on.touch()
        assert (await stage.ended("b")).output_bytes == 0

    play(scenario)
