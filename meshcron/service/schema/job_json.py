"""Converts single job fields from and to JSON, according to their type in domain/job_fields.py."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from typing import Any, assert_never

from msgspec import Struct

from meshcron.domain import field_types as types
from meshcron.domain.field_types import Field, FieldType
from meshcron.domain.job_fields import default_of
from meshcron.errors import InvalidRequest
from meshcron.service.schema import fields
from meshcron.service.schema.bodies import JsonObject
from meshcron.service.schema.fields import Check
from meshcron.text.durations import go_format
from meshcron.text.times import instant_text

Writer = Callable[[Any], object]
"""Converts a stored value to JSON."""

_FORMATS: dict[str, Check[str]] = {
    "name": fields.name,
    "variable": fields.variable,
    "email": fields.email,
    "account": fields.account_with_group,
    "umask": fields.umask,
    "timezone": fields.timezone,
    "container": fields.container,
}

_MAPS: dict[str, Check[Any]] = {
    "strings": fields.texts,
    "tags": fields.tags,
    "variables": fields.env,
    "secrets": fields.secrets,
    "maps": fields.configs,
}


def reader(field: Field) -> Check[Any]:
    """The check that converts the JSON value of a field to its stored value.

    An empty string selects the default, because clients written in Go send it for every field that is not set.
    """
    check, default = _check(field.type, field), default_of(field)
    if field.required or not isinstance(field.type, types.String | types.Choice | types.Duration):
        return check
    return lambda value, path: default if value == "" else check(value, path)


def _check(kind: FieldType, field: Field) -> Check[Any]:  # noqa: C901, PLR0912 - one case for each type
    match kind:
        case types.String("regex", most):
            return fields.regex(most or types.LINE_CHARS_MAX)
        case types.String("text", most):
            return partial(fields.text, most=most or fields.TEXT_CHARS_MAX)
        case types.String(form, most):
            return fields.line(most or types.LINE_CHARS_MAX) if form == "line" else _FORMATS[form]
        case types.Boolean():
            return fields.flag
        case types.Integer(least, most):
            return fields.whole(least, most)
        case types.Number():
            return fields.number(kind.least, kind.most)
        case types.Size(most):
            return fields.size(most)
        case types.Duration(may_be_never=True):
            return fields.duration_or_never
        case types.Duration(is_deadline):
            return fields.deadline if is_deadline else fields.duration
        case types.Time():
            return fields.instant
        case types.Choice(labels):
            return fields.choice(*labels)
        case types.List():
            return _list(kind, field)
        case types.Map(of):
            return lambda value, path: _MAPS[of](value, path) or None
        case types.Object(struct):
            return _object(struct, field) if struct else fields.members
        case _:
            assert_never(kind)


def _list(kind: types.List, field: Field) -> Check[tuple[object, ...]]:
    item = _check(kind.item, field)

    def check(value: object, path: str) -> tuple[object, ...]:
        if not kind.strict and isinstance(value, str):
            return (item(value, path),) if value else ()
        if not kind.strict and isinstance(value, list):
            value = [element for element in value if element != ""]  # `set --skip ''` clears the list
        found = fields.items(value, path, item)
        if kind.if_empty and not found:
            raise InvalidRequest(
                path, f"is empty: {kind.if_empty}", f"use a list such as {json.dumps(default_of(field))}"
            )
        return found if isinstance(kind.item, types.Integer) else tuple(dict.fromkeys(found))

    return check


def _object(struct: type[Struct], field: Field) -> Check[object]:
    checks, default = [(member, reader(member)) for member in field.members], default_of(field)

    def check(value: object, path: str) -> object:
        given = fields.members(value, path)
        found = struct(
            **{
                member.attribute: read(given[member.name], f"{path}.{member.name}")
                for member, read in checks
                if member.name in given
            }
        )
        return None if default is None and found == struct() else found

    return check


def writer(field: Field) -> Writer | None:
    """The function that converts the stored value of a field to JSON. None if it needs no conversion."""
    write = _writer(field)
    if not field.nullable:
        return write
    return lambda value: (write(value) if write else value) if value else None


def _writer(field: Field) -> Writer | None:
    match field.type:
        case types.Duration():
            return go_format
        case types.Time():
            return instant_text
        case types.Map() | types.Object(None):
            return lambda value: value or {}
        case types.Object():
            return _object_writer(field)
        case _:
            return None


def _object_writer(field: Field) -> Writer:
    members = [(member.name, member.attribute, writer(member)) for member in field.members]

    def write(value: Struct | None) -> JsonObject:
        found: JsonObject = {}
        for name, attribute, convert in members if value else ():
            if (item := getattr(value, attribute)) is not None:
                # A list, because PATCH merges this object with the request and validates the result as JSON.
                found[name] = convert(item) if convert else list(item) if isinstance(item, tuple) else item
        return found

    return write
