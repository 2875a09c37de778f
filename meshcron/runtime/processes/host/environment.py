"""The environment of the programs that the agent runs for itself. A job never inherits it."""

from __future__ import annotations

import os

PRIVATE = ("MESHCRON_", "NOTIFY_SOCKET")
"""The prefixes of the variables that only the agent may have. MESHCRON_KEY is the cluster key."""


def public_environment() -> dict[str, str]:
    """The agent's variables, without the private ones."""
    return {name: value for name, value in os.environ.items() if not name.startswith(PRIVATE)}
