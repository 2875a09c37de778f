"""The real nginx as a reverse proxy that terminates TLS, on loopback."""

from __future__ import annotations

import grp
import os
import pwd
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.programs import required

CONFIG = """
daemon off;
user {user};
pid nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path temp;
    fastcgi_temp_path temp;
    proxy_temp_path temp;
    scgi_temp_path temp;
    uwsgi_temp_path temp;
    server {{
        listen 127.0.0.1:{port} ssl;
        ssl_certificate certificate.pem;
        ssl_certificate_key key.pem;
        {location}
    }}
}}
"""

CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=proxy"
    " -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out certificate.pem"
)


class Nginx:
    """A proxy whose port is known before it starts, because the agent needs it for `public_url`."""

    def __init__(self, directory: Path, listener: socket.socket) -> None:
        subprocess.run(CERTIFICATE.split(), cwd=directory, check=True, capture_output=True)
        self.certificate = str(directory / "certificate.pem")
        self.port = listener.getsockname()[1]
        self.url = f"https://127.0.0.1:{self.port}"
        self._directory = directory
        self._listener = listener

    @contextmanager
    def serving(self, location: str, before: Sequence[str] = ()) -> Iterator[None]:
        """Runs nginx with this `location` block, and `before` as a prefix of its command line.

        It inherits the listening socket through the variable NGINX.
        """
        config = self._directory / "nginx.conf"
        user = f"{pwd.getpwuid(os.getuid()).pw_name} {grp.getgrgid(os.getgid()).gr_name}"
        config.write_text(CONFIG.format(user=user, port=self.port, location=location))
        command = [*before, required("nginx"), "-p", str(self._directory), "-c", str(config), "-e", "stderr"]
        subprocess.run([*command, "-t", "-q"], check=True)
        descriptor = self._listener.fileno()
        self._listener.setblocking(False)
        with subprocess.Popen(command, env=os.environ | {"NGINX": f"{descriptor};"}, pass_fds=[descriptor]) as process:
            try:
                yield
            finally:
                process.terminate()


@contextmanager
def reserved(directory: Path) -> Iterator[Nginx]:
    """A proxy that has its port but does not run yet."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield Nginx(directory, listener)
