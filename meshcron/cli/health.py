"""The health check of the container image: a program that exits with 0 while the local agent answers `GET /health`.

It finds the agent as every command does, so it works with any listen address and with TLS.
"""

from __future__ import annotations

import os
import sys

from meshcron.cli.base.client import Client
from meshcron.cli.base.failures import Failure
from meshcron.cli.base.local import ConnectionOptions, find
from meshcron.errors import MeshcronError

if __name__ == "__main__":
    try:
        Client(find(ConnectionOptions(None, None, None, os.environ))).get("/health", wait_for_leader=False)
    except (Failure, MeshcronError) as error:
        sys.exit(str(error))
