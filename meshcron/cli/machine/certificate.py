"""The command `certificate`."""

from __future__ import annotations

import os
from pathlib import Path

import click

from meshcron.cli.base import local
from meshcron.cli.base.failures import NOT_ALLOWED, NOT_FOUND, Failure
from meshcron.cli.base.options import DATA_DIR, with_screen
from meshcron.cli.base.screen import Screen
from meshcron.files import CA_FILE, TLS_FILE
from meshcron.runtime.certificates import read_certificate


@click.command()
@DATA_DIR
@with_screen
def certificate(screen: Screen, data_dir: Path | None) -> None:
    """Print the certificate that clients need to trust this agent.

    It is the public certificate of the agent's CA, and never expires. Save it on the client, and name the file in
    MESHCRON_CA_FILE, or in --cacert for curl. One file can hold the certificates of several agents.

    \b
    ssh db1 sudo meshcron certificate > agent.pem
    """  # noqa: D301 - click's marker
    directory = local.data_dir(local.ConnectionOptions(None, None, data_dir, os.environ))
    if local.recorded(directory).tls_sha256:
        raise Failure("this agent serves tls_cert; give its clients the certificate of that CA", NOT_FOUND)
    try:
        text = (directory / CA_FILE).read_text(encoding="ascii")
        fingerprint = bytes.fromhex(read_certificate(directory / TLS_FILE).sha256).hex(":").upper()
    except PermissionError:
        raise Failure(f"cannot read {directory}; run this with sudo or as the agent's user", NOT_ALLOWED) from None
    except OSError, ValueError:
        remedy = 'the agent creates it when it starts with "http" beyond loopback; if it has, run "meshcron doctor"'
        raise Failure(f"no certificate in {directory}; {remedy}", NOT_FOUND) from None
    screen.result({"certificate": text, "fingerprint": fingerprint})
    screen.write(text.encode())
    screen.hint(f"A browser shows this SHA-256 fingerprint for the agent: {fingerprint}")
