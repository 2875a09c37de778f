"""Checks of a database before an agent trusts it. They change nothing.

Before SQLite opens the files, every page must match its checksum or stand in the durable part of the `-wal`. This part
must reach as far as `hard_state` says. One loss stays unseen: the last transaction of an agent that was killed within a
second after it. It looks like a write that the crash interrupted.
"""

from __future__ import annotations

from pathlib import Path

from meshcron.errors import StartRefused
from meshcron.formats.rows import BallotRow
from meshcron.store.database import DATABASE, SUMS, WAL
from meshcron.store.errors import damaged
from meshcron.store.files.hard_state import HardState
from meshcron.store.files.page_sums import PageSums
from meshcron.store.files.wal import WalScan, images, scan
from meshcron.store.migrations import VERSION

_SQLITE = b"SQLite format 3\0"
_VERSION_AT = slice(60, 64)  # PRAGMA user_version in the header of page 1
_PAGES_NAMED_MAX = 5
_HALF_WAY = 1 << 31


def inspect(folder: Path, proof: HardState) -> WalScan:
    """Check the files and return what the `-wal` durably holds.

    Raises DamagedStore, and StartRefused when a newer version wrote the database.
    """
    database, wal = folder / DATABASE, folder / WAL
    if not database.exists():
        raise damaged(database, "missing, though the agent has started before")
    found = scan(wal)
    if found.damage:
        raise damaged(wal, found.damage)
    if why := behind(found, proof):
        raise damaged(wal, why)
    refuse_newer(database, wal, found)
    sums = PageSums(folder / SUMS)
    sums.open()
    if wrong := sums.wrong_pages(database, found.pages):
        raise damaged(database, f"{_pages(wrong)} not as written")
    return found


def behind(found: WalScan, proof: HardState) -> str:
    """Why the `-wal` holds less than `hard_state` says; empty = it does not.

    SQLite begins the file anew only when the database file has all of it. Each time it adds one to the first salt.
    """
    if not proof.wal_frames:
        return ""
    if not found.salts:
        return "" if proof.settled else f"missing or empty; it held at least {proof.wal_frames} durable frames"
    proven = bytes.fromhex(proof.wal_salts)
    if found.salts == proven:
        short = found.frames < proof.wal_frames
        return f"ends after {found.frames} of at least {proof.wal_frames} durable frames" if short else ""
    ahead = (_first_salt(found.salts) - _first_salt(proven)) % (2 * _HALF_WAY)
    return "" if 0 < ahead < _HALF_WAY else "older than what hard_state says: the folder was rolled back"


def rolled_back(proof: HardState, ballot: BallotRow, last_index: int) -> str:
    """Why the database holds less than this agent has promised to others; empty = it does not.

    `hard_state` is written after the database, so after a crash the database may be ahead by any number of changes.
    It is never behind: terms only rise, and an agent votes once in a term.
    """
    if ballot.term < proof.term:
        did = "voted in" if proof.voted_for else "entered"
        return f"rolled back: it holds term {ballot.term}, this agent has {did} term {proof.term}"
    if ballot.term == proof.term and proof.voted_for and ballot.voted_for != proof.voted_for:
        what = "another vote" if ballot.voted_for else "no vote"
        return f"rolled back: it holds {what} in term {ballot.term}, in which this agent has voted"
    if last_index < proof.last_index:
        return f"rolled back: its log ends with entry {last_index}, this agent has acknowledged {proof.last_index}"
    return ""


def refuse_newer(database: Path, wal: Path, found: WalScan) -> None:
    """Read the version from the first page, without SQLite. Raises StartRefused when a newer meshcron wrote it."""
    head = _first_page(database, wal, found)
    version = int.from_bytes(head[_VERSION_AT], "big")
    if head.startswith(_SQLITE) and version > VERSION:
        raise StartRefused(
            f"{database}: version {version} was written by a newer meshcron; this one reads up to {VERSION}. "
            "Nothing was changed; install the newer one again."
        )


def _first_page(database: Path, wal: Path, found: WalScan) -> bytes:
    if 1 in found.pages:
        return dict(images(wal, found.frames))[1]
    with database.open("rb") as file:
        return file.read(_VERSION_AT.stop)


def _first_salt(salts: bytes) -> int:
    return int.from_bytes(salts[:4], "big")


def _pages(wrong: list[int]) -> str:
    named = ", ".join(str(number) for number in wrong[:_PAGES_NAMED_MAX])
    more = f" and {len(wrong) - _PAGES_NAMED_MAX} more" if len(wrong) > _PAGES_NAMED_MAX else ""
    return f"page {named}{more} is" if len(wrong) == 1 else f"pages {named}{more} are"
