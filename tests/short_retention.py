"""The agent of the search for leaks: `python -m tests.short_retention up ...`.

It cleans up within seconds what a real agent keeps for an hour. Limits on a count or a size have their real values.
"""

from __future__ import annotations

from meshcron.core.runner import specs
from meshcron.domain.constants import SECOND_US
from meshcron.runtime import cleanup
from tests.short_timers import main, override

if __name__ == "__main__":
    for name in "FIRST_SWEEP_SECONDS", "SWEEP_SECONDS", "LOOK_SECONDS":
        override(cleanup, name, 2.0)
    override(specs, "SPEC_KEPT_US", 15 * SECOND_US)
    override(specs, "SPEC_CHECK_US", 5 * SECOND_US)
    main()
