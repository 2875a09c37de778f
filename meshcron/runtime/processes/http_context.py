"""What the request of an http job needs from the process that sends it: its own process, or the sender."""

import os
import re
import socket
import ssl
import sys
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence

from meshcron.tls import client_context


class RequestContext(ABC):
    """A request uses no state of its process except through this class, because other jobs may share the process."""

    env: Mapping[str, str]
    """The job's variables and secrets."""

    @abstractmethod
    def wait_for_start(self) -> bool:
        """Wait at the start barrier, if there is one. Returns False if the request is cancelled."""

    @abstractmethod
    def write(self, data: bytes) -> None:
        """Append to the job's output."""

    @abstractmethod
    def load_system_tls(self) -> ssl.SSLContext:
        """Return a context that trusts the system's CAs. The caller must not change it."""

    @abstractmethod
    def on_connection(self, connection: socket.socket) -> None:
        """Note a new TCP connection, before anything is sent. Raises OSError if nothing may be sent."""

    @abstractmethod
    def search(self, pattern: str, text: str) -> bool:
        """Whether a regular expression matches a part of a text. Raises OSError if that cannot be determined."""


class OwnProcess(RequestContext):
    """The context of a request that has a process for itself. A signal stops it, and a copier masks its output."""

    def __init__(self, wait_command: Sequence[str] = ()) -> None:
        """`wait_command` waits at the start barrier."""
        self.env = os.environ
        self._wait_command = list(wait_command)

    def wait_for_start(self) -> bool:
        """Run the command that waits."""
        if not self._wait_command:
            return True
        pid = os.posix_spawn(self._wait_command[0], self._wait_command, self.env)
        return os.waitpid(pid, 0)[1] == 0

    def write(self, data: bytes) -> None:
        """Write to standard output."""
        sys.stdout.buffer.write(data)
        sys.stdout.flush()

    def load_system_tls(self) -> ssl.SSLContext:
        """Load the CAs."""
        return client_context()

    def on_connection(self, connection: socket.socket) -> None:
        """Do nothing, because the connection ends with the process."""

    def search(self, pattern: str, text: str) -> bool:
        """Search in this process."""
        return re.search(pattern, text) is not None
