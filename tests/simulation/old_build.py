"""A stand-in for an agent that is older than the last release."""

from __future__ import annotations

from functools import wraps

from msgspec import UNSET
from msgspec.structs import replace

from meshcron.core import lineage, shared
from meshcron.core.agent import Agent
from meshcron.core.catalog.catalog import Catalog
from meshcron.core.leader import leadership
from meshcron.formats import entries, protocol
from meshcron.formats.protocol import OLDEST, ProtocolSchema
from meshcron.formats.rows import MetaRow

OLD = OLDEST - 1

OLD_RULE = "old rule"
"""The key of a row that only the old build writes. It has the index of the last result that this build has applied."""


class OldCatalog(Catalog):
    def _route(self, entry):
        if isinstance(entry, entries.Results):
            self._context.rows.append(MetaRow(OLD_RULE, str(self._context.index)))
        return super()._route(entry)


def _as_old(method):
    """Run a method while OLDEST is the old build's protocol, so that it refuses and converts nothing."""

    def set_oldest(value):
        protocol.OLDEST = leadership.OLDEST = shared.OLDEST = lineage.OLDEST = value

    @wraps(method)
    def wrapper(*arguments):
        set_oldest(OLD)
        try:
            return method(*arguments)
        finally:
            set_oldest(OLDEST)

    return wrapper


class OldBuild(Agent):
    """It speaks the protocol before OLDEST, has one rule that today's build lacks, and knows no marks."""

    @_as_old
    def __init__(self, settings, loaded):
        super().__init__(replace(settings, protocol_schema=ProtocolSchema(OLD, entries.decode)), loaded, OldCatalog)
        build_heartbeat = self._heartbeats._build_heartbeat
        self._heartbeats._build_heartbeat = lambda turn: replace(build_heartbeat(turn), lineage=UNSET)
        self.shared.lineage.on_heartbeat = lambda *_: None

    start = _as_old(Agent.start)
    handle = _as_old(Agent.handle)
    answer = _as_old(Agent.answer)
