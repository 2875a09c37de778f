"""The server that the HTTP jobs of the benchmarks call, and a way to make an agent trust its certificate."""

from __future__ import annotations

import os
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from agents import wait_until

ARRIVAL_SECONDS = 120.0
BIND = 'mount --bind "$1" "$2" && shift 2 && exec "$@"'


class Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.last_arrival = time.time()
        self.server.requests.append((self.path[1:], self.headers.get("Authorization")))
        self.server.responding.wait()
        self.send_response(200)
        self.send_header("Content-Length", "4")
        self.end_headers()
        self.wfile.write(b"done")

    def log_message(self, *_: object) -> None:
        pass


class Receiver(ThreadingHTTPServer):
    """A server on loopback. It runs in the benchmark's process, so its CPU time does not count for an agent."""

    request_queue_size = 1024
    """With a shorter queue, the kernel would drop connections of a burst."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:  # the thread of each connection does its handshake
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.requests: list[tuple[str, str | None]] = []
        """The path of each request without its first slash, and the Authorization header."""
        self.last_arrival = 0.0
        self.responding = threading.Event()
        self.responding.set()

    def wait_for(self, count: int) -> float:
        """Wait until `count` requests have arrived, and return the time of the last. Raises Failed."""
        wait_until(f"{count} requests", lambda: len(self.requests) >= count, ARRIVAL_SECONDS)
        return self.last_arrival

    @contextmanager
    def holding(self) -> Iterator[None]:
        """Keep the requests open. They get their responses at the end."""
        self.responding.clear()
        try:
            yield
        finally:
            self.responding.set()


@contextmanager
def receiving(*certificate_and_key: Path) -> Iterator[Receiver]:
    """Run a receiver. With a certificate and its key, it uses TLS."""
    tls = None
    if certificate_and_key:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(*certificate_and_key)
    with Receiver(tls) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def trusting(certificate: Path) -> list[str]:
    """The prefix of a command for which the system's CA bundle also contains `certificate`. Empty if unsupported.

    The command gets its own mount namespace, in which a copy covers the bundle. No other process sees the copy.
    """
    bundle, copy = Path("/etc/ssl/certs/ca-certificates.crt").resolve(), certificate.with_name("bundle.pem")
    prefix = [
        *("env", "-u", "SSL_CERT_FILE", "-u", "SSL_CERT_DIR"),
        *("unshare", "--mount", "--propagation", "private"),
        *(("--map-current-user", "--keep-caps") if os.geteuid() else ()),
        *("sh", "-c", BIND, "sh", str(copy), str(bundle)),
    ]
    try:
        copy.write_bytes(bundle.read_bytes() + b"\n" + certificate.read_bytes())
        subprocess.run([*prefix, "true"], check=True, capture_output=True)
    except OSError, subprocess.CalledProcessError:
        return []
    return prefix
