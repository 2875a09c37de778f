"""Creates an agent's credentials: its identity, the cluster key, the admin token and the local token.

The local token is for the CLI on the agent's machine. This module also saves a cluster key that the agent was given.
"""

from __future__ import annotations

import hashlib
import secrets
import shlex
import stat
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import structlog

from meshcron.domain.model import Token
from meshcron.errors import StartRefused
from meshcron.files import EXPOSED, LOCAL_FILE, NODE_FILE, exists, exposure_remedy, rename_durably, write_new
from meshcron.net.keys import FILE_NAME, SYSTEM_FILE, VARIABLE, ClusterKey, FoundKey, new_curve_pair, read_key
from meshcron.store.files.directory import Identity
lazy from meshcron.service.admin.tokens import INITIAL_ID

ADMIN_FILE = "admin.token"
TOKEN_BYTES = 32

log = structlog.get_logger("meshcron")


def local_token(data_dir: Path, node_id: str, wall_us: int) -> Token:
    """Read or create this agent's local API token, which is valid only on this agent."""
    return _token(data_dir / LOCAL_FILE, f"local-{node_id[:12]}", f"local {node_id[:12]}", node_id, wall_us)


def admin_token(data_dir: Path, wall_us: int) -> Token:
    """Read or create the admin token, the first token of a newly formed cluster."""
    return _token(data_dir / ADMIN_FILE, INITIAL_ID, "admin", "", wall_us)


def _token(file: Path, id_: str, name: str, node_id: str, wall_us: int) -> Token:
    secret = file.read_text(encoding="ascii").strip() if exists(file) else ""
    if not secret:
        secret = secrets.token_urlsafe(TOKEN_BYTES)
        write_private(file, secret + "\n")
    digest = hashlib.sha256(secret.encode()).hexdigest()
    return Token(id=id_, name=name, role="admin", sha256=digest, created_wall_us=wall_us, node_id=node_id)


def random_id() -> str:
    """Return 128 random bits in hex, for use as a node ID or cluster ID."""
    return secrets.token_hex(16)


def new_key() -> ClusterKey:
    """Generate a random cluster key."""
    return ClusterKey(secrets.token_bytes(32))


def refuse_new_key(data_dir: Path, *, joins: bool) -> None:
    """Raise StartRefused if the agent must not generate a cluster key, because it had one before or `join` is
    configured.

    With a new key the agent would report "ready" but never find its cluster.
    """
    if joins:
        why = "`join` names a cluster, but the cluster key is missing"
    elif has_had_a_key(data_dir):
        why = f"{data_dir} belongs to a member of a cluster, but the cluster key is missing"
    else:
        return
    raise StartRefused(
        f"{why}: put it into {SYSTEM_FILE} (mode 0600), or set {VARIABLE}; "
        "`meshcron key show --secret` prints it on another machine"
    )


def has_had_a_key(data_dir: Path) -> bool:
    """Whether an agent has run in this data directory with a cluster key before.

    The evidence is the local token, which is created once the agent has a key. Replacing the node ID removes that token
    but leaves a `node.json.old-*` file, which counts too. `node.json` alone proves nothing, because the first start may
    have crashed before it had a key.
    """
    return exists(data_dir / LOCAL_FILE) or any(data_dir.glob(f"{NODE_FILE}.old-*"))


def keep_key(found: FoundKey, data_dir: Path, *, save: bool = True) -> None:
    """Save a key from MESHCRON_KEY, so that the next start works without the variable. Raises OSError.

    If a different key is already saved, it is kept, and a warning says which key is used. A world-readable key file is
    made private, and a world-readable data directory gets a warning. Without `save`, the key is not saved: on etcd, a
    saved key is never used.
    """
    file = data_dir / FILE_NAME
    if _all_can_read(found, data_dir):
        _make_private(found, data_dir)
    if remedy := exposure_remedy(data_dir):
        log.warning(EXPOSED, remedy=remedy)
    if exists(file):
        if not _holds(file, found.key):
            log.warning(
                "found two different cluster keys: using the one that was given; delete the wrong one",
                given=found.source,
                kept=str(file),
            )
    elif save and found.source == VARIABLE:
        write_private(file, found.key.text + "\n")


def _make_private(found: FoundKey, data_dir: Path) -> None:
    """Remove the permissions of other users, which a file from a shell's redirection has. The group keeps its own."""
    file = Path(found.source)
    with suppress(OSError):  # a read-only mount, or the file of another user
        file.chmod(stat.S_IMODE(file.stat().st_mode) & ~stat.S_IRWXO)
    if _all_can_read(found, data_dir):
        log.warning(
            "every user of this machine can read the cluster key, and so run commands on all machines",
            remedy=f"chmod 600 {shlex.quote(found.source)}",
        )
    else:
        log.warning(
            "every user of this machine could read the cluster key, so the agent has made its file private",
            file=found.source,
            remedy="if you do not trust them all: meshcron key rotate",
        )


def _all_can_read(found: FoundKey, data_dir: Path) -> bool:
    """Whether every user of this machine can read the key file.

    Always False for a file in the data directory, which `exposure_remedy` checks.
    """
    file = Path(found.source)
    return found.source != VARIABLE and file.parent != data_dir and bool(file.stat().st_mode & stat.S_IROTH)


def _holds(file: Path, key: ClusterKey) -> bool:
    try:
        return read_key(file) == key
    except StartRefused:
        return False


def new_identity() -> Identity:
    """Generate an agent identity with a random node ID and CURVE key pair."""
    pair = new_curve_pair()
    return Identity(
        node_id=random_id(),
        public_key=pair.public.decode(),
        secret_key=pair.secret.decode(),
        created_wall_us=time.time_ns() // 1000,
    )


def invitation(key: ClusterKey, data_dir: Path, *, to_terminal: bool) -> str:
    """Return the start-up message that shows how to add a second machine.

    The message includes the cluster key only if `to_terminal` is set, so that the key never ends up in a log.
    """
    if to_terminal:
        return f"on another machine: MESHCRON_KEY={key.text} meshcron up"
    return f"to add a machine: meshcron invite --data-dir {shlex.quote(str(data_dir))}"


def write_private(file: Path, text: str) -> None:
    """Atomically replace a file with one that only its owner can read. Raises OSError."""
    prepare_private(file, text)()


def prepare_private(file: Path, text: str) -> Callable[[], None]:
    """Write a private temporary file, and return a function that renames it to `file`.

    Only the first step needs disk space. Both raise OSError.
    """
    fresh = file.with_name(file.name + ".new")
    write_new(fresh, text.encode())
    return lambda: rename_durably(fresh, file)
