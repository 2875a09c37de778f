"""Stores the new cluster key after a rotation, and archives the key that it replaces."""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path

import structlog

from meshcron.domain.rotation import KeyReport
from meshcron.errors import StartRefused
from meshcron.files import PRIVATE_DIRECTORY_MODE, exists, replace_whole, sync_directory
from meshcron.net.keys import FILE_NAME, OLD_KEYS, ROTATED_FILE, VARIABLE, ClusterKey, FoundKey, old_key_file, read_key
from meshcron.runtime.credentials import random_id, write_private

log = structlog.get_logger("meshcron")


class KeyFiles:
    """Manages this agent's cluster key files. All methods block."""

    def __init__(self, found: FoundKey, data_dir: Path) -> None:
        """`found` is the cluster key in use, and the file or environment variable that it was read from."""
        self.found = found
        self._data_dir = data_dir
        self._source = found.outdated or found.source
        self._failure = ""
        """The reason why the last key could not be written to `_source`, or ""."""

    def old_keys(self) -> list[ClusterKey]:
        """Read the cluster keys that rotations have replaced.

        A run that was dispatched before a rotation still needs the old key to decrypt its secrets.
        """
        return [key for key in map(_key_in, sorted((self._data_dir / OLD_KEYS).glob("*.key"))) if key]

    def replace(self, new: ClusterKey) -> None:
        """Archive the current cluster key, and store `new` in its place.

        After a crash at any point, the agent starts with one of the two keys, and the old key is not lost.
        """
        rotated = self._data_dir / ROTATED_FILE
        try:
            self._save_old()
            write_private(rotated, new.text + "\n")
        except OSError as error:
            self._failure = f"the new key could not be stored in {self._data_dir} ({error.strerror})"
            self.found = self.found._replace(key=new)
            log.warning("cannot store the new cluster key; the agent gets it again after a restart", why=str(error))
            return
        if (copy := self._data_dir / FILE_NAME) != Path(self._source):
            self._rewrite(copy, new)  # the copy of MESHCRON_KEY, if there is one
        self._failure = self._why_read_only() or self._rewrite(Path(self._source), new)
        if self._failure:
            self.found = FoundKey(new, str(rotated), self._source)
            warn_of_old_key(self.found)
        else:
            self.found = FoundKey(new, self._source)
            with suppress(OSError):  # it is not used while the source has the new key
                rotated.unlink()

    def report(self) -> KeyReport:
        """Return the fingerprint and source of the key in use, and any reason why that source cannot be rewritten."""
        problem = self._failure or self._why_read_only()
        return KeyReport(self.found.key.fingerprint, self._source, problem, str((self._data_dir / OLD_KEYS).absolute()))

    def _save_old(self) -> None:
        (self._data_dir / OLD_KEYS).mkdir(PRIVATE_DIRECTORY_MODE, exist_ok=True)
        write_private(old_key_file(self._data_dir, self.found.key), self.found.key.text + "\n")
        sync_directory(self._data_dir)

    def _why_read_only(self) -> str:
        if self._source == VARIABLE:
            return "it is an environment variable"
        file = Path(self._source).resolve()
        try:
            mode = file.stat().st_mode
        except OSError as error:
            return f"it cannot be read ({error.strerror})"
        if not (stat.S_ISREG(mode) and mode & stat.S_IWUSR and os.access(file, os.W_OK)):
            return "it is read-only"
        return "" if os.access(file.parent, os.W_OK) else "its directory is read-only"

    def _rewrite(self, file: Path, new: ClusterKey) -> str:
        """Write the new key to a key file. Returns "" on success, otherwise the reason for the failure.

        The file is overwritten only if the key in it has been archived, so that no key is lost.
        """
        held = _key_in(file)
        if held == new:
            return ""  # several agents share the file
        if held is None or not exists(old_key_file(self._data_dir, held)):
            return "it was changed after the agent started"
        try:
            _replace_text(file.resolve(), new.text + "\n")
        except OSError as error:
            return f"it cannot be written ({error.strerror})"
        return ""


def warn_of_old_key(found: FoundKey) -> None:
    """Log a warning if the configured key source still contains a retired key."""
    if found.outdated:
        log.warning(
            "the configured cluster key was rotated, so the agent uses the new key from its data directory",
            outdated=found.outdated,
            remedy="replace it with the output of: meshcron key show --secret",
        )


def _key_in(file: Path) -> ClusterKey | None:
    try:
        return read_key(file)
    except StartRefused:
        return None


def _replace_text(file: Path, text: str) -> None:
    """Replace a file atomically, keeping its owner and mode. Several agents may share the file."""
    old = file.stat()
    mode, owner = stat.S_IMODE(old.st_mode), (old.st_uid, old.st_gid)
    replace_whole(file, text.encode(), mode=mode, owner=owner, suffix=random_id())
