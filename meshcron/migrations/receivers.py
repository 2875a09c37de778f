"""Encrypts the credentials of the receivers that were stored in plain text, in data of protocol 3 or older."""

from __future__ import annotations

import structlog

from meshcron.domain.commands import PutResource
from meshcron.domain.model import Resource
from meshcron.service.keyring import Keyring, resource_of
from meshcron.service.service import Service

log = structlog.get_logger("meshcron")


async def encrypt_receivers(service: Service, keyring: Keyring) -> None:
    """Encrypt the receivers that are unencrypted. Only the leader can do this.

    Raises NoLeader, NotLeader, OutcomeUnknown, TooLarge, and PreconditionFailed if somebody changes a receiver at the
    same time. A later call finishes what is left.
    """
    plain = keyring.plain_receivers()
    for old, receiver in plain:
        new = resource_of(old.name, await keyring.encrypted(old.name, receiver))
        await service.write(Resource, PutResource(new, replaces=old))
    if plain:
        log.info("encrypted the credentials of receivers", receivers=", ".join(old.name for old, _ in plain))
