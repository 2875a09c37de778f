"""Marker files that tell the next start that data may be lost, or that the data directory is a copy.

A marked directory may belong to a cluster that continues elsewhere. Then its database is set aside (quarantine.py).
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from meshcron.core.agent import Agent
from meshcron.errors import StartRefused
from meshcron.files import LOCAL_FILE
from meshcron.formats.rows import Loaded, MarkRow
from meshcron.runtime.credentials import new_identity, write_private
from meshcron.runtime.recovery.survivors import held
from meshcron.store.files.directory import COPY_FILE, NODE_FILE, Identity

RECOVERED_FILE = "recovered"
"""This file exists from a recovery, a salvage or an adoption until the agent has recorded what was lost."""


class Recovery(Struct, frozen=True):
    """The content of RECOVERED_FILE."""

    why: Literal["alone", "salvaged", "adopted"]
    """`alone`: an operator has declared that the other voters are gone for good."""
    formers: tuple[str, ...] = ()
    """The node ids under which an adopted directory may have voted."""
    generation: int = 0
    """The generation that the first start chose; 0 = none yet. If that start dies, the next opens the same one."""


def recovery(folder: Path) -> Recovery | None:
    """Read the marker of an unfinished recovery, if there is one. Raises OSError, StartRefused."""
    file = folder / RECOVERED_FILE
    try:
        return msgspec.json.decode(file.read_bytes(), type=Recovery)
    except FileNotFoundError:
        return None
    except (msgspec.MsgspecError, UnicodeDecodeError):
        raise StartRefused(f'{file} is garbled; "meshcron recover --salvage" writes it anew') from None


def begin_recovery(folder: Path, begun: Recovery) -> None:
    """Durably write the marker that makes the next start record what may be lost. Raises OSError."""
    write_private(folder / RECOVERED_FILE, msgspec.json.encode(begun).decode() + "\n")


def drawn_identity(folder: Path) -> Identity:
    """Create an identity, for a first start or an adopted directory. Raises OSError, StartRefused.

    An adopted directory also gets a marker. Its data may be out of date, as after a salvage, and its old identity may
    still be in use elsewhere.
    """
    if (file := folder / NODE_FILE).exists():
        former = str(json.loads(file.read_text()).get("identity", {}).get("node_id", ""))
        begun = recovery(folder)
        begin_recovery(folder, Recovery("adopted", (*(begun.formers if begun else ()), former)))
        (folder / LOCAL_FILE).unlink(missing_ok=True)  # the token belonged to the old node id
    return new_identity()


def opened_generation(folder: Path, loaded: Loaded, node_id: str) -> int:
    """The generation that this start opens because data may be lost; 0 = none.

    It is saved first, so that interrupted starts all open the same generation. Raises OSError, StartRefused.
    """
    begun = recovery(folder)
    if "cluster" not in loaded.meta or begun is None:
        return 0
    if not begun.generation:
        begun = replace(begun, generation=held(loaded, node_id).next_generation)
        begin_recovery(folder, begun)
    return begun.generation


def votes_elsewhere(folder: Path, loaded: Loaded) -> bool:
    """Whether an adopted or salvaged directory belongs to a cluster with other voters.

    Continuing with it would create a second cluster with the same jobs. Raises OSError, StartRefused.
    """
    begun = recovery(folder)
    if begun is None or begun.why == "alone":
        return False
    voters = {member.node_id for member in loaded.members if member.voter}
    return bool(voters - set(begun.formers)) if begun.why == "adopted" else len(voters) > 1


def as_itself(folder: Path, loaded: Loaded) -> Loaded:
    """Reset the runner's mark in an adopted or salvaged directory that holds no cluster's log.

    The mark belongs to the old node id. The new node id has no orders yet, and no cluster has removed it. Raises
    OSError, StartRefused.
    """
    begun = recovery(folder)
    if "cluster" in loaded.meta or begun is None or begun.why == "alone":
        return loaded
    return replace(loaded, mark=MarkRow(0, 0, 0))


def mark_copy(folder: Path, agent: Agent) -> None:
    """Record that other agents have found this directory to be a copy. Then --adopt-data-dir works at any path."""
    if agent.is_copy:
        (folder / COPY_FILE).touch(mode=0o600)


def drop(folder: Path) -> None:
    """Delete the markers once they have been dealt with."""
    for name in (COPY_FILE, RECOVERED_FILE):
        (folder / name).unlink(missing_ok=True)
