"""An agent that announces a protocol from before the last release: `python -m tests.outdated_build up ...`."""

from __future__ import annotations

from meshcron.daemon import wiring
from meshcron.formats import entries
from meshcron.formats.protocol import OLDEST, ProtocolSchema
from tests import short_timers

if __name__ == "__main__":
    short_timers.override(wiring, "PROTOCOL_SCHEMA", ProtocolSchema(OLDEST - 1, entries.decode))
    short_timers.main()
