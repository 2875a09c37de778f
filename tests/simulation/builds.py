"""Lets a simulated machine run another version of the agent."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.agent import Agent
from meshcron.core.settings import Settings
from meshcron.formats import entries
from meshcron.formats.protocol import FIRST, PROTOCOL_SCHEMA, ProtocolSchema
from meshcron.formats.rows import Loaded
from tests.simulation.host import Host


def install(host: Host, build: type[Agent]) -> None:
    """Install another build on a host, and restart its agent as `systemctl restart` does."""
    host.crash()
    host.build = build
    host.start()


def release(protocol: int) -> type[Agent]:
    """Return a build that supports no newer protocol."""

    class Release(Agent):
        def __init__(self, settings: Settings, loaded: Loaded) -> None:
            schema = replace(PROTOCOL_SCHEMA, protocol=protocol, unasked=protocol)
            super().__init__(replace(settings, protocol_schema=schema), loaded)

    return Release


class Older(Agent):
    """An agent that supports only the first protocol."""

    def __init__(self, settings: Settings, loaded: Loaded) -> None:
        super().__init__(replace(settings, protocol_schema=ProtocolSchema(FIRST, entries.decode)), loaded)
