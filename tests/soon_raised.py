"""An agent that raises the protocol after five seconds, not after ten minutes: `python -m tests.soon_raised up ...`."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron import wiring
from meshcron.cli import main as command_line
from meshcron.domain.model import SECOND_US

wiring.__dict__["LAN"] = replace(wiring.LAN, agreed_us=5 * SECOND_US)

if __name__ == "__main__":
    command_line()
