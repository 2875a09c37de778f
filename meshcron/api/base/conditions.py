"""The conditions `If-Match` and `If-None-Match` (RFC 9110, 13.1) on a job, a calendar, a secret or a receiver.

The ETag of such an object is its revision.
"""

from __future__ import annotations

import re
from http import HTTPStatus

from tornado.httputil import HTTPHeaders

from meshcron.api.base.handler import Handler
from meshcron.domain.resource_revisions import ABSENT, PRESENT
from meshcron.errors import InvalidRequest, PreconditionFailed

HINT = 'send the ETag that GET returned, with its quotes: "7"'

CONTRADICTORY = "no revision can satisfy If-Match and If-None-Match; send the ETag that GET returned"

_TAG = re.compile(r'(W/)?"([\x21\x23-\x7e\x80-\xff]*)"')
_SEPARATOR = re.compile(r"[ \t]*(?:,[ \t]*)*")
_REVISION = re.compile(r"[1-9][0-9]{0,17}", re.ASCII)


def must_exist(headers: HTTPHeaders) -> bool:
    """True for `If-Match: *`: the object must exist, at any revision."""
    return headers.get("If-Match", "").strip() == "*"


def if_revision(headers: HTTPHeaders, stored: int = ABSENT) -> int | None:
    """The revision that the object must have for a write to happen: None = any, 0 = it must not exist.

    `stored` is the revision that this agent knows. The leader compares again: another write may come in between, and
    a repeated write must get its first response. Raises PreconditionFailed if the condition can never become true,
    and InvalidRequest.
    """
    only_new = headers.get("If-None-Match", "").strip() == "*"
    if not only_new and not_modified(headers, stored):
        raise PreconditionFailed(f"the stored revision is {stored}, which If-None-Match excludes")
    if "If-Match" not in headers or must_exist(headers):
        return ABSENT if only_new else None
    wanted = _revisions(headers, "If-Match", weak=False)
    if only_new or not wanted:
        raise PreconditionFailed(CONTRADICTORY)
    return stored if stored in wanted else max(wanted)


def check(headers: HTTPHeaders, stored: int) -> None:
    """Raises PreconditionFailed if `If-Match` does not name the revision of an existing object."""
    if "If-Match" in headers and not _named(headers, "If-Match", stored):
        raise PreconditionFailed(f"the stored revision is {stored}, which If-Match does not name")


def not_modified(headers: HTTPHeaders, stored: int) -> bool:
    """Whether the caller of a GET already has this revision, by `If-None-Match`."""
    return "If-None-Match" in headers and _named(headers, "If-None-Match", stored)


def _named(headers: HTTPHeaders, header: str, stored: int) -> bool:
    """Whether a header names the stored revision. `*` names every object that exists."""
    if stored == ABSENT:
        return False
    return headers[header].strip() == "*" or stored in _revisions(headers, header, weak=header == "If-None-Match")


def _revisions(headers: HTTPHeaders, header: str, *, weak: bool) -> set[int]:
    """The revisions in a list of ETags. A tag that is not a revision matches nothing. `weak`: tags with `W/` count,
    too. Raises InvalidRequest if the header is not a list of ETags."""
    text = headers[header].strip()
    found: set[int] = set()
    position = 0
    while position < len(text):
        tag = _TAG.match(text, position)
        if tag is None:
            break
        if _REVISION.fullmatch(tag[2]) and (weak or not tag[1]):
            found.add(int(tag[2]))
        separator = _SEPARATOR.match(text, tag.end())
        assert separator is not None  # the pattern also matches ""
        if separator.end() < len(text) and "," not in separator.group():
            break
        position = separator.end()
    if position < len(text) or not text:
        raise InvalidRequest(header, "is not a list of ETags", HINT)
    return found


def if_resource_revision(headers: HTTPHeaders, stored: int) -> int | None:
    """`if_revision` for a calendar, a secret or a receiver. The leader also checks `If-Match: *`."""
    required = if_revision(headers, stored)
    if must_exist(headers) and required == ABSENT:
        raise PreconditionFailed(CONTRADICTORY)
    return PRESENT if must_exist(headers) else required


def set_etag(handler: Handler, revision: int) -> None:
    """Sends a revision as the ETag."""
    handler.set_header("ETag", f'"{revision}"')


def needs_body(handler: Handler, stored: int) -> bool:
    """Applies the conditions of a GET, and sets the ETag. If False, the status is 304. Raises PreconditionFailed."""
    check(handler.request.headers, stored)
    set_etag(handler, stored)
    if not_modified(handler.request.headers, stored):
        handler.set_status(HTTPStatus.NOT_MODIFIED)
        return False
    return True
