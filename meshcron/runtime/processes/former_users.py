"""Remembers the users that an agent has ever listed in `run_as`, in case it later runs as one of them.

The jobs of such a user may have been written with that user's token. As jobs of the agent's own user, they could read
the cluster key.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from meshcron.errors import InvalidRequest
from meshcron.files import exists


class FormerUsers:
    """A directory with an empty file for each of those users."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def add(self, names: Iterable[str]) -> None:
        """Remember users other than the agent's own."""
        for name in names:
            with suppress(OSError, ValueError):  # a full disk must not prevent the start; the next start tries again
                self._directory.mkdir(mode=0o700, exist_ok=True)
                self._file(name).touch(mode=0o600)

    def check(self, own: str) -> None:
        """Raise InvalidRequest if the agent's own user is one of them."""
        if exists(file := self._file(own)):
            why = f"the agent now runs as {own!r}, so a job from that user's token could read the cluster key"
            remedy = f"clear run_as_user of a job that you trust; to trust them all: rm {shlex.quote(str(file))}"
            raise InvalidRequest("run_as_user", why, remedy)

    def _file(self, name: str) -> Path:
        return self._directory / name.replace("/", "%")
