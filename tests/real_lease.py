"""The agent of timed tests, with short waits and the real timeouts: `python -m tests.real_lease up ...`."""

from __future__ import annotations

from meshcron import cli
from tests import short_timers

if __name__ == "__main__":
    short_timers.shorten_waits()
    cli.main()
