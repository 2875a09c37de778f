"""`meshcron restore`: turns a backup into the data directory of a stopped agent.

Nothing changes until the whole file is verified and the new database is complete. The agent's next start then completes
the recovery, as it does after `meshcron recover`.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import time
from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain
from pathlib import Path
from typing import BinaryIO

from meshcron import vault
from meshcron.config import Config
from meshcron.domain.backups import RestorePlan
from meshcron.errors import StartRefused
from meshcron.files import PRIVATE_DIRECTORY_MODE, sync_directory, write_new
from meshcron.formats import backup
from meshcron.formats.ledger_messages import restored_generation
from meshcron.formats.rows import Row
from meshcron.net.keys import FILE_NAME, OLD_KEYS, VARIABLE, ClusterKey, find_key, parse_key, read_key
from meshcron.runtime.credentials import new_identity, new_key, random_id
from meshcron.runtime.recovery import marker, old_cluster, quarantine, restored_rows, voter_note
from meshcron.store import restored
from meshcron.store.database import DATABASE
from meshcron.store.errors import describe_error
from meshcron.store.files.directory import NODE_FILE, RESTORE_DIRECTORY, RESTORING_FILE, DataDirectory, machine_id

CHECK_VALID_SECONDS = 10.0
"""How long the check for a running old cluster stays valid. If confirming and building take longer, it is repeated."""


class Restore:
    """Restores one backup. Call `plan`, then `apply`, then `close`. The first two raise BadBackup and StartRefused."""

    def __init__(self, config: Config, file: BinaryIO, *, as_new_cluster: bool) -> None:
        """`config` is the configuration that the agent will start with. `file` is read several times."""
        self._config = config
        self._data_dir = Path(config.data_dir)
        self._directory = DataDirectory(self._data_dir, machine_id())
        self._file = file
        self._as_new_cluster = as_new_cluster
        self._key: ClusterKey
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
        self._refuse_other_key()
        if self._data_dir.exists():
            self._lock()
        self._look_for_old_cluster()
        kept = [one.name for one in self._contents.members if not one.can_vote and not self._as_new_cluster]
        return RestorePlan(
            cluster=self._manifest.cluster,
            taken_wall_us=self._manifest.taken_wall_us,
            taken_on=self._manifest.agent,
            fingerprint=self._key.fingerprint,
            counts=dict(self._contents.counts),
            removed=tuple(sorted(one.name for one in self._contents.members if one.name not in kept)),
            kept=tuple(sorted(kept)),
            replaces_data=(self._data_dir / DATABASE).exists(),
        )

    def apply(self, progress: Callable[[int], None] = lambda _: None) -> Path | None:
        """Restore the backup. Returns the quarantine directory with the replaced files, if there were any.

        `progress` is called with the number of rows written so far.
        """
        self._lock()
        staging = self._data_dir / RESTORE_DIRECTORY
        key = new_key() if self._as_new_cluster else self._key
        try:
            shutil.rmtree(staging, ignore_errors=True)
            staging.mkdir(mode=PRIVATE_DIRECTORY_MODE)
            base = restored_rows.log_base(self._contents, time.time_ns() // 1000 - self._manifest.taken_wall_us)
            restored.build(staging, chain(self._rows(progress), [self._changes(key)]), base)
            write_new(staging / FILE_NAME, key.text.encode() + b"\n")
            if time.monotonic() - self._looked_at > CHECK_VALID_SECONDS:
                self._look_for_old_cluster()
            quarantined = self._swap(staging, restored_generation(self._generation, int(time.time())))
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

    def _refuse_other_key(self) -> None:
        """Raise StartRefused if the agent would start with a different cluster key than the restored one.

        A key from the environment or from a file outside the data directory takes precedence over the restored key.
        """
        found = find_key(self._config.key_file, Path(os.devnull), os.environ)  # all sources except the data directory
        if found is None or Path(found.source).absolute() == (self._data_dir / FILE_NAME).absolute():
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
            interfaces = None if config.no_mdns else config.mdns_interface
            noted = voter_note.noted(self._data_dir)  # machines may have joined or moved since the backup
            gates = {*manifest.gates, *(noted.gates if noted and noted.cluster == manifest.cluster else ())}
            old = asyncio.run(old_cluster.look_for(manifest.cluster, self._key, sorted(gates), config.join, interfaces))
            if old.why_alive:
                raise StartRefused(f"nothing was changed: {old.why_alive}; for a drill, add --as-new-cluster")
            self._generation = max(self._generation, old.generation)
        self._looked_at = time.monotonic()

    def _lock(self) -> None:
        try:
            self._directory.lock()
        except StartRefused as refused:
            remedy = 'stop the agent ("systemctl stop meshcron"), or choose another --data-dir'
            raise StartRefused(f"nothing was changed: {refused}; {remedy}") from None
        if (
            self._as_new_cluster
            and (self._data_dir / DATABASE).exists()
            and not (self._data_dir / RESTORING_FILE).exists()
        ):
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

    def _changes(self, key: ClusterKey) -> list[Row]:
        if not self._as_new_cluster:
            return restored_rows.as_same_cluster(self._contents, self._manifest.taken_wall_us)
        old, new = (vault.Vault(one.derive(vault.LABEL)) for one in (self._key, key))
        return restored_rows.as_new_cluster(self._contents, random_id(), old, new, self._manifest.taken_wall_us)

    def _swap(self, staging: Path, generation: int) -> Path | None:
        """Move the new files into place, with a new node ID. RESTORING_FILE keeps an agent from starting meanwhile."""
        data_dir = self._data_dir
        write_new(data_dir / RESTORING_FILE, b"")
        sync_directory(data_dir)
        if (data_dir / NODE_FILE).exists():
            self._directory.rename(new_identity())
        else:
            self._directory.identity(new_identity)
        quarantined = quarantine.make_room(data_dir, "a backup was restored")
        for name in (*restored.FILES, FILE_NAME):
            (staging / name).rename(data_dir / name)
        marker.begin_recovery(data_dir, marker.Recovery("alone", generation=generation))
        (data_dir / RESTORING_FILE).unlink()
        sync_directory(data_dir)
        return quarantined
