"""Detects paths on network file systems.

Access to such a path blocks while its server is down, possibly forever. So the event loop never accesses one.
"""

from __future__ import annotations

import re
import time
from collections import deque
from pathlib import Path

from meshcron.files import MOUNTS

REMOTE_TYPES = re.compile(r"(nfs4?|cifs|smb3|smbfs|ceph|9p|afs|lustre|gpfs|beegfs|glusterfs|autofs|fuse(\..*)?)\Z")
"""File system types as in mountinfo(5): network file systems, FUSE (such as sshfs) and automounts."""

KNOWN_SECONDS = 1.0
"""How long the list of mounts is cached, so that a burst of starts reads it once."""

LINKS_MAX = 40
"""The maximum number of symbolic links that the kernel follows in a path (path_resolution(7))."""

_ESCAPED = re.compile(r"\\([0-7]{3})")


class NetworkMounts:
    """Decides whether a path is on a network file system, without accessing that file system."""

    def __init__(self, mounts: Path = MOUNTS) -> None:
        self._mounts = mounts
        self._points: frozenset[str] = frozenset()
        self._known_until = 0.0

    def hold(self, path: str | Path) -> bool:
        """Whether resolving an absolute path, including its symbolic links, would access a network file system."""
        self._read_again()
        if not self._points:
            return False
        at, rest, links = "/", deque(str(path).split("/")), 0
        while rest:
            part = rest.popleft()
            if part in {"", "."}:
                continue
            if part == "..":
                at = str(Path(at).parent)
                continue
            there = Path(at, part)
            if str(there) in self._points:
                return True
            target = _link(there)
            links += bool(target)
            if not target or links > LINKS_MAX:
                at = str(there)
                continue
            at = "/" if target.startswith("/") else at
            rest.extendleft(reversed(target.split("/")))
        return False

    def _read_again(self) -> None:
        now = time.monotonic()
        if now < self._known_until:
            return
        try:
            types = mount_types(self._mounts)
        except OSError:  # out of descriptors, or no /proc: keep the last known mounts
            return
        self._known_until = now + KNOWN_SECONDS
        # Ignore a remote root file system: the agent itself is on it and cannot work without it.
        self._points = frozenset(point for point, kind in types.items() if REMOTE_TYPES.match(kind)) - {"/"}


def mount_types(mounts: Path = MOUNTS) -> dict[str, str]:
    """The type of the file system at each mount point. Raises OSError."""
    types: dict[str, str] = {}
    for line in mounts.read_bytes().decode("utf-8", "surrogateescape").split("\n"):  # only a newline ends a line
        mount, _, source = line.partition(" - ")
        if len(parts := mount.split(" ")) > 4:
            types[unescaped(parts[4])] = source.partition(" ")[0]  # the last mount is on top
    return types


def _link(path: Path) -> str:
    """Return the target of a symbolic link, or "" for any other path."""
    try:
        return str(path.readlink())
    except OSError, ValueError:  # not a link, missing, or contains a NUL
        return ""


def unescaped(point: str) -> str:
    """Decode a path of mountinfo or fstab, which write a space as an octal escape."""
    return _ESCAPED.sub(lambda escaped: chr(int(escaped[1], 8)), point)
