"""Read-only integrity checks of the database files at startup, before SQLite opens them.

Every page must match its checksum, or have a committed copy in the write-ahead log (WAL). The WAL must have at least as
many committed frames as the file `hard_state` records.

One loss cannot be detected. If an agent is killed within a second after a commit, damage to that transaction looks like
a write that the crash interrupted.
"""

from __future__ import annotations

from pathlib import Path

from meshcron.domain.reasons import shortlist
from meshcron.errors import StartRefused
from meshcron.files import exists
from meshcron.formats.rows import BallotRow
from meshcron.store.database import DATABASE, SUMS, VERSION, WAL
from meshcron.store.errors import damaged
from meshcron.store.files.hard_state import HardState
from meshcron.store.files.page_sums import PageSums
from meshcron.store.files.wal import WalScan, images, scan

_SQLITE = b"SQLite format 3\0"
_VERSION_AT = slice(60, 64)  # PRAGMA user_version in the header of page 1
_PAGES_NAMED_MAX = 5
_HALF_WAY = 1 << 31


def inspect(data_dir: Path, recorded: HardState) -> WalScan:
    """Check the database files against their checksums and the hard state, and return the durable content of the WAL.

    Raises DamagedStore, and StartRefused if the database has another version.
    """
    database, wal = data_dir / DATABASE, data_dir / WAL
    if not exists(database):
        raise damaged(database, "missing, although the agent has started before")
    found = scan(wal)
    if found.damage:
        raise damaged(wal, found.damage)
    if why := behind(found, recorded):
        raise damaged(wal, why)
    refuse_newer(database, wal, found)
    sums = PageSums(data_dir / SUMS)
    sums.open()
    if wrong := sums.wrong_pages(database, found.pages):
        raise damaged(database, f"{_pages(wrong)} corrupt (checksum mismatch)")
    refuse_unknown(database, wal, found)
    return found


def behind(found: WalScan, recorded: HardState) -> str:
    """Return an error message if the WAL lacks commits that `hard_state` has recorded, otherwise "".

    A WAL that SQLite has restarted since then lacks nothing, because a restart follows a complete checkpoint. Each
    restart increments the first salt in the WAL header, so the salts tell a newer WAL from an older one.
    """
    if not recorded.wal_frames:
        return ""
    if not found.salts:
        return "" if recorded.settled else f"missing or empty; it had at least {recorded.wal_frames} durable frames"
    proven = bytes.fromhex(recorded.wal_salts)
    if found.salts == proven:
        short = found.frames < recorded.wal_frames
        return f"ends after {found.frames} of at least {recorded.wal_frames} durable frames" if short else ""
    ahead = (_first_salt(found.salts) - _first_salt(proven)) % (2 * _HALF_WAY)
    return "" if 0 < ahead < _HALF_WAY else "older than hard_state records: the directory was rolled back"


def rolled_back(recorded: HardState, ballot: BallotRow, last_index: int) -> str:
    """Return an error message if the database lacks a term, vote or log entry that `hard_state` records, otherwise "".

    `hard_state` is written after the database, so after a crash the database may be ahead by any number of changes. An
    intact database is never behind: terms only increase, and an agent votes once per term.
    """
    if ballot.term < recorded.term:
        did = "voted in" if recorded.voted_for else "entered"
        return f"rolled back: it has term {ballot.term}, but this agent has {did} term {recorded.term}"
    if ballot.term == recorded.term and recorded.voted_for and ballot.voted_for != recorded.voted_for:
        what = "another vote" if ballot.voted_for else "no vote"
        return f"rolled back: it has {what} in term {ballot.term}, in which this agent has voted"
    if last_index < recorded.last_index:
        return (
            f"rolled back: its log ends with entry {last_index}, but this agent has acknowledged {recorded.last_index}"
        )
    return ""


def refuse_newer(database: Path, wal: Path, found: WalScan) -> None:
    """Raise StartRefused if a newer meshcron wrote the database. Its page checksums may have another format too."""
    if (version := _version(database, wal, found)) is not None and version > VERSION:
        raise StartRefused(
            f"{database}: version {version} was written by a newer meshcron; this one reads only {VERSION}. "
            "Nothing was changed; install the newer one again."
        )


def refuse_unknown(database: Path, wal: Path, found: WalScan) -> None:
    """Raise StartRefused for a version below VERSION. Verify the first page first, because damage can lower it."""
    if (version := _version(database, wal, found)) is not None and version < VERSION:
        raise StartRefused(
            f"{database}: no release of meshcron has written version {version}; this one reads only {VERSION}. "
            "Nothing was changed; restore a backup, or use another data directory."
        )


def _version(database: Path, wal: Path, found: WalScan) -> int | None:
    """Read the version from the first page, without SQLite. None if that page has no SQLite header."""
    head = _first_page(database, wal, found)
    return int.from_bytes(head[_VERSION_AT], "big") if head.startswith(_SQLITE) else None


def _first_page(database: Path, wal: Path, found: WalScan) -> bytes:
    if 1 in found.pages:
        return dict(images(wal, found.frames))[1]
    with database.open("rb") as file:
        return file.read(_VERSION_AT.stop)


def _first_salt(salts: bytes) -> int:
    return int.from_bytes(salts[:4], "big")


def _pages(wrong: list[int]) -> str:
    named = shortlist([str(number) for number in wrong], _PAGES_NAMED_MAX)
    return f"page {named} is" if len(wrong) == 1 else f"pages {named} are"
