"""An agent whose cluster keeps the first protocol, as an old one does: `python -m tests.never_raised up ...`."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.daemon import wiring
from meshcron.formats.protocol import FIRST, PROTOCOL_SCHEMA
from tests import short_timers

if __name__ == "__main__":
    wiring.PROTOCOL_SCHEMA = replace(PROTOCOL_SCHEMA, unasked=FIRST)
    short_timers.main()
