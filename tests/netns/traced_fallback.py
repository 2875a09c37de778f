"""An agent like `tests.short_timers` that logs each renewal of a fallback. No message takes a fallback without one."""

from __future__ import annotations

from meshcron.net.fallback import Fallback
from tests import short_timers

RENEWED = "a peer has renewed its fallback"


def trace_renewals():
    on_renewal = Fallback.on_renewal

    def traced(*args, **kwargs):
        print(RENEWED, flush=True)
        return on_renewal(*args, **kwargs)

    short_timers.override(Fallback, "on_renewal", traced)


if __name__ == "__main__":
    trace_renewals()
    short_timers.main()
