"""Cuts a recorded log in two: its release has applied the head, and this build applies the tail."""

from __future__ import annotations

import json
import lzma
from copy import copy
from dataclasses import dataclass
from functools import cache

import msgspec

from meshcron.core.catalog.state.state import State
from meshcron.core.leader.scheduling.pairing import Pairing
from meshcron.core.ledger.interface import Committed
from meshcron.formats import rows
from meshcron.formats.entries import Entry, ProtocolVersion
from meshcron.formats.protocol import OLDEST
from meshcron.migrations.catalog import MigratingCatalog
from tests.released.releases import RELEASED
from tests.released.sample import decoded, logs_of
from tests.simulation.world import Disk


@dataclass(frozen=True)
class RecordedLog:
    name: str
    entries: list[Entry]
    rows: list[tuple[rows.Row, ...]]
    """The rows that the release has written for each entry, in its order."""

    def disks(self):
        """Yield the release's disk before the first entry, and after each one."""
        disk = Disk()
        yield disk
        for entry_rows in self.rows:
            disk = copy_of(disk)
            disk.write(entry_rows)
            yield disk


@cache
def recorded_logs(version: str) -> dict[str, RecordedLog]:
    orders = json.loads(lzma.decompress((RELEASED / f"row-order-{version}.json.xz").read_bytes()))
    logs = {}
    for name, steps in logs_of(version).items():
        ordered = [
            tuple(msgspec.json.decode(texts[position], type=getattr(rows, kind)) for kind, position in order)
            for (_, texts), order in zip(steps, orders[name], strict=True)
        ]
        logs[name] = RecordedLog(name, decoded(steps), ordered)
    return logs


def copy_of(disk: Disk) -> Disk:
    twin = copy(disk)
    twin.executions, twin.tables = disk.executions.copy(), disk.tables.copy()
    twin.tables.update({name: table.copy() for name, table in disk.tables.items()})
    return twin


class Replica:
    """This build on a copy of a disk."""

    def __init__(self, disk: Disk) -> None:
        self.disk = copy_of(disk)
        self.state = State.load(disk.load())
        self.catalog = MigratingCatalog(self.state)

    def apply(self, entry: Entry) -> list[rows.Row]:
        index = self.state.applied.index + 1
        _, written = self.catalog.apply(Committed(index, 1, index, entry))
        self.disk.write(tuple(written))
        return written

    def lead(self) -> Replica:
        """Do what a new leader does before it starts runs: raise the protocol, and pair the results of parents."""
        self.apply(ProtocolVersion(OLDEST))
        while self.state.unpaired:
            child = self.state.jobs[min(self.state.unpaired)]
            self.apply(Pairing(self.state, child, self.state.clock.wall_us).decide())
        return self
