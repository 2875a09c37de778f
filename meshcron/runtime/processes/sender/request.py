"""One request in the sender. This does for it what the trampoline and the copier do for a process."""

import json
import os
import socket
import ssl
import struct
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

from meshcron.runtime.processes.http_context import RequestContext
from meshcron.runtime.processes.http_request import run_request
from meshcron.runtime.processes.mask_output import Masker, masker_for
from meshcron.runtime.processes.sender.searches import Searches
from meshcron.tls import client_context

FDS_WITHOUT_BARRIER, FDS_WITH_BARRIER = 4, 7

STOPPED = b"stopped"
"""The result of a stopped request. Any other result is the exit code and the CPU time in microseconds."""


class Shared:
    """All that the requests of a sender have in common."""

    def __init__(self) -> None:
        self.searches = Searches()
        self.devnull = os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC)
        self._tls: ssl.SSLContext | None = None
        self._loading = threading.Lock()

    def load_system_tls(self) -> ssl.SSLContext:
        """Load the system's CAs once. The agent replaces the sender when they change."""
        with self._loading:
            self._tls = self._tls or client_context()
            return self._tls


class Request(RequestContext):
    """The request of one execution. `run` is its thread, and `stop` is called from the main thread.

    A thread cannot be killed, and may hang in a name lookup. So the request *ends* without its thread, which from then
    on can neither send nor write anything. Nothing that can block for long is done under the lock.
    """

    def __init__(self, directory: str, fds: Sequence[int], shared: Shared) -> None:
        """`fds` are a file with the job, the output, the status file, the control socket, and those of a barrier."""
        self._job, self._output, self._status, control, *self._barrier = fds
        self.control = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM, 0, control)
        """Belongs to the main thread, which closes it after the end."""
        self._stop_mark = f"{directory}/stopped"
        self.is_open = True
        self._execution_id = directory.rpartition("/")[2]
        self._shared = shared
        self._masker = Masker(())
        self._deadline_boot_us = 0
        self._search_seconds = 0.0
        self._lock = threading.Lock()
        self._connection: socket.socket | None = None
        self._kill_search: Callable[[], None] | None = None

    def run(self) -> None:
        """Send the request, and report its result."""
        try:
            code = run_request(self._read_job(), self)
        except Exception:  # noqa: BLE001 - as the interpreter would do in a process of its own
            import traceback  # noqa: PLC0415 - it would slow down the start

            self._append(self._masker.masked(traceback.format_exc().encode(errors="backslashreplace")))
            code = 1
        self._finish(code, time.thread_time() + self._search_seconds)

    def refuse(self, cause: str) -> None:
        """Fail a request that gets no thread."""
        self._append(f"The request was not sent: {cause}\n".encode())
        self._finish(1, 0.0)

    def is_stop_requested(self) -> bool:
        """Whether an agent wants the request stopped. A restarted agent has no control socket, and leaves a mark."""
        try:
            if self.control.recv(1, socket.MSG_DONTWAIT):
                return True
        except BlockingIOError:
            return False
        except ConnectionResetError:  # the agent has exited
            pass
        return os.access(self._stop_mark, os.F_OK)

    def stop(self) -> None:
        """End the request as TERM would end a process, unless it has ended."""
        self._end(f"TERM {self._execution_id}\nTerminated\n143", STOPPED)

    def _read_job(self) -> dict[str, str]:
        job = json.loads(os.pread(self._job, os.fstat(self._job).st_size, 0))
        self.env, self._deadline_boot_us = job["env"], job["deadline_boot_us"]
        self._masker = masker_for(job["masked"])
        config: dict[str, str] = json.loads(job["config"])
        return config

    def _finish(self, code: int, cpu_seconds: float) -> None:
        self._append(self._masker.end())
        self._end(str(code), b"%d %d" % (code, round(cpu_seconds * 1e6)))
        for fd in (self._job, self._output, *self._barrier):
            os.close(fd)

    def _end(self, status: str, result: bytes) -> None:
        """Record the result, and release all that the agent or the server waits for. Only the first call counts."""
        with self._lock:
            if not self.is_open:
                return
            self.is_open = False
            self._disconnect(aborts=result == STOPPED)
            if self._kill_search:
                self._kill_search()
            with suppress(OSError):  # the disk is full
                os.write(self._status, f"{status} {self._execution_id}\n".encode())
            os.close(self._status)
            # This releases the lock on the output, which must follow the status. The thread may be about to write,
            # so the descriptor's number must not become free.
            os.dup2(self._shared.devnull, self._output, inheritable=False)
            with suppress(OSError):  # the agent has exited
                self.control.send(result)
            self.control.shutdown(socket.SHUT_RDWR)  # wakes the main thread

    def close(self) -> None:
        """Close the control socket of a request that has ended."""
        with self._lock:
            self.control.close()

    @contextmanager
    def _while_open(self) -> Iterator[None]:
        """Keep the request from ending meanwhile. Raises OSError if it has ended."""
        with self._lock:
            self._check_open()
            yield

    def _check_open(self) -> None:
        if not self.is_open:
            raise ConnectionAbortedError("it was stopped")

    def wait_for_start(self) -> bool:
        """Wait at the start barrier, and race the agent for the claim, as `barrier.wait_script` does."""
        if not self._barrier:
            return True
        pipe, claims, opened = self._barrier
        os.read(pipe, 1)
        is_on_time = time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000 < self._deadline_boot_us
        with suppress(OSError), self._while_open():
            os.write(self._status, b"started\n" if is_on_time and os.fstat(opened).st_size else b"not_started\n")
            lines = os.read(claims, os.fstat(claims).st_size).split(b"\n")[:-1]
            return next((line for line in lines if line.endswith(b"started")), b"") == b"started"
        return False

    def write(self, data: bytes) -> None:
        """Append to the output, with the secrets masked. Raises OSError after a stop, which ends the thread."""
        self._check_open()
        self._append(self._masker.masked(data))

    def _append(self, data: bytes) -> None:
        with suppress(OSError):  # if the disk is full, the rest is lost, as for any job
            while data and self.is_open:
                data = data[os.write(self._output, data) :]

    def load_system_tls(self) -> ssl.SSLContext:
        """Return the context that all requests share."""
        return self._shared.load_system_tls()

    def on_connection(self, connection: socket.socket) -> None:
        """Keep a copy of the socket, with which a stop can shut it down. That also wakes the thread."""
        with self._while_open():
            self._disconnect()  # the connection before a redirect
            self._connection = connection.dup()

    def _disconnect(self, *, aborts: bool = False) -> None:
        connection, self._connection = self._connection, None
        if connection is None:
            return
        with connection, suppress(OSError):  # the server has reset the connection
            if aborts:  # the thread's close then resets it, so that a server also notices if it only writes
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                connection.shutdown(socket.SHUT_RDWR)

    def search(self, pattern: str, text: str) -> bool:
        """Search in another process, which the end of the request kills."""
        is_found, self._search_seconds = self._shared.searches.search(pattern, text, self._killing_at_end)
        return is_found

    @contextmanager
    def _killing_at_end(self, kill: Callable[[], None]) -> Iterator[None]:
        with self._while_open():
            self._kill_search = kill
        try:
            yield
        finally:
            with self._lock:
                self._kill_search = None
        self._check_open()
