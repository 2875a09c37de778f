"""An agent like `tests.short_timers` that logs each renewal of a fallback. No message takes a fallback without one."""

from __future__ import annotations

from meshcron.net.fallback import Fallback
from tests import short_timers

RENEWED = "a peer has renewed its fallback"


def trace_renewals():
    heard = Fallback.heard

    def traced(*args, **kwargs):
        print(RENEWED, flush=True)
        return heard(*args, **kwargs)

    short_timers.override(Fallback, "heard", traced)


if __name__ == "__main__":
    trace_renewals()
    short_timers.main()
