"""`meshcron restore`: turns a backup into the data directory of a stopped agent.

Nothing changes until the whole file is verified and the new database is complete. The agent's next start then completes
the recovery, as it does after `meshcron recover`. That includes writing the data to etcd, if the agent uses it.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import BinaryIO

from meshcron import vault
from meshcron.config import Config
from meshcron.domain.backups import RestorePlan
from meshcron.domain.model import LedgerKind
from meshcron.errors import StartRefused
from meshcron.files import NODE_FILE, PRIVATE_DIRECTORY_MODE, exists, is_inside, sync_directory, write_new
from meshcron.formats import backup
from meshcron.formats.etcd_values import Claim
from meshcron.formats.ledger_messages import restored_generation
from meshcron.formats.rows import Row
from meshcron.net.keys import (
    FILE_NAME,
    OLD_KEYS,
    SYSTEM_FILE,
    VARIABLE,
    ClusterKey,
    FoundKey,
    find_key,
    parse_key,
    read_key,
)
from meshcron.runtime.credentials import new_identity, new_key, random_id, write_private
from meshcron.runtime.recovery import marker, old_cluster, quarantine, restored_rows, voter_note
from meshcron.runtime.recovery.prefix import OpenPrefix, refused
from meshcron.store import restored
from meshcron.store.database import DATABASE
from meshcron.store.errors import describe_error
from meshcron.store.files.directory import RESTORE_DIRECTORY, RESTORING_FILE, DataDirectory, machine_id

CHECK_VALID_SECONDS = 10.0
"""How long the check for a running old cluster stays valid. If confirming and building take longer, it is repeated."""


class Restore:
    """Restores one backup. Call `plan`, then `apply`, then `close`. The first two raise BadBackup and StartRefused."""

    def __init__(self, config: Config, file: BinaryIO, open_prefix: OpenPrefix, *, as_new_cluster: bool) -> None:
        """`config` is the configuration that the agent will start with. `file` is read several times."""
        is_key_missing = config.ledger and config.key_file and not os.path.lexists(config.key_file)
        self._new_key_file = config.key_file if is_key_missing else None
        """On etcd the cluster key is outside the data directory. This is its file, if the restore must create it."""
        self._config = replace(config, key_file=None) if is_key_missing else config
        self._open_prefix = open_prefix
        self._data_dir = Path(config.data_dir)
        self._directory = DataDirectory(self._data_dir, machine_id())
        self._file = file
        self._as_new_cluster = as_new_cluster
        self._key: ClusterKey
        self._restored_key: ClusterKey
        self._manifest: backup.Manifest
        self._contents: restored_rows.Contents
        self._generation = 0
        self._looked_at = 0.0
        self.fingerprint = ""
        """The fingerprint of the restored cluster's key, set by `apply`."""

    def plan(self, given_key: ClusterKey | None, passphrase: str | None) -> RestorePlan:
        """Verify the file, the key, this machine and the old cluster, and describe the restore.

        This changes nothing.
        """
        reader = self._reader()
        deque(reader.blocks(), maxlen=0)  # first, so that damage is not reported as a wrong passphrase
        self._key = self._key_for(reader.header, given_key, passphrase)
        self._manifest, chunks = self._decrypted()
        restored_rows.refuse_newer(self._manifest)
        self._contents = restored_rows.contents_of(chunks)
        self._restored_key = self._key_on_etcd() if self._config.ledger else self._key_in_data_dir()
        if exists(self._data_dir):
            self._lock()
        self._look_for_old_cluster()
        if self._config.ledger:
            with self._open_prefix(self._restored_key) as prefix:
                prefix.require_unused(None if self._as_new_cluster else self._manifest.cluster)
        kept = [member.name for member in self._contents.members if not member.can_vote and not self._as_new_cluster]
        return RestorePlan(
            cluster=self._manifest.cluster,
            taken_wall_us=self._manifest.taken_wall_us,
            taken_on=self._manifest.agent,
            fingerprint=self._key.fingerprint,
            counts=dict(self._contents.counts),
            removed=tuple(sorted(member.name for member in self._contents.members if member.name not in kept)),
            kept=tuple(sorted(kept)),
            is_succession=len(self._contents.members) == 1,
            replaces_data=exists(self._data_dir / DATABASE),
            etcd=str(self._config.ledger or ""),
            leaves_etcd=self._contents.meta.get("ledger") == "etcd" and not self._as_new_cluster,
            new_key_file=str(self._new_key_file or ""),
        )

    def apply(self, progress: Callable[[int], None] = lambda _: None) -> Path | None:
        """Restore the backup. Returns the quarantine directory with the replaced files, if there were any.

        `progress` is called with the number of rows written so far.
        """
        self._lock()
        staging = self._data_dir / RESTORE_DIRECTORY
        key = self._restored_key
        cluster = random_id() if self._as_new_cluster else self._manifest.cluster
        try:
            shutil.rmtree(staging, ignore_errors=True)
            staging.mkdir(mode=PRIVATE_DIRECTORY_MODE)
            base = self._contents.applied
            restored.build(staging, chain(self._rows(progress), [self._changes(key, cluster)]), base)
            if not self._config.ledger:
                write_new(staging / FILE_NAME, key.text.encode() + b"\n")
            if time.monotonic() - self._looked_at > CHECK_VALID_SECONDS:
                self._look_for_old_cluster()
            quarantined = self._swap(staging, self._claim(cluster) if self._config.ledger else self._next_generation())
        except restored.ERRORS as error:
            raise StartRefused(
                f"the restore failed: {describe_error(error, self._data_dir)}; fix that and run it again"
            ) from None
        finally:
            shutil.rmtree(staging, ignore_errors=True)
        self.fingerprint = key.fingerprint
        return quarantined

    def close(self) -> None:
        """Unlock the data directory."""
        self._directory.close()

    # Checks

    def _key_for(self, header: backup.Header, given: ClusterKey | None, passphrase: str | None) -> ClusterKey:
        if header.key is not None and passphrase is not None:
            text = backup.open_key(header.key, passphrase)
            if text is None:
                raise backup.BadBackup(
                    f"the passphrase is wrong; give the right one, or the cluster key {header.fingerprint} (--key-file)"
                )
            return parse_key(text)
        found = None if given else find_key(self._config.key_file, self._data_dir, os.environ)
        key = found.key if found else given
        if key is not None and key.fingerprint == header.fingerprint:
            return key
        if given is None and (old := self._data_dir / OLD_KEYS / f"{header.fingerprint}.key").is_file():
            return read_key(old)
        wrong = f", but {found.source if found else '--key-file'} has {key.fingerprint}" if key else ""
        remedy = "give its passphrase with --passphrase-file, or" if header.key else "it has no passphrase, so"
        raise backup.BadBackup(
            f"needs the cluster key {header.fingerprint}{wrong}; {remedy} give that key with --key-file "
            f"(after a rotation, agents keep it as {OLD_KEYS}/{header.fingerprint}.key in their data directory)"
        )

    def _key_in_data_dir(self) -> ClusterKey:
        """Choose the restored cluster's key on the embedded log. Raises StartRefused."""
        self._refuse_other_key()
        return new_key() if self._as_new_cluster else self._key

    def _key_on_etcd(self) -> ClusterKey:
        """Choose the restored cluster's key on etcd, where it must be outside the data directory.

        A drill may use the configured key if no other cluster has it. Raises StartRefused.
        """
        found = None if self._new_key_file and not os.environ.get(VARIABLE, "").strip() else self._outside_key()
        file = self._new_key_file = None if found else self._new_key_file
        place = Path(found.source) if found and found.source != VARIABLE else file
        if not (found or file) or (place and is_inside(place, self._data_dir)):
            raise refused(
                f"on etcd the cluster key must be outside the data directory; set key_file, for example to "
                f"{SYSTEM_FILE}, and the restore will create that file"
            )
        if found is None:
            return new_key() if self._as_new_cluster else self._key
        if not self._as_new_cluster:
            self._refuse_other_key()
        elif found.key == self._key or self._is_in_use(found.key):
            why = f"a drill needs a key of its own, but another cluster has the key from {found.source}"
            raise refused(f"{why}; use a machine without a key, and set key_file to a file that does not exist")
        return found.key

    def _is_in_use(self, key: ClusterKey) -> bool:
        places = voter_note.all_gates(self._data_dir, self._config.join)
        return asyncio.run(old_cluster.is_in_use(key, places, self._mdns))

    @property
    def _mdns(self) -> tuple[str, ...] | None:
        return None if self._config.no_mdns else self._config.mdns_interface

    def _outside_key(self) -> FoundKey | None:
        """Find the key in the environment or in a file, except for the one in the data directory."""
        found = find_key(self._config.key_file, Path(os.devnull), os.environ)
        return None if found and Path(found.source).absolute() == (self._data_dir / FILE_NAME).absolute() else found

    def _refuse_other_key(self) -> None:
        """Raise StartRefused if the agent would start with a different cluster key than the restored one.

        A key from the environment or from a file outside the data directory takes precedence over the restored key.
        """
        found = self._outside_key()
        if found is None:
            return
        why = f"the agent would start with the key {found.key.fingerprint} from {found.source}"
        if self._as_new_cluster:
            raise StartRefused(f"nothing was changed: {why}, but a drill needs a new key; use a machine without a key")
        if found.key != self._key:
            remedy = f"unset {VARIABLE}" if found.source == VARIABLE else "move that file elsewhere"
            remedy = "remove key_file from the configuration" if self._config.key_file else remedy
            raise StartRefused(f"nothing was changed: {why}, but the backup needs {self._key.fingerprint}; {remedy}")

    def _look_for_old_cluster(self) -> None:
        """Raise StartRefused if the backup's cluster is still running.

        Also record the highest generation (recovery counter) that the backup or a running agent knows.
        """
        self._generation = max(self._generation, int(self._contents.meta.get("generation", "0")))
        if not self._as_new_cluster:
            config, manifest = self._config, self._manifest
            noted = voter_note.noted(self._data_dir)  # machines may have joined or moved since the backup
            gates = {*manifest.gates, *(noted.gates if noted and noted.cluster == manifest.cluster else ())}
            old = asyncio.run(old_cluster.look_for(manifest.cluster, self._key, sorted(gates), config.join, self._mdns))
            if old.why_alive:
                raise StartRefused(f"nothing was changed: {old.why_alive}; for a drill, add --as-new-cluster")
            self._generation = max(self._generation, old.generation)
        self._looked_at = time.monotonic()

    def _lock(self) -> None:
        try:
            self._directory.lock()
        except StartRefused as error:
            raise StartRefused(f"nothing was changed: {error}; or choose another --data-dir") from None
        self._directory.check_file_system()
        if self._as_new_cluster and exists(self._data_dir / DATABASE) and not exists(self._data_dir / RESTORING_FILE):
            why = f"{self._data_dir} has the data of a cluster, and a drill never replaces data"
            raise StartRefused(f"nothing was changed: {why}; choose an empty --data-dir, or another machine")

    # Building the new files

    def _reader(self) -> backup.Reader:
        self._file.seek(0)
        return backup.Reader(self._file.read)

    def _decrypted(self) -> tuple[backup.Manifest, Iterator[tuple[str, bytes]]]:
        return backup.decrypted(self._key.derive(backup.LABEL), self._reader().blocks())

    def _rows(self, progress: Callable[[int], None]) -> Iterator[list[Row]]:
        manifest, chunks = self._decrypted()
        if manifest != self._manifest:
            raise backup.BadBackup("was overwritten during the restore; run the command again")
        count = 0
        for _, rows in restored_rows.checked_rows(chunks):
            yield [row for row in rows if restored_rows.is_kept(row)]
            count += len(rows)
            progress(count)

    def _changes(self, key: ClusterKey, cluster: str) -> list[Row]:
        if not self._as_new_cluster:
            return restored_rows.as_same_cluster(self._contents, self._manifest.taken_wall_us)
        old, new = (vault.Vault(cluster_key.derive(vault.LABEL)) for cluster_key in (self._key, key))
        return restored_rows.as_new_cluster(self._contents, cluster, old, new, self._manifest.taken_wall_us)

    def _next_generation(self) -> int:
        return restored_generation(self._generation, int(time.time()))

    def _claim(self, cluster: str) -> int:
        """Save the cluster key if necessary, and reserve the prefix in etcd. Returns the new generation."""
        if self._new_key_file:
            self._new_key_file.parent.mkdir(mode=PRIVATE_DIRECTORY_MODE, parents=True, exist_ok=True)
            write_private(self._new_key_file, self._restored_key.text + "\n")
        last = self._contents.applied
        with self._open_prefix(self._restored_key) as prefix:
            prefix.require_unused(None if self._as_new_cluster else cluster)
            self._generation = max(self._generation, prefix.generation)
            name, generation = self._config.name, self._next_generation()
            claim = Claim(node_id="", name=name, generation=generation, ledger="etcd", last=(last.term, last.index))
            prefix.claim(cluster, claim, discard=True)
        return generation

    def _swap(self, staging: Path, generation: int) -> Path | None:
        """Move the new files into place, with a new node ID. RESTORING_FILE keeps an agent from starting meanwhile."""
        data_dir = self._data_dir
        write_new(data_dir / RESTORING_FILE, b"")
        sync_directory(data_dir)
        if exists(data_dir / NODE_FILE):
            self._directory.rename(new_identity())
        else:
            self._directory.identity(new_identity)
        quarantined = quarantine.make_room(data_dir, "a backup was restored")
        for name in restored.FILES if self._config.ledger else (*restored.FILES, FILE_NAME):
            (staging / name).rename(data_dir / name)
        ledger: LedgerKind = "etcd" if self._config.ledger else "embedded"
        marker.begin_recovery(data_dir, marker.Recovery("alone", generation=generation, ledger=ledger))
        (data_dir / RESTORING_FILE).unlink()
        sync_directory(data_dir)
        return quarantined
