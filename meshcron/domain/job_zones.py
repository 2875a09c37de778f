"""The time zone of a job, in which its schedule, its exclusions and its dates are read."""

from __future__ import annotations

import re
from typing import Final

DEFAULT_TIMEZONE: Final = "UTC"
"""The default is never the machine's own time zone, because all agents must compute the same scheduled times."""

ZONE_PREFIX: Final = re.compile(r"[ \t]*(?:CRON_TZ|TZ)=([^ \t]*)[ \t]*(.*?)[ \t]*")
"""A schedule that names its time zone. The groups are the zone and the rest."""


def zone_of(schedule: str, timezone: str) -> str:
    """Return the time zone of a schedule: that of its `TZ=` prefix, or else the job's field `timezone`."""
    match = ZONE_PREFIX.fullmatch(schedule)
    return match.group(1) if match else timezone or DEFAULT_TIMEZONE
