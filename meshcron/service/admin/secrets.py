"""Stores secrets. A value is encrypted before it is stored, and is never returned."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import msgspec

from meshcron.domain.model import Resource, StoredSecret
from meshcron.errors import Conflict, InvalidRequest
from meshcron.service.admin.resources import Dependencies, Resources
from meshcron.service.caller import Caller
from meshcron.text.secret_variables import VALUE_CHARS_MIN
from meshcron.vault import Locked, Vault


class Secrets(Resources):
    KIND = "secret"

    def __init__(self, dependencies: Dependencies) -> None:
        super().__init__(dependencies)
        self.importing = asyncio.Lock()
        """Keeps two imports from choosing one name for different values."""

    async def put(
        self, caller: Caller, name: str, value: object, key: str = "", *, if_revision: int | None = None
    ) -> Resource:
        """Creates or replaces a secret. Raises InvalidRequest, which never contains the value."""
        name, text = self.valid_name(name), self.valid_value(value)
        data_key = await self._keyring.data_key(caller.actor)
        sealed = self._keyring.vault.seal(name, text, data_key.name, data_key.body)
        stored = StoredSecret(sealed, data_key.name, self._wall_clock_us(), caller.actor)
        return await self._put(caller, name, msgspec.json.encode(stored).decode(), key, if_revision)

    async def add_cluster_key(self, caller: Caller, other: Vault) -> tuple[int, int]:
        """Lets a second cluster key decrypt secrets and receivers; any earlier second key loses access.

        Returns the number of data keys, and how many of them are unchanged because a third cluster key protects them.
        """
        keyring = self._keyring
        if other.name in self._service.rotation().retired.values():
            raise Conflict("key", "a rotation has replaced this key", "create another one with: meshcron key new")
        if keyring.plain_receivers():  # they may get encrypted before the agents have the new key
            await keyring.data_key(caller.actor)
        keys, vault = keyring.data_keys(), keyring.vault
        ours = [data_key for data_key in keys if vault.has_key_of(data_key.body)]
        for data_key in ours:
            await self._put(caller, data_key.name, vault.protected_for(data_key.name, data_key.body, other))
        return len(keys), len(keys) - len(ours)

    def decrypted(self, resource: Resource) -> str | None:
        """The value of a secret, only for a comparison. None = this agent cannot decrypt it."""
        stored = secret_of(resource)
        if key := self._service.catalog.resources.get(("secret", stored.data_key)):
            with suppress(Locked):
                return self._keyring.vault.open(resource.name, stored.sealed, key.name, key.body)
        return None

    def valid_value(self, value: object) -> str:
        """Validates a value to store. Raises InvalidRequest, which never contains it."""
        if not isinstance(value, str):
            raise InvalidRequest(
                "value", "is missing, or is not a string", 'send {"value": "..."}; encode binary data as base64'
            )
        if len(value.strip()) < VALUE_CHARS_MIN:
            why = f"has fewer than {VALUE_CHARS_MIN} characters, so it could not be masked in the output of jobs"
            raise InvalidRequest("value", why, "use a longer value")
        self._check_size(len(value.encode("utf-8", "surrogatepass")))
        return value


def secret_of(resource: Resource) -> StoredSecret:
    """Decodes a stored secret. Its value stays encrypted."""
    return msgspec.json.decode(resource.body, type=StoredSecret)
