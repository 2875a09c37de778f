"""An agent with short timers that sends the daily summary on request: set the receiver's `digest` to NOW."""

from __future__ import annotations

from meshcron.core.leader import notifier
from tests import short_timers

NOW, NEVER = "00:01", "00:02"

sent = set()


def next_summary(receiver, after_wall_us):
    if receiver.digest != NOW or receiver.to in sent:
        return 0
    sent.add(receiver.to)
    return after_wall_us


if __name__ == "__main__":
    short_timers.override(notifier, "_next_summary", next_summary)
    short_timers.main()
