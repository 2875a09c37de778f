"""The form of a job in a file: only the values that differ from the defaults, and no unknown keys."""

from __future__ import annotations

from meshcron.domain.field_types import Duration
from meshcron.domain.job_fields import ALL_FIELDS, keys_of
from meshcron.domain.model import Job
from meshcron.errors import InvalidRequest
from meshcron.formats.api_constants import MANUALLY
from meshcron.service.schema import forms, views
from meshcron.service.schema.bodies import JsonObject
from meshcron.text.durations import typed_format

DERIVED = frozenset({"id", "parent_job", "executor_config", "executor", "paused_by"})
"""Keys of a definition that repeat another key, that the agent sets, or that `compact` handles separately."""

DURATIONS = keys_of(Duration)
"""Keys whose values are written as `2h`, where the API says `2h0m0s`."""

_DEFAULTS = views.definition(Job(name="", schedule=""))


def compact(job: Job) -> JsonObject:
    """The fields of a job that differ from their defaults."""
    shown = views.definition(job)
    written: JsonObject = {key: value for key, value in shown.items() if key not in DERIVED and value != _DEFAULTS[key]}
    for key in DURATIONS & written.keys():
        written[key] = typed_format(getattr(job, ALL_FIELDS[key].attribute))
    if job.parent_jobs and job.schedule == MANUALLY:
        del written["schedule"]
    if job.executor_config:
        written["executor_config"] = job.executor_config
    if job.executor != _DEFAULTS["executor"]:
        written["executor"] = job.executor
    return {key: _sorted(value) for key, value in written.items()}


def _sorted(value: object) -> object:
    """Sorts maps by key, so that equal maps give equal files."""
    return {key: _sorted(value[key]) for key in sorted(value)} if isinstance(value, dict) else value


def refuse_unknown_keys(body: JsonObject) -> None:
    """Raises InvalidRequest: in a file, an unknown key is a typo."""
    for key, message in forms.unknown_keys(body).items():
        raise InvalidRequest(key, message, "correct or remove it")
