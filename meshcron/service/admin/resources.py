"""Calendars, secrets and receivers: the table of these resource kinds, and the operations that they share."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import ClassVar, Literal

from msgspec import Struct

from meshcron.domain.commands import DeleteResource, PutResource
from meshcron.domain.model import RESOURCE_BYTES_MAX, SECRET_BYTES_MAX, Job, Resource, ResourceKind
from meshcron.domain.resource_revisions import revision_of
from meshcron.errors import InvalidRequest, NotFound, TooLarge
from meshcron.formats.api_constants import NO_RECEIVERS
from meshcron.service.caller import Caller
from meshcron.service.job_cache import JobCache
from meshcron.service.keyring import Keyring
from meshcron.service.service import Service
from meshcron.vault import DATA_KEY

NameFormat = Literal["name", "variable"]


class SizeLimit(Struct, frozen=True):
    """The size limit of a resource, with the field and the hint for its error."""

    bytes_max: int
    field: str
    hint: str


class Kind(Struct, frozen=True):
    """The rules for one kind of resource."""

    name_format: NameFormat
    used_by: Callable[[Job], Iterable[str]]
    """The names of the resources that a job refers to."""
    size: SizeLimit | None = None
    """None: only the general limit applies, which the leader enforces."""
    reserved_names: Mapping[str, str] = {}
    """Name -> why it is not available."""
    internal_prefix: str = ""
    """Resources with this prefix belong to the agents. They are not listed and cannot be deleted."""


KINDS: Mapping[ResourceKind, Kind] = {
    "calendar": Kind(
        "name", lambda job: job.skip, SizeLimit(RESOURCE_BYTES_MAX, "text", "remove past years from the calendar")
    ),
    "secret": Kind(
        "variable",
        lambda job: job.secrets or (),
        SizeLimit(
            SECRET_BYTES_MAX,
            "value",
            f"a secret has at most {SECRET_BYTES_MAX} bytes; encrypt a larger file, and store its key",
        ),
        internal_prefix=DATA_KEY,
    ),
    "receiver": Kind(
        "name",
        lambda job: (job.notify and job.notify.to) or (),
        reserved_names={NO_RECEIVERS: "is reserved: --notify none disables notifications"},
    ),
}


class Dependencies(Struct, frozen=True, kw_only=True):
    """What the operations on resources need."""

    service: Service
    keyring: Keyring
    job_cache: JobCache
    wall_clock_us: Callable[[], int]
    name_checks: Mapping[NameFormat, Callable[[object, str], str]]
    """The API's validators, which take a value and the name of its field."""


class Resources:
    """The resources of one kind.

    A write takes the caller and an optional idempotency key; it checks no role. With `if_revision`, it raises
    PreconditionFailed unless the leader has that revision (domain/resource_revisions.py).
    """

    KIND: ClassVar[ResourceKind]

    def __init__(self, dependencies: Dependencies) -> None:
        self._rules = KINDS[self.KIND]
        self._service = dependencies.service
        self._keyring = dependencies.keyring
        self._job_cache = dependencies.job_cache
        self._wall_clock_us = dependencies.wall_clock_us
        self._check_name = dependencies.name_checks[self._rules.name_format]

    def all(self) -> list[Resource]:
        """The resources, sorted by name."""
        prefix = self._rules.internal_prefix
        return [
            resource
            for resource in self._service.resources(self.KIND)
            if not (prefix and resource.name.startswith(prefix))
        ]

    def get(self, name: str) -> Resource:
        """Raises NotFound."""
        if resource := self.find(name):
            return resource
        raise NotFound(self.KIND, name)

    def find(self, name: str) -> Resource | None:
        """The resource with this name, if there is one."""
        return next((resource for resource in self.all() if resource.name == name), None)

    def revision(self, name: str) -> int:
        """The revision that this agent knows, or ABSENT."""
        return revision_of(self.find(name))

    def users(self) -> dict[str, list[str]]:
        """Resource name -> the jobs that use it."""
        found: dict[str, list[str]] = {}
        for attributes in self._job_cache.jobs():
            for name in dict.fromkeys(self._rules.used_by(attributes.job)):
                found.setdefault(name, []).append(attributes.job.name)
        return found

    def valid_name(self, value: object) -> str:
        """Validates the name of a resource to store. Raises InvalidRequest."""
        name = self._check_name(value, "name")
        if why := self._rules.reserved_names.get(name):
            raise InvalidRequest("name", f"{name!r} {why}", "choose another name")
        return name

    async def delete(self, caller: Caller, name: str, key: str = "", *, if_revision: int | None = None) -> Resource:
        """Deletes a resource and returns it. Raises NotFound, and Conflict if jobs depend on it."""
        if self._rules.internal_prefix:
            self.valid_name(name)  # internal names are invalid
        return await self._service.write(Resource, DeleteResource(self.KIND, name, caller.actor, if_revision), key)

    def _check_size(self, size_bytes: int) -> None:
        limit = self._rules.size
        if limit and size_bytes > limit.bytes_max:
            raise TooLarge(limit.field, f"is larger than {limit.bytes_max} bytes", limit.hint)

    async def _put(
        self, caller: Caller, name: str, body: str, key: str = "", if_revision: int | None = None
    ) -> Resource:
        command = PutResource(Resource(self.KIND, name, body), caller.actor, if_revision=if_revision)
        return await self._service.write(Resource, command, key)
