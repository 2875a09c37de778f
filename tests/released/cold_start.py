"""The sample of a cluster of 0.6.0 whose agents were killed at different moments, and how its jobs log their starts."""

from __future__ import annotations

import socket
import threading
from contextlib import contextmanager

from tests.netns.network import enter
from tests.released.releases import Release

SAMPLE = Release(commit="af91f863-voters", protocol=9, restart_at="2027-01-05T16:04:02Z", needs_namespace=True)

AGENTS = {"one": 8946, "two": 9946, "three": 10946, "worker": 11946}
"""The join port of each agent, by its name and data directory. They run in a network namespace."""

LOG_PORT = 9099

COMMAND = (
    f"bash -c 'echo $MESHCRON_JOB $MESHCRON_AGENT $MESHCRON_LOGICAL_TIME $MESHCRON_ATTEMPT"
    f" >/dev/udp/127.0.0.1/{LOG_PORT}'"
)
"""The command of every job. A file would need the same path in the recording and in the test."""


def flags(name):
    port = AGENTS[name]
    ports = ["--gate-port", str(port), "--mesh-port", str(port + 1), "--pub-port", str(port + 2)]
    joins = [word for other in AGENTS.values() if other != port for word in ("--join", f"127.0.0.1:{other}")]
    return ["--name", name, *ports, *joins, *(["--voter", "never"] if name == "worker" else [])]


@contextmanager
def logged_starts(namespace):
    """A list that gets a line for each process that starts."""
    starts, is_bound, is_over = [], threading.Event(), threading.Event()

    def listen():
        enter(namespace)
        with socket.socket(type=socket.SOCK_DGRAM) as listener:
            listener.bind(("127.0.0.1", LOG_PORT))
            listener.settimeout(0.2)
            is_bound.set()
            while not is_over.is_set():
                try:
                    starts.append(listener.recv(1000).decode().strip())
                except TimeoutError:
                    continue

    thread = threading.Thread(target=listen)
    thread.start()
    try:
        assert is_bound.wait(10)
        yield starts
    finally:
        is_over.set()
        thread.join()
