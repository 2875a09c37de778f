"""Gets the host PID of the command that an engine's client has started. Neither client prints it.

Both ways are exact: they do not depend on the command's arguments or environment, which other processes can share.
"""

from __future__ import annotations

import base64
import http.client
import json
import os
import secrets
import socket
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

from meshcron.runtime.containers.engine import SECONDS_MAX, Container
from meshcron.runtime.processes.host import syscalls
from meshcron.runtime.processes.host.table import arguments_of, children


class Podman:
    """Podman's client starts a conmon for each command. It becomes our child, and writes the PID to a file."""

    detach_keys = ""
    """No keys. By default, Ctrl-P Ctrl-Q in the standard input would end the client."""

    def __init__(self, container: Container) -> None:
        self._container = container

    def prepare(self) -> None:
        """Raises OSError if the PID will not be available."""
        syscalls.set_child_subreaper()

    def pid(self) -> int:
        """The PID, or 0 if the command has not started yet."""
        for arguments in (arguments_of(child.pid) for child in children()):
            if self._container.id.encode() in arguments and b"--exec-process-spec" in arguments:
                with suppress(OSError, ValueError):
                    return int(Path(os.fsdecode(arguments[arguments.index(b"-p") + 1])).read_text())
        return 0

    def close(self) -> None:
        """There is nothing to release."""


class Docker:
    """Docker's API has the PID of each exec instance. Ours is recognized by its random detach keys.

    The keys have no effect without a terminal. `docker system dial-stdio` connects to the daemon that the client uses.
    """

    def __init__(self, container: Container) -> None:
        self._container = container
        self._keys = secrets.token_hex(16)
        self.detach_keys = ",".join(self._keys)
        self._api = http.client.HTTPConnection("docker")
        self._api.auto_open = 0
        self._relay: subprocess.Popen[bytes] | None = None

    def prepare(self) -> None:
        """Raises OSError if the PID will not be available."""
        self._api.sock, theirs = socket.socketpair()
        self._api.sock.settimeout(SECONDS_MAX)
        with theirs:
            command = [self._container.engine, "system", "dial-stdio"]
            self._relay = subprocess.Popen(
                command, stdin=theirs.fileno(), stdout=theirs.fileno(), stderr=subprocess.DEVNULL, process_group=0
            )
        self.pid()

    def pid(self) -> int:
        """The PID, or 0 if the command has not started yet. Raises OSError."""
        for exec_id in self._get(f"/containers/{self._container.id}/json").get("ExecIDs") or ():
            found = self._get(f"/exec/{exec_id}/json")
            if found.get("DetachKeys") == base64.b64encode(self._keys.encode()).decode():
                return int(found["Pid"])
        return 0

    def close(self) -> None:
        self._api.close()
        if self._relay:
            self._relay.kill()
            self._relay.wait()

    def _get(self, path: str) -> Any:
        try:
            self._api.request("GET", path)
            return json.loads(self._api.getresponse().read())
        except OSError, http.client.HTTPException, ValueError:
            raise OSError('no response from "docker system dial-stdio", which needs Docker 18.09') from None
