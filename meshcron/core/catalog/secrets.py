"""Looks up the encrypted secrets of jobs, and validates references to secrets. Nothing is decrypted here."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from meshcron.domain.model import Job, Resource, ResourceKind, SealedSecret, StoredSecret
from meshcron.domain.reasons import shortlist
from meshcron.errors import Conflict, InvalidRequest

Resources = Mapping[tuple[ResourceKind, str], Resource]

NAMES_MAX = 20
"""The maximum number of jobs listed in an error message."""

_stored = msgspec.json.Decoder(StoredSecret)


def sealed_for(job: Job, resources: Resources) -> tuple[SealedSecret, ...]:
    """Return a job's encrypted secrets, to be sent to its agents.

    A secret that has been deleted is returned with an empty value, which makes the run fail.
    """
    found = []
    for name, form in sorted((job.secrets or {}).items()):
        resource = resources.get(("secret", name))
        stored = _stored.decode(resource.body) if resource else StoredSecret()
        key = resources.get(("secret", stored.data_key))
        found.append(SealedSecret(name, form, stored.sealed, stored.data_key, key.body if key else ""))
    return tuple(found)


def check_stored(job: Job, resources: Resources) -> None:
    """Raise InvalidRequest if a job refers to a secret that does not exist."""
    for name in job.secrets or {}:
        if ("secret", name) not in resources:
            raise InvalidRequest(f"secrets.{name}", "there is no such secret", f"meshcron secret set {name}")


def check_unused(name: str, jobs: Iterable[Job]) -> None:
    """Raise Conflict if a job uses the secret `name`. Ad hoc commands (`meshcron exec`) do not count."""
    users = sorted(job.name for job in jobs if name in (job.secrets or {}) and job.listed)
    if users:
        why = f"the secret {name!r} is in use by {shortlist(users, NAMES_MAX)}"
        raise Conflict("name", why, "remove it from these jobs first")
