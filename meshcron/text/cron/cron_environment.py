"""What applies to every command under cron."""

from __future__ import annotations

import re

UMASK = "022"
"""The umask that cron inherits from systemd or init. PAM may change it."""

UNLIKE_CRON = (
    "a run fails if its exit code is not 0, and receivers are notified",
    "a run that was missed while the machine was off still starts, if it is at most 1 hour late (--start-deadline)",
)
"""The differences from cron that apply to every imported job, as shown to the user."""

_SETS_UMASK = re.compile(r"\bumask\s+\w")


def lacks_umask(umask: str, command: str) -> bool:
    """Whether a job sets no umask, neither in its field nor in its command. Older versions imported such jobs."""
    return not umask and not _SETS_UMASK.search(command)
