"""The rows of a job's definition that follow from the table of job fields."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from meshcron.domain.constants import INDEFINITE_US
from meshcron.domain.field_types import Choice, Duration, Field, Group, List, Map
from meshcron.domain.job_fields import ALL_FIELDS, FIELDS
from meshcron.domain.model import Job
from meshcron.text.durations import NEVER
from meshcron.web.widgets.markup import Markup, join, put, tag
from meshcron.web.widgets.text import span

SUMMARIZED = tuple(field for group in Group for field in FIELDS if field.group is group and field.summary)
"""The fields that have a row, in the order of the form."""


def rows(job: Job) -> Iterator[Markup]:
    """A term and its description for each of these fields that is set."""
    for field in SUMMARIZED:
        if value := getattr(job, field.attribute):
            label, _, phrase = field.summary.partition(": ")
            texts = _texts(field, value)
            code = " ".join(tag("code", text) for text in texts)
            yield join(tag("dt", label), tag("dd", Markup(put(phrase).format(put(", ".join(texts)), code=code))))


def choice(job: Job, key: str) -> str:
    """The meaning of the job's value in a field of the type Choice."""
    field = ALL_FIELDS[key]
    assert isinstance(field.type, Choice)
    return field.type.labels[getattr(job, field.attribute)]


def _texts(field: Field, value: Any) -> list[str]:
    match field.type:
        case Duration():
            return [NEVER if value == INDEFINITE_US else span(value)]
        case List() | Map(of="secrets"):
            return [str(item) for item in value]
        case Map():
            return [f"{key}={item}" for key, item in value.items()]
        case _:
            return [str(value)]
