"""Stores the latest attempt to wake each machine, so that every leader knows for which runs it was woken."""

from __future__ import annotations

from collections.abc import Container, Mapping

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from meshcron.formats.entries import WakeItem
from meshcron.formats.rows import Drop, MetaRow, Row
from meshcron.formats.wake import RUNS_MAX, Wake

KEY = "wake "
"""The key prefix of the `meta` rows that hold a Wake. The member number follows."""

_decoder = msgspec.json.Decoder(Wake)


class Wakes(Struct):
    """The attempts to wake machines, and the jobs that cause them. Each change returns the rows to write."""

    jobs: set[int] = set()
    """The uids of the jobs with `wake`."""
    machines: dict[int, Wake] = {}
    """The latest attempt for each member, by member number."""
    runs: dict[str, set[int]] = {}
    """The numbers of the members whose attempt names a run, by run id."""

    def load(self, meta: Mapping[str, str]) -> None:
        for key, text in meta.items():
            if key.startswith(KEY):
                self._store(_decoder.decode(text))

    def put(self, item: WakeItem) -> list[Row]:
        """Store an attempt, unless a user has woken the machine since the leader decided on it."""
        old = self.machines.get(item.wake.number)
        is_current = item.seen_us == (old.last_us if old else 0)
        return [self._store(item.wake)] if is_current or item.wake.is_manual else []

    def end(self, number: int) -> list[Row]:
        """Note that a member is online."""
        return [self._store(replace(self.machines[number], is_over=True))] if number in self.machines else []

    def inherit(self, parent_run_id: str, run_id: str) -> list[Row]:
        """Let the machines that were woken for a run count for the run of a child job too."""
        wakes = [self.machines[number] for number in sorted(self.runs.get(parent_run_id, ()))]
        return [self._store(replace(wake, run_ids=(*wake.run_ids, run_id)[-RUNS_MAX:])) for wake in wakes]

    def keep_only(self, numbers: Container[int]) -> list[Row]:
        """Delete the attempts for all members except these."""
        gone = [number for number in sorted(self.machines) if number not in numbers]
        for number in gone:
            self._remove(number)
        return [Drop("meta", (f"{KEY}{number}",)) for number in gone]

    def _store(self, wake: Wake) -> MetaRow:
        self._remove(wake.number)
        self.machines[wake.number] = wake
        for run_id in wake.run_ids:
            self.runs.setdefault(run_id, set()).add(wake.number)
        return MetaRow(f"{KEY}{wake.number}", msgspec.json.encode(wake).decode())

    def _remove(self, number: int) -> None:
        old = self.machines.pop(number, None)
        for run_id in set(old.run_ids) if old else ():
            self.runs[run_id].remove(number)
            if not self.runs[run_id]:
                del self.runs[run_id]
