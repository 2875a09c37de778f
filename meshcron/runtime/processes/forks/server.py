"""The program of the fork server. It has http_request.py and the system's CAs loaded, and forks a sender for each job.

It receives only descriptors and never reads from them, so it holds no secret. It may exit at any time: the jobs in its
queue then find no sender, and start the ordinary program.
"""

import gc
import os
import signal
import socket
import ssl
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from meshcron.runtime.processes import http_request
from meshcron.runtime.processes.forks import lifeline, sender
from meshcron.tls import client_context

AGENT_FD, LIFELINE_FD = 3, 4


def versions(paths: Iterable[str]) -> list[tuple[int, ...]]:
    """Return a value that changes when one of the files is written, replaced, created or deleted."""
    found: list[tuple[int, ...]] = []
    for path in paths:
        try:
            stat = os.stat(path)  # noqa: PTH116 - a hot path
            found.append((stat.st_dev, stat.st_ino, stat.st_size, stat.st_ctime_ns))
        except OSError:
            found.append(())
    return found


def loaded_files(ca_file: str) -> set[str]:
    """Return the interpreter, its shared libraries, and OpenSSL's configuration, which is beside its default CAs."""
    mappings = (os.fsdecode(line).split(maxsplit=5) for line in Path("/proc/self/maps").read_bytes().splitlines())
    libraries = {fields[-1] for fields in mappings if "x" in fields[1] and fields[-1].startswith("/")}
    return {sys.executable, str(Path(ca_file).with_name("openssl.cnf")), *libraries}


def reap(*_: object) -> None:
    """Collect the senders that have exited."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def fork_sender(agent: socket.socket, job: sender.Descriptors, system_tls: ssl.SSLContext) -> None:
    """Start a sender in its own session, so that it outlives the server. Raises OSError."""
    if os.fork():
        return
    try:
        agent.close()
        os.setsid()
        os.close(LIFELINE_FD)
        sender.send(job, system_tls)
    finally:
        os._exit(0)


def main(idle_seconds: float) -> None:
    """Fork a sender for each message of the agent, and acknowledge it with one byte."""
    if not lifeline.is_supported():
        return
    os.chdir("/")
    http_request.request_of("POST", "http://localhost/", {}, b"{}")  # loads codecs and patterns for all senders
    defaults = ssl.get_default_verify_paths()
    ca_file = defaults.cafile or defaults.openssl_cafile
    files = loaded_files(ca_file)
    loaded, cas, system_tls = versions(files), versions([ca_file]), client_context()
    signal.signal(signal.SIGCHLD, reap)
    agent = socket.socket(fileno=AGENT_FD)
    agent.settimeout(idle_seconds)
    gc.freeze()
    count = len(sender.Descriptors._fields)
    with suppress(OSError):  # it is idle, or cannot fork
        while len(fds := socket.recv_fds(agent, 1, count)[1]) == count and versions(files) == loaded:
            if (now := versions([ca_file])) != cas:
                cas, system_tls = now, client_context()
            fork_sender(agent, sender.Descriptors(*fds), system_tls)
            for fd in fds:
                os.close(fd)
            agent.send(b".")
