"""An agent that raises the protocol after two seconds instead of ten minutes: `python -m tests.soon_raised up ...`.

As leader it looks for overdue jobs at once.
"""

from __future__ import annotations

from meshcron.core.leader.scheduling import overdue
from meshcron.domain.constants import SECOND_US
from tests import short_timers

if __name__ == "__main__":
    short_timers.override_timing(agreed_us=2 * SECOND_US)
    overdue.HEARING_US = 0
    short_timers.main()
