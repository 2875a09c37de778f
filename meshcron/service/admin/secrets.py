"""Stores secrets. A value is encrypted before it is stored, and is never returned."""

from __future__ import annotations

import msgspec

from meshcron.domain.model import Resource, StoredSecret
from meshcron.errors import Conflict, InvalidRequest
from meshcron.service.admin.resources import Resources
from meshcron.service.caller import Caller
from meshcron.vault import Vault

VALUE_CHARS_MIN = 4
"""A shorter value appears in many texts by chance, so it cannot be masked in the output of jobs."""


class Secrets(Resources):
    KIND = "secret"

    async def put(self, caller: Caller, name: str, value: object, key: str = "") -> Resource:
        """Creates or replaces a secret. Raises InvalidRequest, which never contains the value."""
        name, text = self.valid_name(name), self._valid_value(value)
        data_key = await self._keyring.data_key(caller.actor)
        sealed = self._keyring.vault.seal(name, text, data_key.name, data_key.body)
        stored = StoredSecret(sealed, data_key.name, self._wall_clock_us(), caller.actor)
        return await self._put(caller, name, msgspec.json.encode(stored).decode(), key)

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

    def _valid_value(self, value: object) -> str:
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
