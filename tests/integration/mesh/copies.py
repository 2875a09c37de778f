"""Copies of a data directory."""

import shutil
from pathlib import Path

import msgspec

from meshcron.store.files.directory import _check, _NodeFile

TRANSIENT_FILES = shutil.ignore_patterns("agent.json", "lock", "executions", "*.new")
"""A copy leaves out the files of the running agent, because they may vanish while they are copied."""


def disguise_copy(directory: Path) -> None:
    """Rewrite the node.json of a copied directory, so that the start checks cannot detect that it is a copy."""
    file = directory / "node.json"
    kept = msgspec.json.decode(file.read_bytes(), type=_NodeFile)
    there = directory.stat()
    place = msgspec.structs.replace(kept.place, st_dev=there.st_dev, st_ino=there.st_ino)
    kept = msgspec.structs.replace(kept, place=place)
    file.write_bytes(msgspec.json.encode(msgspec.structs.replace(kept, check=_check(kept))))
