"""Streams a backup from a running agent."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec

from meshcron.core.agent import Agent
from meshcron.core.catalog.state.meta_rows import resource_key
from meshcron.core.members.places import hosts_of
from meshcron.domain import rotation
from meshcron.domain.model import Resource
from meshcron.errors import NoLeader
from meshcron.formats import backup
from meshcron.formats.protocol import protocol_of
from meshcron.net.keys import ClusterKey
from meshcron.store.shapes import catalog_columns
from meshcron.store.snapshot import Snapshot
from meshcron.version import version


async def stream(
    agent: Agent, database: Path, key: ClusterKey, name: str, wall_clock_us: Callable[[], int]
) -> AsyncGenerator[bytes]:
    """Yield a backup of the agent's database in chunks. The caller must close the generator.

    Raises NoLeader, only before the first chunk, if `key` has been replaced by a newer cluster key. A thread reads,
    compresses and encrypts one chunk at a time, so the event loop is not blocked.
    """
    gates = {
        (host, member.endpoint.gate_port)
        for member in agent.roster()
        if member.can_vote and member.endpoint is not None
        for host in hosts_of(member)
    }
    snapshot = Snapshot(database)
    parts = _file(snapshot, key, name, tuple(sorted(gates)), wall_clock_us())
    thread = ThreadPoolExecutor(1, "backup")
    try:
        while part := await asyncio.wrap_future(thread.submit(next, parts, b"")):
            yield part
    finally:
        thread.submit(snapshot.close)  # in the thread, which may still be reading
        thread.shutdown(wait=False)


def _file(
    snapshot: Snapshot, key: ClusterKey, name: str, gates: tuple[tuple[str, int], ...], wall_us: int
) -> Iterator[bytes]:
    snapshot.start()
    if stored := snapshot.meta.get(resource_key(rotation.KIND, rotation.NAME)):
        resource = msgspec.json.decode(stored, type=Resource)
        if key.fingerprint in rotation.rotation_of({(resource.kind, resource.name): resource}).retired:
            # The old key may not decrypt the secrets.
            raise NoLeader("this agent does not have the new cluster key yet")
    manifest = backup.Manifest(
        cluster=snapshot.meta["cluster"],
        taken_wall_us=wall_us,
        agent=name,
        version=version(),
        protocol=protocol_of(snapshot.meta),
        columns=catalog_columns(),
        gates=gates,
    )
    blocks = backup.encrypted(key.derive(backup.LABEL), manifest, snapshot.as_stored())
    yield from backup.file_of(backup.Header(fingerprint=key.fingerprint, taken_wall_us=wall_us), blocks)
