"""The format of the agent's log, and what happens to lines that cannot be written."""

from __future__ import annotations

import itertools
import json
import logging
import os
import pty
import select
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import structlog

from meshcron.runtime import logs
from meshcron.runtime.logs import NOTICE, LogFile, configure_logs, non_blocking

SCRIPT = """
import structlog
from meshcron.runtime.logs import configure_logs
configure_logs({level!r}, {form!r})
log = structlog.get_logger("meshcron")
log.info("quiet")
log.warning("l\\u00e4ut \\udcff", code=7)
print("went on")
"""


@pytest.fixture(autouse=True)
def unconfigured() -> Iterator[None]:
    before = logging.lastResort
    yield
    structlog.reset_defaults()
    logging.lastResort = before


def run(level: str, form: str, stderr: int) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(
        [sys.executable, "-c", SCRIPT.format(level=level, form=form)], stdout=subprocess.PIPE, stderr=stderr, check=True
    )


def test_the_json_log_has_one_object_per_line() -> None:
    """Each object has a level and a timestamp, and may contain any characters."""
    done = run("info", "json", subprocess.PIPE)
    quiet, loud = (json.loads(line) for line in done.stderr.splitlines())
    assert (quiet["event"], quiet["level"]) == ("quiet", "info")
    assert (loud["level"], loud["code"]) == ("warning", 7)
    assert loud["timestamp"].endswith("Z")


def test_the_text_log_omits_lines_below_the_level() -> None:
    lines = run("warning", "text", subprocess.PIPE).stderr.decode().splitlines()
    assert len(lines) == 1
    assert "l\u00e4ut" in lines[0]
    assert "code" in lines[0]


def test_a_log_on_a_full_disk_does_not_stop_the_agent() -> None:
    """The line is lost, and the program continues."""
    with Path("/dev/full").open("wb") as full:
        assert run("info", "text", full.fileno()).stdout == b"went on\n"


def test_writing_to_a_closed_pipe_or_descriptor_does_not_raise() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    assert LogFile(writer).write("line\n") == 5
    os.close(writer)
    assert LogFile(writer).write("line\n") == 5


def read_all(fd: int) -> bytes:
    """Everything written so far. No wait is needed: polling a terminal flushes its pending input."""
    chunks = []
    while select.select([fd], [], [], 0)[0]:
        chunks.append(os.read(fd, 1 << 20))
    return b"".join(chunks)


@pytest.mark.parametrize("open_pair", [os.pipe, pty.openpty, socket.socketpair], ids=["pipe", "terminal", "socket"])
def test_a_stalled_log_reader_does_not_block_the_agent(open_pair: Callable[[], tuple[Any, Any]]) -> None:
    """Lines that do not fit into the buffer are dropped. Their number is logged once there is room again."""
    ends = open_pair()
    reader, writer = (os.dup(end if isinstance(end, int) else end.fileno()) for end in ends)
    file = LogFile(non_blocking(writer), lambda lost: f"{lost} lost\n")
    line = "x" * 150 + "\n"
    for _ in range(5_000):
        file.write(line)
    seen = read_all(reader)
    file.write("and on\n")
    seen += read_all(reader)
    file.write("and on\n")
    assert read_all(reader).split() == [b"and", b"on"]
    lines = seen.decode().split()
    kept = lines.count(line.strip())
    losses = [int(before) for before, word in itertools.pairwise(lines) if word == "lost"]
    assert kept > 50
    # A line counts as lost even if only its end was lost. A terminal may free some buffer space by itself.
    assert sum(losses) in (5_000 - kept, 5_000 - kept + len(losses))
    assert seen.replace(b"\r", b"").endswith(b" lost\nand on\n")


@pytest.mark.parametrize("form", ["text", "json"])
def test_lost_lines_are_reported_in_the_format_of_the_log(form: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The report is an ordinary warning line, in text or in JSON."""
    reader, writer = os.pipe()
    monkeypatch.setattr(logs, "STDERR_FD", writer)
    configure_logs("info", form)
    log = structlog.get_logger()
    for number in range(1000):
        log.info("x" * 150, number=number)
    kept = read_all(reader).count(b"\n")
    log.info("and on")
    notice, last = read_all(reader).decode().splitlines()[-2:]
    assert "and on" in last
    assert "warning" in notice
    assert NOTICE in notice
    if form == "json":
        assert json.loads(notice)["lines_lost"] == 1000 - kept


def test_library_logs_use_the_same_non_blocking_writer() -> None:
    configure_logs("info", "text")
    handler = logging.lastResort
    assert isinstance(handler, logging.StreamHandler)
    assert isinstance(handler.stream, LogFile)
    assert handler.level == logging.WARNING


def test_the_configured_level_filters_later_log_calls() -> None:
    configure_logs("error", "text")
    assert not structlog.get_logger().is_enabled_for(30)


@pytest.mark.expensive
@pytest.mark.parametrize("form", ["text", "json"])
def test_a_traceback_shows_no_variables(form):
    """Variables may hold secrets, and structlog prints them by default if the package rich is installed."""
    script = SCRIPT.format(level="error", form=form)
    script += "secret = 'ses' + 'ame'\ntry: 1 / 0\nexcept Exception: log.exception('defect')"
    output = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stderr
    assert "ZeroDivisionError" in output
    assert "sesame" not in output
