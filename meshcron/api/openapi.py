"""Derives the OpenAPI document from the handlers. An agent imports this module only when the document is requested."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache, reduce
from http import HTTPStatus
from operator import or_
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

import msgspec
from msgspec.structs import replace

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import JSON, TEXT, Listing, Operation, Section
from meshcron.api.base.parameters import CONSISTENT_READ, STALE_READ, Parameter
from meshcron.api.base.router import Router
from meshcron.service.schema.json_types import ErrorJson
from meshcron.text.times import NEVER

Json = dict[str, Any]

INTRODUCTION = (
    "Any agent responds for the whole cluster. Send a token as Bearer, or as the password of Basic authentication. "
    f"Times are RFC 3339 in UTC, and {NEVER} means never. Durations are written like 1h30m. "
    "Add ?pretty to indent a response."
)

ERRORS = {
    "4XX": ("Refused", "The request is invalid or not allowed. The error names the field and suggests a fix."),
    "503": ("Unavailable", "The cluster is unavailable. A write may have been applied only after outcome_unknown."),
}
"""The error responses of every operation: status -> name and description."""

WITHOUT_BODY = frozenset({HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED})

SCHEMAS = "#/components/schemas/"


@cache
def document(router: Router, version: str) -> Json:
    """The description of the routes. Callers share the result, and must not change it."""
    builder = _Builder()
    paths: Json = {}
    for path, handler in router.routes:
        for method, operation in handler.OPERATIONS.items():
            complete = replace(operation, parameters=(*operation.parameters, *_read_headers(handler, method)))
            paths.setdefault(path, {})[method.lower()] = builder.operation(method, path, complete)
    errors = {name: {"description": text, "content": builder.content(ErrorJson)} for name, text in ERRORS.values()}
    schemes = {name: {"type": "http", "scheme": name} for name in ("bearer", "basic")}
    return {
        "openapi": "3.1.0",
        "info": {"title": "meshcron", "version": version, "description": INTRODUCTION},
        "tags": [{"name": section.value} for section in Section],
        "security": [{name: []} for name in schemes],
        "paths": paths,
        "components": {"schemas": builder.fill(), "responses": errors, "securitySchemes": schemes},
    }


def _read_headers(handler: type[Handler], method: str) -> list[Parameter]:
    """The headers that say what a read shows. `Handler` implements them for all routes."""
    if method != "GET" or handler.LOCAL:
        return []
    return [CONSISTENT_READ, STALE_READ] if handler.offers_consistency(method) else [STALE_READ]


def _response_type(operation: Operation) -> object:
    """The type of an operation's JSON, from its return annotation. None is a response without JSON."""
    returned = get_type_hints(operation.function, include_extras=True)["return"]
    if get_origin(returned) in {Union, UnionType}:
        returned = reduce(or_, (kind for kind in get_args(returned) if kind is not NoneType))
    return list.__class_getitem__(get_args(returned)) if get_origin(returned) is Listing else returned


def _public_name(name: str) -> str:
    """The name of a schema without its module, which msgspec adds if two classes have the same name."""
    return name.rpartition(".")[2].removesuffix("Json")


def _normalize(part: object) -> None:
    """Makes references use public names, and gives every array `items`. msgspec omits `items` for `list[Any]`, and
    client generators then drop the whole type."""
    if isinstance(part, dict):
        if part.get("type") == "array" and not part.get("items"):  # a tuple has `false`, which they reject
            part["items"] = {}
        if "$ref" in part:
            part["$ref"] = SCHEMAS + _public_name(part["$ref"].removeprefix(SCHEMAS))
        part = list(part.values())
    if isinstance(part, list):
        for inner in part:
            _normalize(inner)


class _Builder:
    """Builds parts of the document. Their schemas stay empty until `fill`, so that msgspec reads each type once."""

    def __init__(self) -> None:
        self._schemas: list[tuple[object, Json]] = []

    def fill(self) -> Json:
        """Fills all schemas, and returns the named schemas that they refer to."""
        kinds = [kind for kind, _ in self._schemas]
        made, named = msgspec.json.schema_components(kinds, ref_template=SCHEMAS + "{name}")
        _normalize([*made, named])
        for (_, empty), schema in zip(self._schemas, made, strict=True):
            empty.update(schema)
        public = {_public_name(name): schema | {"title": _public_name(name)} for name, schema in named.items()}
        assert len(public) == len(named), f"two types have the same public name: {sorted(named)}"
        return public

    def operation(self, method: str, path: str, operation: Operation) -> Json:
        in_path = [
            {"name": name, "in": "path", "required": True, "schema": {"type": "string", "minLength": 1}}
            for name in re.findall(r"{(\w+)}", path)
        ]
        others = [self._parameter(parameter) for parameter in operation.parameters if parameter.location != "response"]
        needs = f"{operation.role}, or a token for the job" if operation.job_tokens else operation.role
        needs += "" if operation.user_tokens == "refused" else ", or a user token"
        described: Json = {
            "tags": [operation.section.value],
            "operationId": "_".join(re.findall(r"\w+", f"{method} {path.replace('/v1/', '')}".lower())),
            "summary": operation.summary,
            "description": "Requires no token." if operation.role == "open" else f"Requires the role {needs}.",
            "parameters": in_path + others,
            "responses": {str(int(status)): self._response(operation, status) for status in operation.statuses}
            | {status: {"$ref": f"#/components/responses/{name}"} for status, (name, _) in ERRORS.items()},
        }
        if operation.body is not None:
            described["requestBody"] = {"required": operation.is_body_required, "content": self.content(operation.body)}
        if operation.role == "open":
            described["security"] = []
        return described

    def content(self, kind: object) -> Json:
        kinds = kind if isinstance(kind, Mapping) else {JSON: kind}
        return {media_type: self._schema(body_kind) for media_type, body_kind in kinds.items()}

    def _response(self, operation: Operation, status: int) -> Json:
        headers = {
            parameter.name: self._schema(parameter.kind)
            for parameter in operation.parameters
            if parameter.location == "response"
        }
        response: Json = {"description": HTTPStatus(status).phrase, "headers": headers}
        if status in WITHOUT_BODY:
            return response
        content = self.content(operation.produces or _response_type(operation))
        if operation.short:
            content |= self.content({TEXT: str})
        return response | {"content": content}

    def _parameter(self, parameter: Parameter) -> Json:
        found = {"name": parameter.name, "in": parameter.location, **self._schema(parameter.kind)}
        if parameter.location == "query":
            found["required"] = parameter.is_required
        return found

    def _schema(self, kind: object) -> Json:
        empty: Json = {}
        self._schemas.append((kind, empty))
        return {"schema": empty}
