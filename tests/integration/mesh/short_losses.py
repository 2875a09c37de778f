"""An agent with short timers that gives runs up sooner: `python -m tests.integration.mesh.short_losses up`."""

from __future__ import annotations

from meshcron.core.leader.placement import intents
from meshcron.domain.constants import SECOND_US
from tests import short_timers

if __name__ == "__main__":
    short_timers.override(intents, "START_WINDOW_US", 8 * SECOND_US)
    short_timers.override_timing(lost_us=5 * SECOND_US)
    short_timers.main()
