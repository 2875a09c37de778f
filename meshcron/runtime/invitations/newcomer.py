"""Prepares this machine to join a cluster by invitation: fetches the cluster key, and saves the cluster's addresses."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from meshcron.config import Config
from meshcron.core.members.places import hosts_of
from meshcron.domain.model import LedgerKind
from meshcron.errors import StartRefused
from meshcron.files import exists, is_inside
from meshcron.formats.invitation_code import InvitationCode
from meshcron.formats.messages import REMOVED, Redeem, Refused, Welcome
from meshcron.formats.protocol import PROTOCOL
from meshcron.formats.rows import Loaded
from meshcron.net.keys import FILE_NAME, GATE, SYSTEM_FILE, VARIABLE, ClusterKey, FoundKey, find_key, parse_key, raw_key
from meshcron.runtime.credentials import new_identity, prepare_private, write_private
from meshcron.runtime.invitations.redemption import Redemption
from meshcron.runtime.recovery import clones, marker, old_cluster, quarantine, voter_note
from meshcron.runtime.recovery.survivors import Inquiry, held
from meshcron.store.database import DATABASE
from meshcron.store.errors import describe_error
from meshcron.store.files.directory import Identity, machine_id
from meshcron.store.store import Store
from meshcron.vault import Locked, open_sealed

IN_USE = (
    "this machine belongs to another cluster that is in use ({what}), and nothing was changed; to discard its data on "
    'this machine, run "meshcron uninstall --purge" and install again with --invite, or use an empty data directory'
)
REJOINS = (
    "this machine had been removed from the cluster, so it joins as a new member, without its assigned tags. "
    "Its old data is in {quarantined}"
)


class _Machine(NamedTuple):
    """What this machine has before it accepts the invitation."""

    identity: Identity
    database: Loaded | None
    cluster: str
    """The ID of the cluster in its database; "" = none."""
    found_key: FoundKey | None
    """The cluster key that its agent would use. It may be outdated, or belong to another cluster."""


def accept(config: Config, environment: Mapping[str, str], code: InvitationCode) -> str:
    """Configure the stopped agent to join the invitation's cluster at its next start. Returns a warning, or "".

    If this machine has an unused cluster of its own, or was removed from the inviting one, its database is quarantined,
    but only once it has the cluster's key. If it already has that key and was never a member, the code is not redeemed.
    The call can be repeated after an interruption. Raises StartRefused.
    """
    data_dir = config.data_dir
    store = Store(data_dir, machine_id())
    try:
        machine = _open(store, config, environment)
        return _accept(store, config, machine, code)
    except OSError as error:
        raise StartRefused(describe_error(error, data_dir)) from error
    finally:
        store.close()


def _open(store: Store, config: Config, environment: Mapping[str, str]) -> _Machine:
    """Lock the data directory and read it. This creates an identity if there is none, but no database."""
    data_dir = config.data_dir
    _refuse_other_owner(data_dir)
    quarantine.finish(data_dir, quiet=True)  # an interrupted call may have begun one
    store.directory.lock()
    store.directory.check_file_system()
    database = store.open(new_identity) if exists(data_dir / DATABASE) else None
    identity = store.directory.identity(new_identity)
    cluster = database.meta.get("cluster", database.mark.cluster) if database else ""
    return _Machine(identity, database, cluster, _own_key(config, environment))


def _accept(store: Store, config: Config, machine: _Machine, code: InvitationCode) -> str:
    """Do what this machine needs to join, and return a warning or ""."""
    data_dir, identity = config.data_dir, machine.identity
    current_key = None
    if machine.found_key and _is_key_of(machine.found_key.key, code):
        current_key = machine.found_key.key
    # Set if the machine is a member of the inviting cluster, or was one.
    membership = machine.database if code.is_for(machine.cluster) else None

    if membership and current_key and not _was_removed(data_dir, membership, identity, current_key, code):
        return ""  # for example, a setup script runs again on a member: nothing changes
    if machine.database and not membership and (use := _use_of(machine.database)):
        raise StartRefused(IN_USE.format(what=use))
    key_file = _key_file(config, machine.found_key)

    install_key: Callable[[], None] | None = None
    if current_key is None:
        _refuse_fixed(key_file, machine.found_key)
        new_key, gates = _redeem(config, code, identity)
        # Only this step needs disk space for the key. The old key stays in place until `install_key` is called.
        install_key = prepare_private(key_file, new_key.text + "\n")
        if membership and not _was_removed(data_dir, membership, identity, new_key, code):
            install_key()  # a member has missed a change of the key: it gets the new key, and keeps its data
            return ""
    elif membership:
        # A removed machine still has the key, but needs a valid invitation: an old code in a script must not undo the
        # removal.
        _, gates = _redeem(config, code, identity)
    else:
        # For example, the key was copied to a new machine. It needs only the addresses, so the code is not redeemed.
        gates = code.gates

    warning = ""
    if machine.cluster:
        quarantined = _begin_quarantine(data_dir, machine, was_member=bool(membership), saves_key=bool(install_key))
        if membership:
            warning = REJOINS.format(quarantined=quarantined)
    if install_key:
        install_key()
        _delete_old_key(config, machine.found_key)
    store.close()  # `finish` needs the lock, and moves the database
    quarantine.finish(data_dir, quiet=True)
    voter_note.note_invited(data_dir, gates)
    return warning


def _begin_quarantine(data_dir: Path, machine: _Machine, *, was_member: bool, saves_key: bool) -> Path:
    """Plan to move the database away, and return its future directory. `saves_key`: copy the old key there, if any."""
    why = "this machine was invited " + ("again after its removal" if was_member else "to another cluster")
    quarantined = quarantine.begin(data_dir, machine.identity.node_id, why)
    if saves_key and machine.found_key:
        quarantined.mkdir(mode=0o700)
        write_private(quarantined / FILE_NAME, machine.found_key.key.text + "\n")
    return quarantined


def _delete_old_key(config: Config, old_key: FoundKey | None) -> None:
    """On etcd the new key is outside the data directory, so it has not replaced an old key inside of it."""
    if config.ledger and old_key and is_inside(Path(old_key.source), config.data_dir):
        Path(old_key.source).unlink()


def _was_removed(data_dir: Path, loaded: Loaded, identity: Identity, key: ClusterKey, code: InvitationCode) -> bool:
    """Whether the machines in the code report that this agent was removed. False if none responds.

    Raises StartRefused if another agent runs with its node ID.
    """
    if marker.is_retired(data_dir):
        return True  # they have already reported it
    ours = replace(held(loaded, identity.node_id), cluster=loaded.meta.get("cluster", loaded.mark.cluster))
    responses = asyncio.run(Inquiry(ours, identity.public_key, 0, key).ask(code.gates, None))
    if welcomes := [response for response in responses if isinstance(response, Welcome)]:
        _refuse_clone(identity.node_id, key, code, welcomes)
        return False  # a machine that lags may never have heard of it
    return any(isinstance(response, Refused) and response.why == REMOVED for response in responses)


def _refuse_clone(node_id: str, key: ClusterKey, code: InvitationCode, welcomes: list[Welcome]) -> None:
    """Raise StartRefused if an agent responds with `node_id`. It is another one, because ours is stopped."""
    entries = [member for welcome in welcomes for member in welcome.members if member.node_id == node_id]
    places = [(host, member.endpoint.gate_port) for member in entries if member.endpoint for host in hosts_of(member)]
    agents = asyncio.run(old_cluster.identify(key, [*code.gates, *places], None))
    if found := [at for at, response in agents.items() if response.profile.node_id == node_id]:
        raise StartRefused(f"{clones.describe(found)}; {clones.REMEDY}")


def _own_key(config: Config, environment: Mapping[str, str]) -> FoundKey | None:
    """Return the cluster key that the agent would use, if any. A missing `key_file` is not an error here."""
    if config.key_file is not None and not exists(config.key_file) and not environment.get(VARIABLE, "").strip():
        return None
    return find_key(config.key_file, config.data_dir, environment)


def _is_key_of(key: ClusterKey, code: InvitationCode) -> bool:
    return raw_key(key.curve_pair(GATE).public.decode()) == code.gate_key


def _use_of(loaded: Loaded) -> str:
    """Return why the cluster in this database counts as in use, such as "it has jobs".

    Returns "" if the cluster is unused, or the database has no cluster.
    """
    if len(loaded.members) > 1 or ("cluster" not in loaded.meta and loaded.mark.cluster):
        return "it has other machines"
    if loaded.jobs:
        return "it has jobs"
    return "it has had jobs, tokens, secrets or receivers" if "lived_in" in loaded.meta else ""


def _key_file(config: Config, found: FoundKey | None) -> Path:
    """Return the path from which the agent will read its cluster key.

    Symbolic links are resolved, so that writing the key replaces the link's target and not the link. On etcd the
    key must be outside the data directory. Raises StartRefused.
    """
    file = Path(found.source) if found else config.key_file or config.data_dir / FILE_NAME
    if config.ledger is None or (found and found.source == VARIABLE) or not is_inside(file, config.data_dir):
        return file.resolve()
    if config.key_file:
        raise StartRefused(f"on etcd the cluster key must outlive {config.data_dir}; choose a key_file outside it")
    return SYSTEM_FILE.resolve()


def _refuse_fixed(file: Path, found: FoundKey | None) -> None:
    """Raise StartRefused if a new cluster key cannot be installed: MESHCRON_KEY is set, or the directory is not
    writable.

    Call this before redeeming the invitation, so that a failure does not use it up.
    """
    if found and found.source == VARIABLE:
        raise StartRefused(f"{VARIABLE} contains the key of another cluster; unset it, and run this command again")
    if not os.access(file.parent, os.W_OK):
        raise StartRefused(f"cannot write the cluster key to {file}; create its directory, or run this command as root")


def _refuse_other_owner(data_dir: Path) -> None:
    if exists(data_dir) and (owner := data_dir.stat().st_uid) != os.geteuid():
        raise StartRefused(f"{data_dir} belongs to the user with id {owner}; run this command as that user")


def _redeem(config: Config, code: InvitationCode, identity: Identity) -> tuple[ClusterKey, tuple[tuple[str, int], ...]]:
    """Redeem the invitation, and return the cluster key and the cluster's addresses.

    The request can be repeated, because the identity is already on disk.
    """
    ledger: LedgerKind | None = "etcd" if config.ledger else None if config.voter == "never" else "embedded"
    redemption = Redemption.of(code, Redeem(config.name, identity.public_key, PROTOCOL, ledger))
    granted = asyncio.run(redemption.run(code.gates))
    try:
        key = parse_key(open_sealed(raw_key(identity.secret_key), granted.sealed_key))
    except Locked:
        key = None
    if key is None or not _is_key_of(key, code):
        raise StartRefused('the cluster sent a key that does not match the invitation; run "meshcron invite" again')
    return key, tuple(redemption.gates)
