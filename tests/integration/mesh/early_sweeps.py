"""An agent that looks for old outputs several times a second instead of hourly, with the short timers."""

from __future__ import annotations

from meshcron.runtime import cleanup
from tests import short_timers

if __name__ == "__main__":
    for name in ("FIRST_SWEEP_SECONDS", "SWEEP_SECONDS", "LOOK_SECONDS"):
        short_timers.override(cleanup, name, 0.2)
    short_timers.main()
