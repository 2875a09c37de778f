"""Describes query parameters and headers. The shared ones are here; the others are next to their handler."""

from __future__ import annotations

from typing import Annotated, Literal, NamedTuple

from msgspec import Meta

from meshcron.formats.api_constants import CONSISTENT, STALE
from meshcron.service.schema.json_types import Time, about

KEY_CHARS_MAX = 256
"""The maximum length of an Idempotency-Key. A UUID has 36 characters."""


class Parameter(NamedTuple):
    """A query parameter, a request header or a response header. `kind` is its type, usually with `about`."""

    name: str
    kind: object
    location: Literal["query", "header", "response"] = "query"
    is_required: bool = False


START = Parameter("_start", Annotated[int, about("The index of the first item, starting at 0.", 0)])
END = Parameter("_end", Annotated[int, about("The index of the first item after the page.", 0)])
TOTAL_COUNT = Parameter("X-Total-Count", Annotated[int, about("The length of the whole list.")], "response")
PAGE = (
    START,
    END,
    Parameter("_sort", Annotated[str, about("The column to sort by.")]),
    Parameter("_order", Literal["ASC", "DESC"]),
    TOTAL_COUNT,
)

# A list and not an object, because client generators drop the name of an object: `role=web` would filter nothing.
Pairs = Annotated[list[str], about("Each item is KEY=VALUE. All must match.")]
TAGS = Parameter("tags", Pairs)

SHORT = Parameter("short", Annotated[Literal["true"], about("Respond with lines of text instead of JSON.")])

CONSISTENT_READ = Parameter(
    CONSISTENT, Annotated[Literal["true"], about("Show every acknowledged write, or respond with 503.")], "header"
)
STALE_READ = Parameter(
    STALE, Annotated[Literal["true"], about("The agent has no leader, so its data may be out of date.")], "response"
)

IDEMPOTENCY_KEY = Parameter(
    "Idempotency-Key",
    Annotated[
        str, about("A write that is repeated with the same key is applied once."), Meta(max_length=KEY_CHARS_MAX)
    ],
    "header",
)
LOCATION = Parameter("Location", Annotated[str, about("The path of the stored object.")], "response")

IF_MATCH = Parameter("If-Match", Annotated[str, about("The stored object must have this ETag.")], "header")
IF_NONE_MATCH = Parameter(
    "If-None-Match", Annotated[str, about("The stored object must not have this ETag. * matches any ETag.")], "header"
)
ETAG = Parameter("ETag", Annotated[str, about("The revision of the stored object.")], "response")
RUN_ID = Parameter("X-Meshcron-Run", Annotated[str, about("The ID of the new run.")], "response")
CONDITIONS = (IF_MATCH, IF_NONE_MATCH)
JOB_EDIT = (
    IDEMPOTENCY_KEY,
    *CONDITIONS,
    ETAG,
    Parameter("X-Meshcron-From", Annotated[Time, about("The first tick to which the change applies.")], "response"),
    Parameter("X-Meshcron-Open", Annotated[str, about("The executions that are still open.")], "response"),
)
"""The headers of a request that changes a job."""
