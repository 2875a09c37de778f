"""Handlers that store, list and delete secrets. No response contains a value."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from typing import Annotated, NotRequired, TypedDict

from msgspec import Meta

from meshcron.api.base.conditions import if_resource_revision, needs_body, set_etag
from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Listing, Section, operation
from meshcron.api.base.parameters import CONDITIONS, ETAG, IDEMPOTENCY_KEY, PAGE, Parameter
from meshcron.domain.model import SECRET_BYTES_MAX, Resource
from meshcron.domain.resource_revisions import revision_of
from meshcron.domain.rotation import EtcdKeys
from meshcron.errors import InvalidRequest
from meshcron.service.actions.delivery import wait_for_delivery
from meshcron.service.actions.imported_secrets import ImportedSecrets
from meshcron.service.admin.secrets import secret_of
from meshcron.service.admin.tokens import has_initial_token, refuse_initial_token, revoke_initial_token
from meshcron.service.schema import fields
from meshcron.service.schema.json_types import Named, Texts, Time, about
from meshcron.text.secret_variables import VALUE_CHARS_MIN
from meshcron.text.times import instant_text
from meshcron.vault import Vault

KEY_BYTES = 32


class SecretJson(Named):
    """A secret without its value."""

    changed_at: Time
    changed_by: str
    jobs: NotRequired[Annotated[Sequence[str], about("The jobs that use the secret. Only in the list.")]]
    warnings: NotRequired[
        Annotated[list[str], about("The machines that still use the previous value for standalone jobs.")]
    ]


class SecretInput(TypedDict):
    value: Annotated[str, Meta(min_length=VALUE_CHARS_MIN, max_length=SECRET_BYTES_MAX)]


class PasswordsInput(TypedDict):
    suffix: Annotated[str, about("Added to the name of a secret that exists with another value.")]
    variables: Annotated[list[Texts], about("For each job, its variables and their values.")]


class SecretNames(TypedDict):
    names: Annotated[list[Texts], about("For each job, its variables and the names of their secrets.")]


class KeyInput(TypedDict):
    key: Annotated[str, about("32 bytes in base64, derived from the new cluster key.")]


class DataKeys(TypedDict):
    keys: int
    others: Annotated[int, about("The keys that are unchanged because a third cluster key protects them.")]
    etcd: NotRequired[Annotated[EtcdKeys, about("Only on etcd: which cluster keys now decrypt the data there.")]]
    admin_token_revoked: NotRequired[Annotated[bool, about("Only if the initial admin token was still valid.")]]


class SecretsHandler(Handler):
    @operation(Section.SECRETS, "viewer", "List the secrets", *PAGE)
    def get(self) -> Listing[SecretJson]:
        rows, users = [_secret_json(secret) for secret in self.context.secrets.all()], self.context.secrets.users()
        for row in rows:
            row["jobs"] = users.get(row["name"], [])
        return self.table(rows)

    @operation(
        Section.SECRETS,
        "editor",
        "Store the passwords of imported jobs",
        Parameter("dry_run", Annotated[bool, about("Store nothing.")]),
        body=PasswordsInput,
    )
    async def post(self) -> SecretNames:
        """Never changes an existing secret. A secret with the same name and value is used again."""
        suffix = fields.line()(self.body().get("suffix"), "suffix")
        jobs = fields.items(self.body().get("variables"), "variables", fields.texts)
        async with self.context.secrets.importing:
            secrets = ImportedSecrets(self.context.secrets, suffix)
            names: list[Texts] = [{name: secrets.name_for(name, value) for name, value in job.items()} for job in jobs]
            if not self.query.flag("dry_run"):
                await secrets.store(self.caller, [name for job in names for name in job.values()])
        return {"names": names}


class SecretHandler(Handler):
    @operation(Section.SECRETS, "viewer", "Show a secret without its value", *CONDITIONS, ETAG, statuses=(200, 304))
    def get(self, name: str) -> SecretJson | None:
        secret = self.context.secrets.get(name)
        return _secret_json(secret) if needs_body(self, revision_of(secret)) else None

    @operation(
        Section.SECRETS,
        "editor",
        "Create or replace a secret",
        IDEMPOTENCY_KEY,
        *CONDITIONS,
        ETAG,
        body=SecretInput,
        statuses=(201,),
    )
    async def put(self, name: str) -> SecretJson:
        service, secrets = self.context.service, self.context.secrets
        required = if_resource_revision(self.request.headers, secrets.revision(name))
        secret = await secrets.put(self.caller, name, self.body().get("value"), self.key, if_revision=required)
        set_etag(self, revision_of(secret))
        result = _secret_json(secret)
        users = secrets.users().get(name, []) if service.catalog.holders.by_job else []
        if behind := await wait_for_delivery(service, [service.job_uid(job) for job in users]):
            result["warnings"] = behind
        return result

    @operation(Section.SECRETS, "editor", "Delete a secret", IDEMPOTENCY_KEY, *CONDITIONS)
    async def delete(self, name: str) -> SecretJson:
        required = if_resource_revision(self.request.headers, self.context.secrets.revision(name))
        return _secret_json(await self.context.secrets.delete(self.caller, name, self.key, if_revision=required))


class SecretsKeyHandler(Handler):
    @operation(Section.SECRETS, "admin", "Re-encrypt the secrets for a new cluster key", body=KeyInput)
    async def post(self) -> DataKeys:
        try:
            key = base64.b64decode(fields.text(self.body().get("key"), "key"), validate=True)
        except ValueError:
            key = b""
        if len(key) != KEY_BYTES:
            raise InvalidRequest("key", "is not a 32-byte key in base64", "use meshcron key rotate")
        refuse_initial_token(self.caller)
        etcd = await self.context.rotator.reencrypt_etcd(Vault(key))  # first, because it may refuse
        keys, others = await self.context.secrets.add_cluster_key(self.caller, Vault(key))
        result: DataKeys = {"keys": keys, "others": others}
        if etcd:
            result["etcd"] = etcd
        if has_initial_token(self.context.service):
            await revoke_initial_token(self.context.service, self.actor)
            result["admin_token_revoked"] = True
        return result


def _secret_json(resource: Resource) -> SecretJson:
    stored = secret_of(resource)
    return {
        "id": resource.name,
        "name": resource.name,
        "changed_at": instant_text(stored.changed_wall_us),
        "changed_by": stored.by,
    }
