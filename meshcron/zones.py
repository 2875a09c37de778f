"""The time zones of the system, as `date` and cron see them. All other modules import `ZoneInfo` from here.

conda-forge's Python reads only its own copy of the tz database, which the updates of the system never reach.
"""

import os
from zoneinfo import TZPATH, ZoneInfo, ZoneInfoNotFoundError, reset_tzpath

__all__ = ["ZoneInfo", "ZoneInfoNotFoundError"]

SYSTEM_ZONES = "/usr/share/zoneinfo"

if os.name == "posix" and SYSTEM_ZONES not in TZPATH and "PYTHONTZPATH" not in os.environ:
    reset_tzpath((SYSTEM_ZONES, *TZPATH))
