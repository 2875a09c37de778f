"""The values at the limits of each type of job field. The API accepts all of them, except `INVALID_TIMES`."""

from __future__ import annotations

from typing import assert_never

from meshcron.domain import field_types as types
from meshcron.domain.constants import HOUR_US
from meshcron.domain.field_types import Field, FieldType
from meshcron.service.schema.fields import COUNT_MAX, DURATION_US_MAX, ITEMS_MAX
from meshcron.text.values import NAME_BYTES_MAX

ZONES = ("Pacific/Kiritimati", "Etc/GMT+12")
"""The zones that are furthest from UTC: 14 hours ahead, and 12 hours behind."""

FIRST_TIME = "1970-01-01T00:00:01Z"
LAST_TIME = "9999-12-31T23:59:59Z"

TIMES = (
    "0001-01-01T00:00:01Z",
    "1970-01-01T00:00:00Z",
    FIRST_TIME,
    "2038-01-19T03:14:08Z",
    "9899-12-31T23:59:59Z",
    "9999-12-31T00:00:00Z",
    LAST_TIME,
)
"""The limits of `datetime`, of Unix time, of a 32-bit `time_t`, and of scheduled times. The year 1 means never."""

INVALID_TIMES = ("0002-01-01T00:00:00Z", "1969-12-31T23:59:59Z", "9999-12-31T23:59:59-12:00")
"""Just beyond the limits of a time field. Other places, such as a schedule, may accept them."""

DAYS = (
    "0001-01-01",
    "0001-01-01..2999-01-01",
    "1969-12-31..1970-01-01",
    "1970-01-01..2038-01-19",
    "2020-01-01..9998-12-31",
    "2020-01-01..9999-12-30",
    "2020-01-01..9999-12-31",
    "0001-01-01..9999-12-31",
    "9999-12-31",
)
"""Entries of calendars, and blackout windows."""

LONGEST_DURATION = f"{DURATION_US_MAX // HOUR_US}h"
DURATIONS = ("1s", LONGEST_DURATION)

EVERY_TWO_SECONDS = "*/2 * * * * *"

SCHEDULES = (
    EVERY_TWO_SECONDS,
    "0 0 29 2 *",
    "59 23 31 12 *",
    "@every 2s",
    "@every 8784h",
    f"@at {LAST_TIME}",
    "@reboot",
    "@manually",
)
"""The shortest and the longest interval of each kind of schedule."""

EXISTING_NAME = "healthy"
"""The name of a job, a calendar, a receiver and a secret that exist before the first case."""

WIDE_CHARACTER = "\U00020000"
"""A letter that takes four bytes in UTF-8."""

LONG_TEXT_CHARS = 15_000
"""For a text without a limit of its own. With wide characters, it nearly fills a job."""

_STRINGS = {
    "name": ["-", WIDE_CHARACTER * (NAME_BYTES_MAX // 4)],
    "variable": ["_", "V" * 256],
    "email": ["a@b.example", f"{'a' * 64}@{'b' * 63}.example"],
    "account": ["a", "a" * types.LINE_CHARS_MAX],
    "umask": ["0", "777"],
    "timezone": list(ZONES),
    "container": ["a", f"{'a' * 60}/{'b' * 60}"],
}

_MAPS = {
    "strings": [{"a": ""}, {str(number): WIDE_CHARACTER for number in range(ITEMS_MAX)}],
    "tags": [{"role": ""}, {"role": "web:1"}, {"role": f"web:{COUNT_MAX}"}],
    "variables": [{"_": ""}, {"V" * 256: WIDE_CHARACTER * LONG_TEXT_CHARS}],
    "secrets": [{EXISTING_NAME: "file"}, {EXISTING_NAME: "variable"}],
    "maps": [{"a": {}}, {WIDE_CHARACTER: {"a": ""}}],
}

_WITH_OWN_RULES = {
    "schedule": list(SCHEDULES),
    "command": ["a", WIDE_CHARACTER * LONG_TEXT_CHARS],
    "executor": ["shell"],  # the others need fields of their own, and come with the cases of those
    "parent_jobs": [[], [EXISTING_NAME]],
    "skip": [[], [EXISTING_NAME]],
    "notify.to": [[], [EXISTING_NAME]],
    "success_exit_codes": [[255], list(range(256))],
    "warning_exit_codes": [[], [1, 255]],
    "blackout": [[window] for window in (*DAYS, "00:00-24:00", "23:59-00:00")],
    "executor_config.url": ["http://a", f"https://[::1]:65535/{'a' * 8000}"],
    "executor_config.method": ["GET", "A" * 32],
    "executor_config.headers": [["A:"], [f"A: {'a' * 250}"]],
}
"""The fields that accept less than their type says."""


def values_of(field: Field) -> list[object]:
    """Return the boundary values of a field, as JSON."""
    return list(_WITH_OWN_RULES.get(field.key) or _values_of_type(field.type))


def _values_of_type(kind: FieldType) -> list:  # noqa: C901, PLR0912 - one case for each type
    match kind:
        case types.String("line" | "regex", most):
            return ["a", WIDE_CHARACTER * (most or types.LINE_CHARS_MAX)]
        case types.String("text", most):
            return ["\n", WIDE_CHARACTER * (most or LONG_TEXT_CHARS)]
        case types.String(form):
            return _STRINGS[form]
        case types.Boolean():
            return [False, True]
        case types.Integer(least, most) | types.Number(least, most):
            return [least, least + 1, most]
        case types.Size(most):
            return [1, most]
        case types.Duration(may_be_never=True):
            return [*DURATIONS, "never"]
        case types.Duration(is_deadline):
            return list(DURATIONS) if is_deadline else ["1us", *DURATIONS]
        case types.Time():
            return list(TIMES)
        case types.Choice(labels):
            return list(labels)
        case types.List(item):
            items = _values_of_type(item)
            return [[], items[:1], items[-1:], items]
        case types.Map(of):
            return _MAPS[of]
        case types.Object():
            return [{}]  # its members are fields too
        case _:
            assert_never(kind)
