"""The options of `add` and `set` that describe the request of an http job. The agent checks their values."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

import click

from meshcron.cli.jobs.jobs import Job
from meshcron.domain.field_types import Field
from meshcron.domain.job_fields import REQUEST_FIELDS

Request = dict[str, Any]
"""Members of `executor_config`. `headers` is a list of lines, and None removes a member."""


def _headers(ctx: click.Context, param: click.Parameter, lines: tuple[str, ...]) -> list[str] | None:
    if not all(":" in line for line in lines):
        raise click.BadParameter('write "Name: value"', ctx, param)
    return list(lines) or None


def _codes(ctx: click.Context, param: click.Parameter, codes: tuple[str, ...]) -> str | None:  # noqa: ARG001
    return ",".join(codes) or None


_FLAGS = {field.name: field.flags[0] for field in REQUEST_FIELDS if field.option}
"""The option of each member of `executor_config` that has one."""

PREFIX = "request_"
"""The prefix of these options' parameter names. Without it, `url` would clash with `--url`."""


def request_parsing(field: Field) -> dict[str, Any]:
    """How click parses the option of a member. Unlike other fields, all members are sent as strings."""
    callback = {"headers": _headers, "expectCode": _codes}.get(field.name)
    return {"multiple": True, "callback": callback} if callback else {}


def take_request(given: Job) -> Request:
    """Remove the request options from the given fields, and return them."""
    return {key: given.pop(PREFIX + key) for key in _FLAGS if PREFIX + key in given}


def refuse_command(request: Request, *, has_command: bool) -> None:
    """Raise UsageError if a command is given together with options of a request."""
    if request and has_command:
        flag = _FLAGS[next(iter(request))]
        raise click.UsageError(f"{flag} is for a job that sends a request; remove it, or the command after --")


def request_fields(request: Request, stored: Job, without_headers: Sequence[str] = ()) -> Job:
    """The fields that give a job this request. `stored` is empty for a new job. Raises UsageError.

    A header replaces the stored headers of its name. `without_headers` names headers to remove; "" means all.
    """
    is_http = stored.get("executor") == "http"
    if not is_http and request.get("url") is None:
        raise click.UsageError("the job does not send a request; add --http URL")
    before: Mapping[str, str] = stored["executor_config"] if is_http else {}
    config = dict(request)
    if request.get("body") and not (before.get("body") or before.get("method")):
        config.setdefault("method", "POST")
    if without_headers or "headers" in request:
        added = request.get("headers", [])
        gone = {_header_name(line) for line in (*added, *without_headers)}
        lines = [] if "" in without_headers else json.loads(before.get("headers") or "[]")
        config["headers"] = [*(line for line in lines if _header_name(line) not in gone), *added] or None
    return {"executor": "http", "command": "", "executor_config": config}


def without_request(stored: Job) -> Job:
    """The fields that turn an http job into a job with a command."""
    return {"executor": "shell", "executor_config": None} if stored.get("executor") == "http" else {}


def as_arguments(request: Request) -> list[str]:
    """The options that describe a request."""
    values = {key: value if isinstance(value, list) else [value] for key, value in request.items()}
    return [word for key, option_values in values.items() for value in option_values for word in (_FLAGS[key], value)]


def dropped_options(before: Job, after: Job) -> list[str]:
    """The options of the request that a replaced job has lost. Their values may contain secrets."""
    old, new = before.get("executor_config") or {}, after.get("executor_config") or {}
    members = {field.name for field in REQUEST_FIELDS}
    return [_FLAGS.get(key, key) for key in old if key in members and old[key] and key not in new]


def _header_name(line: str) -> str:
    return line.partition(":")[0].strip().lower()
