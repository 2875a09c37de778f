"""The program of the sender. Its main thread takes requests from the agent, and stops them when the agent asks."""

import gc
import json
import os
import select
import signal
import socket
import ssl
import sys
import threading
import time
from contextlib import suppress

from meshcron.runtime.processes.http_request import request_of
from meshcron.runtime.processes.sender.request import FDS_WITH_BARRIER, FDS_WITHOUT_BARRIER, Request, Shared
from meshcron.tls import system_cas

MARK_CHECK_SECONDS = 0.1
"""How often the stop marks are checked for requests whose agent has exited."""

ABANDONED_MAX = 100
"""With more threads that outlive their requests, as in a name lookup that hangs, the sender takes no more requests."""

STACK_BYTES = 4 * 1024 * 1024
"""The stack of a thread. With the usual 8 MiB, the addresses of a 32-bit machine would last for only 350 threads."""

SWITCH_SECONDS = 0.001
"""How long a computing thread may keep the others waiting. A request waits that long after each system call."""

PATH_BYTES_MAX = 4096

RIGHTS_BYTES = socket.CMSG_SPACE(4 * FDS_WITH_BARRIER)

OWN_FDS = 16
"""The descriptors that belong to no request: the standard ones, and those of an import or of a search's start."""

FDS_PER_REQUEST = FDS_WITH_BARRIER + 5
"""A request adds a name lookup, its connection with a copy, and the two pipes of a search."""


class Dispatcher:
    """Gives each request a thread, and watches its control socket."""

    def __init__(self, agent: socket.socket, idle_seconds: float) -> None:
        self._agent = agent
        self._idle_seconds = idle_seconds
        self._shared = Shared()
        self._poll = select.poll()
        self._poll.register(agent, select.POLLIN)
        self._is_listening = True
        self._is_terminated = False
        self._requests: dict[int, Request] = {}
        """The open requests whose agent runs, by the descriptor of their control socket."""
        self._orphans: list[Request] = []
        """The open requests whose agent has exited."""
        self._marks_checked_at = 0.0

    def run(self) -> None:
        """Take requests until the agent closes the socket or the sender retires, and then wait for the open ones."""
        while self._is_listening or self._requests or self._orphans:
            is_idle = not self._requests and not self._orphans
            events = self._poll.poll(1000 * (self._idle_seconds if self._is_listening else MARK_CHECK_SECONDS))
            for fd, _ in events:
                if fd == self._agent.fileno():
                    self._receive()
                else:
                    self._on_control(fd)
            self._check_orphans()
            if self._is_terminated:
                for request in (*self._requests.values(), *self._orphans):
                    request.stop()
            abandoned_count = threading.active_count() - len(self._requests) - len(self._orphans)
            if (is_idle and not events) or abandoned_count > ABANDONED_MAX:
                self._retire()

    def terminate(self) -> None:
        """Stop all requests, and exit. A shutdown may reach the sender first, and its runs count as interrupted."""
        self._is_terminated = True
        self._retire()

    def _retire(self) -> None:
        """Take only the requests that are already queued. For the next one, the agent starts a new sender."""
        self._agent.shutdown(socket.SHUT_RDWR)

    def _receive(self) -> None:
        try:
            # socket.recv_fds ignores the flag, without which a search process could inherit the descriptors.
            directory, rights, flags, _ = self._agent.recvmsg(PATH_BYTES_MAX, RIGHTS_BYTES, socket.MSG_CMSG_CLOEXEC)
        except ConnectionResetError:  # the agent has not read the greeting
            return
        if not directory:
            self._poll.unregister(self._agent)
            self._is_listening = False
            return
        fds = memoryview(rights[0][2] if rights else b"").cast("i").tolist()
        if len(fds) < FDS_WITHOUT_BARRIER:  # there is no control socket to report on, so the agent sees a death
            for fd in fds:
                os.close(fd)
            return
        request = Request(os.fsdecode(directory), fds, self._shared)
        self._requests[request.control.fileno()] = request
        self._poll.register(request.control, select.POLLIN)
        self._start(request, lacks_fds=bool(flags & socket.MSG_CTRUNC))

    def _start(self, request: Request, *, lacks_fds: bool) -> None:
        if self._is_terminated or request.is_stop_requested():
            request.stop()
            request.refuse("it was stopped")  # only closes the descriptors of its thread
        elif lacks_fds:
            request.refuse("too many files are open (raise the agent's limit: ulimit -n, LimitNOFILE)")
        else:
            try:
                threading.Thread(target=request.run, daemon=True).start()
            except RuntimeError:
                request.refuse("no more threads can be started (raise the agent's limit: ulimit -u, TasksMax)")

    def _on_control(self, fd: int) -> None:
        """Handle a stop, the end of a request, or the exit of its agent."""
        self._poll.unregister(fd)
        self._check_request(self._requests.pop(fd))

    def _check_request(self, request: Request) -> None:
        """Stop a request if an agent wants that. One that stays open has lost its agent."""
        if request.is_open and request.is_stop_requested():
            request.stop()
        if request.is_open:
            self._orphans.append(request)
        else:
            request.close()

    def _check_orphans(self) -> None:
        if not self._orphans or time.monotonic() - self._marks_checked_at < MARK_CHECK_SECONDS / 2:
            return
        self._marks_checked_at = time.monotonic()
        requests, self._orphans = self._orphans, []
        for request in requests:
            self._check_request(request)


def loaded_files() -> list[str]:
    """Return the files that this process reads only once: Python, its libraries, the CAs and OpenSSL's settings."""
    files = {sys.executable}
    with open("/proc/self/maps", "rb") as mappings:  # noqa: PTH123 - pathlib is slow to import
        for line in mappings:
            fields = os.fsdecode(line).rstrip("\n").split(maxsplit=5)
            if "x" in fields[1] and fields[-1].startswith("/"):
                files.add(fields[-1])
    defaults = ssl.get_default_verify_paths()
    settings = (defaults.cafile or defaults.openssl_cafile).rpartition("/")[0] + "/openssl.cnf"
    return [*files, *system_cas(), settings]


def capacity() -> int:
    """Return how many requests can be open at once within this process's limit on open files."""
    return max(1, (os.sysconf("SC_OPEN_MAX") - OWN_FDS) // FDS_PER_REQUEST)


def main(idle_seconds: float) -> None:
    """Greet the agent on the socket that is standard input, serve it, and exit."""
    os.chdir("/")
    threading.stack_size(STACK_BYTES)
    sys.setswitchinterval(SWITCH_SECONDS)
    request_of("POST", "http://localhost/", {}, b"{}")  # loads codecs and patterns before the first due time
    gc.freeze()
    agent = socket.socket(fileno=0)
    dispatcher = Dispatcher(agent, idle_seconds)
    signal.signal(signal.SIGTERM, lambda *_: dispatcher.terminate())
    with suppress(ConnectionError):  # the agent has exited
        agent.send(json.dumps([capacity(), loaded_files()]).encode())
    dispatcher.run()
    os._exit(0)  # without the interpreter's slow cleanup
