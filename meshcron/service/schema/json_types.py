"""Building blocks for the types of requests and responses.

A JSON object is a TypedDict next to the code that builds or reads it. Its docstring and the `about` texts of its fields
become descriptions in the OpenAPI document. The document omits the suffix `Json`: `TokenJson` is the schema `Token`.
"""

from collections.abc import Mapping
from typing import Annotated, NotRequired, TypedDict

from msgspec import Meta

from meshcron.text.values import NAME_BYTES_MAX


def about(text: str, least: float | None = None, most: float | None = None) -> Meta:
    """The description of a field, and the bounds of a number."""
    return Meta(description=text, ge=least, le=most)


def one_of(*values: str) -> Meta:
    """The allowed values of a string."""
    return Meta(extra_json_schema={"enum": [str(value) for value in values]})


Time = Annotated[str, Meta(extra_json_schema={"format": "date-time"})]
Duration = Annotated[str, Meta(examples=["1h30m"])]
Name = Annotated[str, Meta(min_length=1, max_length=NAME_BYTES_MAX)]
Texts = Mapping[str, str]

From = TypedDict("From", {"from": Time})
"""A base class, because `from` is a Python keyword."""


class Named(TypedDict):
    id: str
    name: str


class Mistake(TypedDict):
    message: str
    field: str
    hint: Annotated[str, about("How to fix the problem.")]
    column: NotRequired[Annotated[int, about("The position of the error in a schedule.")]]


class Problem(Mistake):
    code: Annotated[str, about("A machine-readable code, such as unknown_job.")]
    outcome: NotRequired[Annotated[str, about("For an unknown run: success if it has deleted its job, or unknown.")]]
    changed: NotRequired[Annotated[list[str], about("For partly_applied: the jobs that were stored or deleted.")]]


class ErrorJson(TypedDict):
    """The response to every request that fails."""

    error: Problem
    message: str
