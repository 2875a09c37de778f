"""An agent with short timers and the `Fault` that its environment names: `python -m tests.faults.agent up ...`."""

from __future__ import annotations

import os

from meshcron.core.leader.scheduling import overdue
from meshcron.core.leader.standalone import watch
from meshcron.domain.constants import SECOND_US
from tests import short_timers
from tests.faults.injection import Fault

HEARING_US = SECOND_US // 2
"""How long after its election a leader begins to look for overdue jobs and silent holders. The real value is 30 s."""

if __name__ == "__main__":
    short_timers.override(overdue, "HEARING_US", HEARING_US)
    short_timers.override(watch, "HEARING_US", HEARING_US)
    with Fault.from_variables(os.environ).installed():
        short_timers.main()
