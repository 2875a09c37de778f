"""Notices that an upgrade has replaced the installed files, so that an agent never mixes two versions (DESIGN.md)."""

from __future__ import annotations

import errno
import os
import sys
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.abc import Loader
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from typing import NoReturn

import msgspec

from meshcron.errors import RestartNeeded

PACKAGE = Path(__file__).parents[1]


def _checksum(file: str | Path) -> int | None:
    try:
        return zlib.crc32(Path(file).read_bytes())
    except FileNotFoundError:
        return None


class Sources:
    """Files, absolute or relative to PACKAGE, with the content that they have now. Create it at the agent's start."""

    def __init__(self, *names: str) -> None:
        self._checksums = {name: _checksum(PACKAGE / name) for name in names}

    def are_unchanged(self) -> bool:
        """Raises OSError if a file exists, but cannot be read."""
        return all(_checksum(PACKAGE / name) == checksum for name, checksum in self._checksums.items())

    def check(self) -> None:
        """Call this before the start of a program whose input and output these files define. Raises OSError."""
        if not self.are_unchanged():
            raise OSError(errno.ESTALE, str(RestartNeeded()))


class _ImportGuard(Loader):
    """A finder that claims the modules of another version, and then refuses to load them."""

    def __init__(self) -> None:
        installed = Path(msgspec.__file__).parents[1].glob("*.dist-info")  # the names have the versions
        self._libraries = [path for path in installed if not path.name.startswith("meshcron-")]
        self._unloaded: dict[str, Sources] = {}
        for directory, directories, names in PACKAGE.walk():
            directories[:] = set(directories) - {"__pycache__", "cli"}  # no part of the agent imports cli
            inner = directory.relative_to(PACKAGE).parts
            for name in names:
                module = ".".join(("meshcron", *inner, name.removesuffix(".py"))).removesuffix(".__init__")
                if name.endswith(".py") and module not in sys.modules:
                    self._unloaded[module] = Sources("/".join((*inner, name)))

    def find_spec(self, name: str, *_: object, **__: object) -> ModuleSpec | None:
        """Returns None for a module of this version, which the next finder then loads."""
        if name in self._unloaded:
            is_ours = self._unloaded[name].are_unchanged()
        elif name.partition(".")[0] in sys.stdlib_module_names:
            is_ours = Path(os.__file__).exists()  # a security update of Python must not stop anything
        else:
            is_ours = all(map(Path.exists, self._libraries))
        return None if is_ours else ModuleSpec(name, self)

    def exec_module(self, _module: object) -> NoReturn:
        raise RestartNeeded


@contextmanager
def guarded_imports() -> Iterator[None]:
    """Within the block, the first import of a module raises RestartNeeded if the module has been replaced."""
    guard = _ImportGuard()
    sys.meta_path.insert(sys.meta_path.index(PathFinder), guard)
    try:
        yield
    finally:
        sys.meta_path.remove(guard)
