"""The two paths of an http job's request: the ordinary program, and a sender of the fork server."""

from __future__ import annotations

import os
from contextlib import suppress

import psutil

PROGRAM, FORK = PATHS = "program", "fork"

ENV = {PROGRAM: {"SSL_UNUSED": "1"}, FORK: {}}
"""The variables with which a job takes each path, if another http job has just run."""


def is_fork(process: psutil.Process) -> bool:
    """Whether this is a fork server or one of its senders."""
    with suppress(psutil.Error):
        return "forks.server import" in " ".join(process.cmdline())
    return False


def forks_of(pid: int) -> list[psutil.Process]:
    """The fork server of an agent, and the senders that have lost theirs."""
    return [child for child in psutil.Process(pid).children() if is_fork(child)]


def path_of(port: int) -> str:
    """The path of the descendant of this process that is connected from `port`."""
    for process in psutil.Process(os.getpid()).children(recursive=True):
        with suppress(psutil.Error):
            if "-S" in process.cmdline() and any(one.laddr.port == port for one in process.net_connections("tcp4")):
                return FORK if is_fork(process) else PROGRAM
    return "unknown"
