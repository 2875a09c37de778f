"""Lets a simulated machine run another version of the agent."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.core.agent import Agent
from meshcron.core.settings import Settings
from meshcron.domain.model import Job
from meshcron.formats import entries
from meshcron.formats.protocol import PROTOCOL, ProtocolSchema
from meshcron.formats.rows import Loaded
from tests.simulation.host import Host


def install(host: Host, build: type[Agent]) -> None:
    """Install another build on a host, and restart its agent as `systemctl restart` does."""
    host.crash()
    host.build = build
    host.start()


def build_with(schema: ProtocolSchema) -> type[Agent]:
    """Return a build that differs from this one only in its protocol schema."""

    class Build(Agent):
        def __init__(self, settings: Settings, loaded: Loaded) -> None:
            super().__init__(replace(settings, protocol_schema=schema), loaded)

    return Build


def release(protocol: int) -> type[Agent]:
    """Return a build that announces `protocol`, and supports no newer one."""
    return build_with(ProtocolSchema(protocol, entries.decode))


Newer = build_with(ProtocolSchema(PROTOCOL + 1, entries.decode, new_fields={Job: ["owner"]}))
"""A build of the next protocol, in which the `owner` field of a job is new. Unlike NextAgent, it writes nothing new by
itself."""
