"""The cluster key of a running agent: finds or creates it at the start, and switches to a new key after a rotation."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from meshcron.api.access.session import Tickets
from meshcron.api.application import Api
from meshcron.config import Config
from meshcron.daemon import etcd_wiring
from meshcron.net.keys import FILE_NAME, ClusterKey, FoundKey
from meshcron.runtime.agent_file import update_key
from meshcron.runtime.credentials import (
    invitation,
    keep_key,
    new_key,
    refuse_new_key,
    write_private,
)
from meshcron.runtime.logs import to_terminal
from meshcron.runtime.peers.key_files import KeyFiles, warn_of_old_key
from meshcron.runtime.peers.mesh import Mesh
from meshcron.runtime.status import AgentStatus
from meshcron.vault import LABEL, Vault

SESSION_KEY = "web session"
"""The label with which the key for web session cookies is derived from the cluster key."""


def existing_key(config: Config) -> FoundKey | None:
    """Return this machine's cluster key, or None if it has none and may generate one. Raises StartRefused."""
    found = etcd_wiring.find_cluster_key(config, os.environ)
    if found is None:
        refuse_new_key(Path(config.data_dir), joins=bool(config.join))
    return found


class Keys:
    """The agent's cluster key, its files, and the vault that encrypts secrets with it."""

    def __init__(self, config: Config, found: FoundKey | None) -> None:
        """Without `found`, create and save a key, so that a first start works at once. Raises OSError."""
        self._data_dir = Path(config.data_dir)
        self.is_new = found is None
        self.invitation = ""
        """The line that tells the user how to add a machine, if the key is new."""
        if found is None:
            key, file = new_key(), self._data_dir / FILE_NAME
            write_private(file, key.text + "\n")
            self.invitation = invitation(key, self._data_dir, to_terminal=to_terminal())
            found = FoundKey(key, str(file))
        keep_key(found, self._data_dir, save=config.ledger is None)
        warn_of_old_key(found)
        self.files = KeyFiles(found, self._data_dir)
        self.vault = Vault(found.key.derive(LABEL), [old.derive(LABEL) for old in self.files.old_keys()])

    @property
    def found(self) -> FoundKey:
        """The current key and its source."""
        return self.files.found

    @property
    def key(self) -> ClusterKey:
        """The current key."""
        return self.files.found.key

    def switch(self, key: ClusterKey, mesh: Mesh, status: AgentStatus, app: Api) -> None:
        """Switch the components to a new cluster key. This ends all web UI sessions."""
        mesh.change_key(key)
        status.change_key(key.fingerprint)
        app.context.authenticator.tickets = Tickets(key.derive(SESSION_KEY))
        with suppress(OSError):  # a full disk is reported elsewhere
            update_key(self._data_dir, self.found)
