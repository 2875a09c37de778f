"""`meshcron recover` for a cluster that uses etcd, or that moves to or from etcd.

The steps are: check, claim the prefix (prefix.py), add what the database lacks, and write the recovery marker. The
command can be interrupted after any of them and repeated, because the claim keeps all agents from leading meanwhile.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from msgspec.structs import replace

from meshcron.config import Config
from meshcron.domain.model import LedgerKind
from meshcron.errors import StartRefused
from meshcron.files import NODE_FILE, exists
from meshcron.formats.etcd_values import Claim, Head
from meshcron.formats.ledger_messages import generation_number, restored_generation
from meshcron.formats.protocol import PROTOCOL_SCHEMA
from meshcron.formats.rows import Loaded, Row
from meshcron.net.keys import ClusterKey
from meshcron.runtime.credentials import new_identity
from meshcron.runtime.etcd.errors import Unavailable
from meshcron.runtime.recovery import commands, etcd_note, marker, old_cluster, quarantine, voter_note
from meshcron.runtime.recovery.prefix import Prefix, has_data, pending_claim, refused
from meshcron.runtime.recovery.replay import replay
from meshcron.runtime.recovery.survivors import NO_LOG, Held, Inquiry, held, why_not_on_etcd
from meshcron.store.errors import describe_error
from meshcron.store.files.directory import machine_id
from meshcron.store.store import Store
from meshcron.store.writer import write_offline
from meshcron.systemd import HOW_TO_START
from meshcron.text.etcd_url import EtcdUrl

NEXT_STEP: dict[LedgerKind, str] = {
    "etcd": f"start this agent with {HOW_TO_START}, which writes its data to etcd; then start the other replicas",
    "embedded": f'remove the setting "ledger" on all replicas; start this agent with {HOW_TO_START}, then the others',
}


class EtcdRecovery:
    """Prepares a stopped agent to continue its cluster alone on the ledger `to`. `prefix` is None if etcd is lost."""

    def __init__(
        self,
        config: Config,
        key: ClusterKey,
        prefix: Prefix | None,
        to: LedgerKind,
        open_other: Callable[[EtcdUrl], AbstractContextManager[Prefix]],
    ) -> None:
        """`open_other` connects to a prefix other than the configured one."""
        self._open_other = open_other
        self._config = config
        self._key = key
        self._prefix = prefix
        self._to: LedgerKind = to
        self._data_dir = Path(config.data_dir)
        self._interfaces = None if config.no_mdns else config.mdns_interface
        self._store = Store(self._data_dir, machine_id())

    def run(self) -> str:
        """Check and prepare the recovery, and return a report for the operator. Raises StartRefused."""
        quarantine.finish(self._data_dir, quiet=True)
        head = self._read_head()
        if not exists(self._data_dir / NODE_FILE):
            self._require_data_in(head)  # before a mistyped directory is created
        try:
            self._store.directory.lock()
            is_copy = self._store.directory.is_copy()
            loaded = self._store.open_copy() if is_copy else self._store.open(new_identity)
            PROTOCOL_SCHEMA.refuse_newer_disk(loaded)
            ours = held(loaded, self._store.identity.node_id)
            if not ours.has_log:
                lines = self._from_etcd(head, is_copy=is_copy)
            elif not is_copy and self._is_prepared(head, ours):
                lines = ["this recovery is already prepared"]
            else:
                lines = self._from_database(head, ours, loaded, is_copy=is_copy)
        except OSError as error:
            raise StartRefused(describe_error(error, self._data_dir)) from error
        finally:
            self._store.close()
        return "\n".join([*lines, NEXT_STEP[self._to]])

    def _read_head(self) -> Head | None:
        try:
            return self._prefix.read() if self._prefix else None
        except Unavailable as error:
            if self._to == "etcd":
                raise
            raise refused(f"{error}. If etcd is permanently lost, add --without-etcd") from None

    def _is_prepared(self, head: Head | None, ours: Held) -> bool:
        begun, claim = marker.recovery(self._data_dir), pending_claim(head)
        if begun is None or begun.why != "alone" or begun.ledger != self._to or marker.is_retired(self._data_dir):
            return False
        return claim is not None and claim.generation == begun.generation > ours.generation

    def _from_database(self, head: Head | None, ours: Held, loaded: Loaded, *, is_copy: bool) -> list[str]:
        """Continue from this agent's database, after adding the entries that only etcd has."""
        begun, prefix = marker.recovery(self._data_dir), self._prefix
        if why := prefix.why_not_from(ours) if prefix else "":
            raise refused(why)
        claim = pending_claim(head)
        is_moving = (begun and begun.ledger == "etcd") or (claim and claim.generation > ours.generation)
        if self._to == ours.ledger == "embedded" and not is_moving:
            raise refused(
                'this cluster already uses the embedded log; remove the setting "ledger", and start the agent'
            )
        is_complete = head and has_data(head) and (head.generation, head.index) >= (ours.generation, ours.last[1])
        if is_complete and begun and begun.why == "salvaged":
            raise refused(
                "this database was salvaged and may lack rows, while etcd has all of them; start the agent, or run "
                "the command with an empty data directory"
            )
        lines = self._check_earlier_prefix(head, ours)
        is_member = not is_copy and ours.node_id in ours.names and not marker.is_retired(self._data_dir)
        generation = self._ask_others(ours, as_member=is_member)
        rows = []
        if prefix:
            prefix.require_no_leader()
            rows = prefix.missing_entries(ours, loaded)
        if rows:
            ours = replace(ours, last=(rows[-1].term, rows[-1].index))
        if is_copy:
            lines.append(f"{self._data_dir} is a copy: it continues with a new node ID")
        if prefix is None:
            lines.append("etcd was not contacted: make sure that no agent can use it, or jobs will run twice")
        return [*lines, *self._prepare(ours, generation, rows, is_copy=is_copy)]

    def _check_earlier_prefix(self, head: Head | None, ours: Held) -> list[str]:
        """Raise StartRefused if the setting has changed, and agents can still lead where this one last ran.

        Both prefixes would have a leader. Returns a warning for the report if the earlier prefix cannot be read.
        """
        earlier, prefix = etcd_note.noted(self._data_dir), self._prefix
        if prefix is None or earlier is None or earlier == prefix.url or ours.ledger != "etcd":
            return []
        if head and has_data(head) and earlier.prefix == prefix.url.prefix:
            return []  # only the endpoints have changed
        try:
            with self._open_other(earlier) as other:
                left = other.read()
        except StartRefused:
            return [f"cannot read {earlier}, which this agent last used: if an agent leads there, jobs will run twice"]
        if left and not left.closed and left.cluster == ours.cluster and left.generation >= ours.generation:
            raise refused(
                f'the setting "ledger" is probably mistyped: {self._data_dir} last used {earlier}, which still has '
                f"this cluster, so jobs would run twice. Correct the setting, and start the agent. To move to "
                f'{prefix.url}, stop all replicas, and first run "meshcron recover --to embedded --ledger {earlier}"'
            )
        return []

    def _from_etcd(self, head: Head | None, *, is_copy: bool) -> list[str]:
        """Continue from the data in etcd, because this agent has none."""
        prefix, head = self._require_data_in(head)
        ours = Held(self._store.identity.node_id, head.cluster, head.generation, frozenset(), (0, 0), {})
        prefix.require_no_leader()
        replayed = replay(*prefix.contents())
        last = replayed.state.applied
        ours = replace(ours, last=(last.term, last.index))
        if why := prefix.why_not_from(ours):
            raise refused(why)
        generation = self._ask_others(ours, as_member=False)
        return [
            f"{self._data_dir} had no data, so the cluster was loaded from etcd, which keeps only the last records",
            "if a replica still has its disk, run this command there instead, before you start any agent",
            *self._prepare(ours, generation, replayed.rows, is_copy=is_copy),
        ]

    def _require_data_in(self, head: Head | None) -> tuple[Prefix, Head]:
        if self._prefix is None:
            raise refused(NO_LOG)
        if head is None or not has_data(head):
            raise refused(
                f"neither {self._data_dir} nor {self._prefix.url} has the data of a cluster; check --data-dir and "
                '--ledger, run the command on a replica, or restore a backup with "meshcron restore"'
            )
        return self._prefix, head

    def _ask_others(self, ours: Held, *, as_member: bool) -> int:
        """Raise StartRefused if a running agent stands in the way. Returns the highest generation that anyone knows."""
        gates, join = voter_note.gates(self._data_dir), self._config.join
        if not as_member:
            old = asyncio.run(old_cluster.look_for(ours.cluster, self._key, gates, join, self._interfaces))
            if old.replicas:
                raise refused(
                    f"the cluster still runs on {', '.join(old.replicas)}, perhaps with newer data; run the command "
                    "there, or stop all replicas first"
                )
            return max(ours.generation, old.generation)
        inquiry = Inquiry(ours, self._store.identity.public_key, self._store.start, self._key)
        responses = asyncio.run(inquiry.ask(voter_note.all_gates(self._data_dir, join), self._interfaces))
        if why := why_not_on_etcd(ours, responses, moves=ours.ledger != self._to):
            raise refused(why)
        return ours.generation

    def _prepare(self, ours: Held, generation: int, rows: Sequence[Row], *, is_copy: bool) -> list[str]:
        """Claim the prefix, and store `rows` and the marker. The new generation follows `generation`."""
        generation = max(generation, self._prefix.generation if self._prefix else 0)
        generation = restored_generation(generation, int(time.time()))
        if self._prefix:
            name = ours.names.get(ours.node_id, self._config.name)
            claim = Claim(node_id=ours.node_id, name=name, generation=generation, ledger=self._to, last=ours.last)
            self._prefix.claim(ours.cluster, claim)
            etcd_note.note(self._data_dir, self._prefix.url)
        write_offline(self._store, rows)
        marker.begin_recovery(self._data_dir, marker.Recovery("alone", generation=generation, ledger=self._to))
        if is_copy:
            commands.adopt(self._store.directory)
        ledger = self._prefix.url if self._prefix and self._to == "etcd" else "the embedded log"
        source = f"from this agent's log up to entry {ours.last[1]}"
        number = generation_number(generation)
        return [f"generation {number}: the cluster continues on {ledger}, {source}", commands.WILL_BE_LOST]
