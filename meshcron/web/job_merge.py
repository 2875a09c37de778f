"""Merges two users' edits of one job."""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from meshcron.domain.job_fields import FIELDS, default_of
from meshcron.domain.model import Job
from meshcron.service.schema.bodies import JsonObject
from meshcron.service.schema.http_jobs import HEADERS
from meshcron.service.schema.job_files import compact


class Clash(NamedTuple):
    """A value that both users have changed, in different ways."""

    field: str
    """A path such as `timeout` or `env.DAYS`."""
    theirs: object
    """None if the other user has removed it."""


def version(job: Job) -> JsonObject:
    """A job for `merged`: plain JSON without defaults, also inside of objects such as `limits`."""
    keys: JsonObject = json.loads(json.dumps(compact(job)))
    for field in FIELDS:
        if field.members and isinstance(members := keys.get(field.key), dict):
            defaults = {member.name: default_of(member) for member in field.members}
            keys[field.key] = {name: value for name, value in members.items() if value != defaults.get(name)}
    return keys


def merged(original: JsonObject | None, mine: JsonObject, theirs: JsonObject) -> tuple[JsonObject, list[Clash]]:
    """The job with the changes of both users. Maps and lists merge by entry. In a clash, `mine` wins.

    Without the `original`, nobody's changes are known, so each difference is a clash.
    """
    clashes: list[Clash] = []
    if original is None:
        return mine, [Clash(key, theirs.get(key)) for key in mine | theirs if mine.get(key) != theirs.get(key)]
    return _merged(original, mine, theirs, "", clashes) or {}, clashes


def _merged(original: Any, mine: Any, theirs: Any, path: str, clashes: list[Clash]) -> Any:
    """One merged value. None is a value that is absent, as a map or list is once it has lost its last entry."""
    if mine in (original, theirs):
        return theirs
    if theirs == original:
        return mine
    values = (original, mine, theirs)
    if all(isinstance(value, dict | None) for value in values):
        original, mine, theirs = (value or {} for value in values)
        entries = {
            key: _merged(original.get(key), mine.get(key), theirs.get(key), f"{path}.{key}" if path else key, clashes)
            for key in theirs | mine
        }
        return {key: value for key, value in entries.items() if value is not None} or None
    if path == HEADERS and (headers := _header_lists(values)):
        return _merged_items(*headers)
    if all(isinstance(value, list | None) for value in values) and [] not in (mine, theirs):  # [] means "none"
        return _merged_items(original or [], mine or [], theirs or [])
    clashes.append(Clash(path, theirs))
    return mine


def _merged_items(original: list[object], mine: list[object], theirs: list[object]) -> list[object] | None:
    kept = [item for item in theirs if item in mine or item not in original]
    return kept + [item for item in mine if item not in original and item not in theirs] or None


def _header_lists(values: tuple[Any, ...]) -> list[list[object]] | None:
    """The headers of an HTTP job are stored as the text of a JSON array. In another job they can be any text."""
    try:
        lists = [json.loads(text or "[]") for text in values]
    except ValueError, TypeError, RecursionError:
        return None
    return lists if all(isinstance(headers, list) for headers in lists) else None
