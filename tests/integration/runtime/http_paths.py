"""The two paths of an http job's request: a process of its own, and the sender."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from meshcron.runtime.processes.launch import HTTP_REQUEST, Plan
from meshcron.runtime.processes.sender.client import Senders
from meshcron.runtime.processes.sender.submit import submit

PROGRAM, SENDER = PATHS = "program", "sender"

ENV = {PROGRAM: {"SSL_UNUSED": "1"}, SENDER: {}}
"""The variables with which a job takes each path."""


def is_sender(process: psutil.Process) -> bool:
    with suppress(psutil.Error):
        return "sender.program import" in " ".join(process.cmdline())
    return False


def senders_of(pid: int) -> list[psutil.Process]:
    """The current sender of an agent, and the retired ones that still have requests."""
    return [child for child in psutil.Process(pid).children() if is_sender(child)]


def path_of(port: int) -> str:
    """The path of the descendant of this process that is connected from `port`."""
    for process in psutil.Process(os.getpid()).children(recursive=True):
        with suppress(psutil.Error):
            ports = [connection.laddr.port for connection in process.net_connections("tcp4")]
            if port in ports and "-S" in process.cmdline():
                return SENDER if is_sender(process) else PROGRAM
    return "unknown"


@contextmanager
def sending(path: str):
    """Yield a function that sends a request on one path, without an agent. It returns the exit code and the output."""

    def send_by_program(config, env):
        done = subprocess.run(
            HTTP_REQUEST, input=json.dumps(config), env=env, text=True, capture_output=True, check=False
        )
        assert not done.stderr
        return done.returncode, done.stdout

    def send_by_sender(config, env):
        with tempfile.TemporaryDirectory() as directory:
            (output := Path(directory, "output")).touch()
            plan = Plan([], env, b"", json.dumps(config).encode(), os.geteuid(), None, b"")
            with os.fdopen(submit(plan, directory, senders, int).control) as control:
                return int(control.read().split()[0]), output.read_text()

    senders = Senders()
    try:
        yield send_by_sender if path == SENDER else send_by_program
    finally:
        if sender := senders.current:
            senders.retire()
            with suppress(ChildProcessError):
                os.waitpid(sender.pid, 0)
