"""A real HTTP proxy on loopback."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.integration.notify.loopback import wait_until
from tests.ports import free_port
from tests.programs import required


@contextmanager
def tinyproxy(directory: Path) -> Iterator[str]:
    """Run a proxy that requires the login `me:right`, and yield its address."""
    port, config = free_port(), directory / "tinyproxy.conf"
    config.write_text(f"Listen 127.0.0.1\nPort {port}\nBasicAuth me right\nTimeout 60\n")

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([required("tinyproxy"), "-d", "-c", config], stdout=subprocess.DEVNULL) as process:
        try:
            wait_until(is_listening)
            yield f"127.0.0.1:{port}"
        finally:
            process.kill()
