"""Refuses a name that was meant to narrow a write, but that the route does not read.

Other unknown names are ignored. Ignoring `{"job": "backup"}` in a pause would stop the whole cluster.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from meshcron.errors import InvalidRequest
from meshcron.service.schema.bodies import JsonObject, printable
from meshcron.service.schema.query import Query

DRY_RUN = "dry_run"

JOBS = ("job", "jobs", "job_name", "job_names")
NAMES = ("name", "names")
MACHINES = ("agent", "agents", "machine", "machines", "node", "nodes", "node_name", "on")
HOSTS = ("host", "hosts")
TAGS = ("tag", "tags")
ENDS = ("for", "until", "duration", "ttl", "expires", "expiry", "expires_in", "expires_at")


class Limit(NamedTuple):
    """One way in which a client may try to narrow a write, such as to some jobs."""

    names: tuple[str, ...]
    hint: str
    fields: tuple[str, ...] = ()
    """The fields of the body that do set this limit. If the request has one, the other names are harmless."""


class Argument(NamedTuple):
    """A query parameter, or a key of the body."""

    name: str
    value: object
    is_in_query: bool

    def error(self, hint: str) -> InvalidRequest:
        why = "is not a query parameter of this route" if self.is_in_query else "is an unknown field"
        return InvalidRequest(printable(self.name), why, hint)


def arguments(names: Collection[str], query: Query, body: JsonObject) -> Iterator[Argument]:
    """The arguments of a request that have one of these names, in any spelling."""
    wanted = set(map(_normalized, names))
    for name in query:
        if _normalized(name) in wanted:
            yield Argument(name, query.text(name), is_in_query=True)
    for name, value in body.items():
        if _normalized(name) in wanted:
            yield Argument(name, value, is_in_query=False)


def refuse_ignored_limits(limits: Iterable[Limit], query: Query, body: JsonObject) -> None:
    """Raises InvalidRequest if a request tries to set a limit in a way that has no effect."""
    for limit in limits:
        if any(body.get(field) for field in limit.fields):
            continue
        for argument in arguments(limit.names, query, body):
            if _narrows(argument.value) and not _is_cache_buster(argument):
                raise argument.error(limit.hint)


def has_other_keys(body: JsonObject, fields: Iterable[str], limits: Iterable[Limit]) -> bool:
    """Whether a body has a key that is neither one of `fields`, nor a limit, nor a dry run."""
    limit_names = [name for limit in limits for name in limit.names]
    known = set(map(_normalized, [*fields, *limit_names, DRY_RUN]))
    return any(_normalized(key) not in known for key in body)


def _narrows(value: object) -> bool:
    """Go clients send empty values for unset fields. `{"on": true}` names no machine."""
    return bool(value) and value is not True and value not in ("false", "0")


def _is_cache_buster(argument: Argument) -> bool:
    """Clients add `?time=1893456000` to make a URL unique. The API writes no time that way."""
    return argument.is_in_query and argument.name == "time" and str(argument.value).replace(".", "", 1).isdigit()


def _normalized(name: str) -> str:
    """Makes `expires_in`, `expires-in` and `expiresIn` equal, and also `tags` and `tags[role]`."""
    base = name.partition("[")[0].lower()
    return base.replace("_", "").replace("-", "").replace(" ", "")
