"""Keeps a misspelled or misplaced `dry_run` from being ignored, which would make the request a real write."""

from __future__ import annotations

import re

from meshcron.errors import InvalidRequest
from meshcron.service.schema.bodies import JsonObject
from meshcron.service.schema.query import Query

IN_BODY = 'send {"dry_run": true} in the body'
IN_QUERY = "add ?dry_run=true to the URL"

_SPELLING = re.compile(r"dry[-_ ]?run", re.IGNORECASE)


def refuse_ignored_dry_run(query: Query, body: JsonObject, hint: str) -> None:
    """Raises InvalidRequest if the request asks for a dry run. A route calls this if its own `dry_run` is not set."""
    for name in filter(_SPELLING.fullmatch, query):
        if query.flag(name):
            raise InvalidRequest(name, "is not a query parameter of this route", hint)
    for key in filter(_SPELLING.fullmatch, body):
        if body[key]:
            raise InvalidRequest(key, "is an unknown field", hint)
