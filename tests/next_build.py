"""A stand-in for the next build of the agent. It speaks the next protocol, which adds an entry kind and a field of an
existing kind. Run it with `python -m tests.next_build up ...`.

As leader it keeps trying to write both, from its first turn on. The tests check that it succeeds only when the
cluster's protocol allows it (meshcron/formats/protocol.py).
"""

from __future__ import annotations

from typing import Any, Union, cast, get_args

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from meshcron.core.agent import Agent
from meshcron.core.settings import Settings
from meshcron.core.turn import Turn
from meshcron.daemon import assembly, checks
from meshcron.errors import Conflict
from meshcron.formats import entries
from meshcron.formats.entries import Entry
from meshcron.formats.protocol import PROTOCOL_SCHEMA, ProtocolSchema
from meshcron.formats.rows import Loaded, MetaRow
from meshcron.migrations.catalog import MigratingCatalog
from tests import short_timers


class Remark(Struct, frozen=True, tag="remark"):
    """The new kind."""

    text: str


class SignedNoop(entries.Noop, frozen=True, tag="noop"):
    """The old kind with a new field."""

    signed: str = ""


KINDS: Any = Union[(*(kind for kind in get_args(Entry) if kind is not entries.Noop), SignedNoop, Remark)]
_decoder: msgspec.json.Decoder[Entry] = msgspec.json.Decoder(KINDS)

NEXT = ProtocolSchema(
    PROTOCOL_SCHEMA.protocol + 1,
    _decoder.decode,
    new_kinds={Remark},
    new_fields={SignedNoop: ["signed"]},
)


TOO_OLD = f"the cluster speaks protocol {NEXT.protocol}, this agent only {PROTOCOL_SCHEMA.protocol}"
"""The error of this build when it meets data of the next build."""


class NextCatalog(MigratingCatalog):
    """A catalog that applies the new kind and the new field."""

    def _route(self, entry: Entry) -> object:
        match cast("Any", entry):
            case Remark(text):
                self._context.rows.append(MetaRow("remark", text))
                return None
            case SignedNoop(signed=signed) if signed:
                self._context.rows.append(MetaRow("signed", signed))
        return super()._route(entry)


class NextAgent(Agent):
    """Writes a remark and a signature in each term in which it leads."""

    def __init__(self, settings: Settings, loaded: Loaded, _catalog: object = None) -> None:
        super().__init__(replace(settings, protocol_schema=NEXT), loaded, NextCatalog)
        self._written_term = 0

    def _finish(self, turn: Turn) -> None:
        if self.leading and self.ledger.term > self._written_term and self.ledger.can_propose(turn.now.boot_us):
            self._write(turn)
        super()._finish(turn)

    def _write(self, turn: Turn) -> None:
        signed = SignedNoop(
            self.clock.cluster_us(turn.now), turn.now.wall_us, self.clock.offset_us, f"term {self.ledger.term}"
        )
        leading = self.leadership.term
        if leading is None or not leading.ready:
            return
        wanted = [signed, cast("Entry", Remark(f"term {self.ledger.term}"))]
        try:
            self.ledger.propose_all(leading.upgrades.prepare(wanted, turn.now), turn)
        except Conflict as not_yet:
            assert not_yet.field == "protocol", not_yet
        else:
            self._written_term = self.ledger.term


if __name__ == "__main__":
    short_timers.override(checks, "PROTOCOL_SCHEMA", NEXT)
    short_timers.override(assembly, "Agent", NextAgent)
    short_timers.main()
