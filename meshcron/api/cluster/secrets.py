"""Handlers that store, list and delete secrets. A value is encrypted before it is stored, and is never returned."""

from __future__ import annotations

import base64
from http import HTTPStatus
from typing import ClassVar

import msgspec

from meshcron.api.base.handler import Handler
from meshcron.api.schema import fields
from meshcron.api.schema.bodies import JsonObject
from meshcron.domain.commands import DeleteResource, PutResource
from meshcron.domain.model import SECRET_BYTES_MAX, Resource, StoredSecret
from meshcron.errors import Conflict, InvalidRequest, TooLarge
from meshcron.text.times import instant_text
from meshcron.vault import DATA_KEY, Vault

VALUE_CHARS_MIN = 4
"""A shorter value appears in many texts by chance, so it cannot be masked in the output of jobs."""

KEY_BYTES = 32


class SecretsHandler(Handler):
    """`GET /v1/secrets`."""

    NEEDS: ClassVar = {"GET": "viewer"}

    async def get(self) -> None:
        """Every secret by name, and the jobs that use it."""
        users: dict[str, list[str]] = {}
        service = self.context.service
        for facts in self.context.job_cache.jobs():
            for name in facts.job.secrets or {}:
                users.setdefault(name, []).append(facts.job.name)
        found = [each for each in service.resources("secret") if not each.name.startswith(DATA_KEY)]
        await self.show_table([show(each) | {"jobs": users.get(each.name, [])} for each in found])


class SecretHandler(Handler):
    """`/v1/secrets/{name}`."""

    NEEDS: ClassVar = {"PUT": "editor", "DELETE": "editor"}

    async def put(self, name: str) -> None:
        """Stores the value of the body. Answers 201, even if it replaces a secret."""
        name, value = fields.variable(name, "name"), _value(self.body().get("value"))
        keyring = self.context.keyring
        key = await keyring.data_key(self.actor)
        sealed = keyring.vault.seal(name, value, key.name, key.body)
        stored = StoredSecret(sealed, key.name, self.context.wall_clock_us(), self.actor)
        resource = Resource("secret", name, msgspec.json.encode(stored).decode())
        answer = await self.context.service.put_resource(PutResource(resource, self.actor), self.key)
        self.show(show(answer), HTTPStatus.CREATED)

    async def delete(self, name: str) -> None:
        """Removes the secret. Answers 409 if a job uses it."""
        command = DeleteResource("secret", fields.variable(name, "name"), self.actor)
        self.show(show(await self.context.service.delete_resource(command, self.key)))


class ProtectHandler(Handler):
    """`POST /v1/secrets-key`: lets a second cluster key decrypt secrets and receivers. No further key can."""

    NEEDS: ClassVar = {"POST": "admin"}

    async def post(self) -> None:
        """Takes `{"key"}` in base64, derived from the second cluster key. Answers with the number of data keys, and how
        many of them stay unchanged because they belong to a third cluster key."""
        try:
            key = base64.b64decode(fields.text(self.body().get("key"), "key"), validate=True)
        except ValueError:
            key = b""
        if len(key) != KEY_BYTES:
            raise InvalidRequest("key", "is not a key of 32 bytes in base64", "use meshcron key rotate")
        service, keyring, other = self.context.service, self.context.keyring, Vault(key)
        if other.name in service.rotation().retired.values():
            raise Conflict("key", "a rotation has replaced this key", "create another one with: meshcron key new")
        if keyring.plain_receivers():  # they may get encrypted before the agents have the new key
            await keyring.data_key(self.actor)
        keys, vault = keyring.data_keys(), keyring.vault
        ours = [each for each in keys if vault.has_key_of(each.body)]
        for each in ours:
            body = vault.protected_for(each.name, each.body, other)
            await service.put_resource(PutResource(Resource("secret", each.name, body), self.actor))
        self.show({"keys": len(keys), "others": len(keys) - len(ours)})


def show(resource: Resource) -> JsonObject:
    """A secret without its value."""
    stored = msgspec.json.decode(resource.body, type=StoredSecret)
    return {
        "id": resource.name,
        "name": resource.name,
        "changed_at": instant_text(stored.changed_wall_us),
        "changed_by": stored.by,
    }


def _value(value: object) -> str:
    """Checks the value of a secret. Raises InvalidRequest, which never shows the value."""
    if not isinstance(value, str):
        raise InvalidRequest("value", "is missing, or is not a text", '{"value": "..."}; write bytes in base64')
    if len(value.strip()) < VALUE_CHARS_MIN:
        why = f"has fewer than {VALUE_CHARS_MIN} characters, so it could not be masked in the output of jobs"
        raise InvalidRequest("value", why, "use a longer one")
    if len(value.encode("utf-8", "surrogatepass")) > SECRET_BYTES_MAX:
        raise TooLarge("value", f"is larger than {SECRET_BYTES_MAX} bytes", "seal the file yourself, and store its key")
    return value
