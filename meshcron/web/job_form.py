"""Renders the inputs of the job form: four on the first screen, the others in the groups of the table of job fields."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec import Struct

from meshcron.domain import field_types as types
from meshcron.domain.field_types import Field, Group
from meshcron.domain.job_fields import BLANK_JOB, applies_to_monitors, default_text, in_group
from meshcron.domain.model import MONITOR
from meshcron.formats.api_constants import NO_RECEIVERS
from meshcron.web import job_choices
from meshcron.web.job_choices import PRESET, PRESETS, WHERE, Options
from meshcron.web.widgets import links
from meshcron.web.widgets.form_fields import FormFields
from meshcron.web.widgets.job_fields import (
    INPUTS,
    METHOD,
    ON,
    UNANSWERED,
    YAML_ONLY,
    Texts,
    can_be_none,
    form_values,
    has_lines,
)
from meshcron.web.widgets.markup import Markup, join, tag

FIRST = ("name", "schedule", "command", "executor_config.url")
"""The fields on the first screen, beside WHERE. An http job has the URL instead of the command."""

SHORT_HINTS = {
    "name": "Letters, digits, underscores, hyphens and dots.",
    "schedule": "Such as 30 2 * * * (job's time zone) or @hourly.",
    "secrets": "The variable with the name of the secret has its value, or the path of a file with the value.",
}
"""These replace the help of the table where it describes what the form already offers."""

VISIBLE_FOR = {Group.COMMAND: "shell", Group.REQUEST: "http", Group.TLS: "http", Group.MONITOR: MONITOR}
"""The groups that are visible for only one executor."""

NOT_FOR_MONITOR = "not-for-monitor"

_UNSET = form_values(BLANK_JOB)


class Section(Struct, frozen=True):
    """One group of the form."""

    title: str
    css_class: str
    """The class that hides it for some executors, or ""."""
    has_error: bool
    in_use: list[str]
    """The labels of the fields that do not have their default value."""
    inputs: list[Markup]


def first_screen(
    form: FormFields, texts: Texts, places: Mapping[str, Options], hint: str, *, is_new: bool
) -> Iterator[Markup]:
    """The inputs that every job needs. `places` and `hint` belong to WHERE. Only a new job has an input `name`."""
    if is_new:
        yield _input(form, INPUTS["name"])
    yield form.choice(PRESET, "Schedule preset", {"": "Custom"} | dict(PRESETS))
    yield _input(form, INPUTS["schedule"])
    is_required = texts[ON] == UNANSWERED and texts["executor"] != MONITOR
    where = form.grouped(WHERE, "Where", places, hint, required=is_required)
    yield tag("div", where, class_=f"single {NOT_FOR_MONITOR}")
    for field in (INPUTS["command"], INPUTS["executor_config.url"]):
        yield tag("div", _input(form, field), class_=f"single for-{VISIBLE_FOR[field.group]}")


def sections(form: FormFields, texts: Texts, existing: Mapping[str, Options]) -> Iterator[Section]:
    """The groups with the other inputs. `existing` has the choices of the fields that have checkboxes."""
    for group in Group:
        fields = [field for field in in_group(group) if field.key in INPUTS and field.key not in {*FIRST, *YAML_ONLY}]
        inputs = [
            _picks(form, field, existing[field.key], texts[field.key]) if field.key in existing else _input(form, field)
            for field in fields
        ]
        is_hidden = not any(map(applies_to_monitors, fields))
        if not is_hidden:
            inputs = list(map(_marked, inputs, fields, strict=True))
        in_use = [field.label for field in fields if texts[field.key] != _UNSET[field.key]]
        has_error = form.any_wrong(*(field.key for field in fields))
        css_class = f"for-{VISIBLE_FOR[group]}" if group in VISIBLE_FOR else NOT_FOR_MONITOR if is_hidden else ""
        yield Section(group, css_class, has_error, in_use, inputs)


def _picks(form: FormFields, field: Field, options: Options, text: str) -> Markup:
    hint = join(SHORT_HINTS.get(field.key, field.help), f" Default: {field.unset}." if field.unset else "")
    if field.key == "skip":
        hint = join(hint, " ", tag("a", "Edit calendars", href=links.page_url("calendars")))
    return form.picks(field.key, field.label, options, job_choices.items(field.key, text), hint)


def _marked(shown: Markup, field: Field) -> Markup:
    """Wraps an input that the style sheet hides for a monitor."""
    return shown if applies_to_monitors(field) else tag("div", shown, class_=f"single {NOT_FOR_MONITOR}")


def _input(form: FormFields, field: Field) -> Markup:
    key, label, kind = field.key, field.label, field.type
    if isinstance(kind, types.Boolean):
        return form.checkbox(key, label, field.help)
    if isinstance(kind, types.Choice):
        return form.choice(
            key, label, {value: text[:1].upper() + text[1:] for value, text in kind.labels.items()}, field.help
        )
    hint, placeholder = join(SHORT_HINTS.get(key, field.description), _format_hint(field)), default_text(field) or None
    if key == "tags":  # the input WHERE says whether all machines run the job
        placeholder = None
    elif key == METHOD:
        placeholder = "GET, or POST with a body"
    if has_lines(field):  # in a duplicated tab, Firefox ignores the `autocomplete` of the form for a text area
        return form.area(key, label, hint, placeholder=placeholder, rows=3 if field.required else 2, autocomplete="off")
    more: dict[str, object] = {"inputmode": "numeric"} if isinstance(kind, types.Integer) else {}
    if key == "name" and not form.any_wrong():
        more["autofocus"] = True
    return form.line(key, label, hint, placeholder=placeholder, autocapitalize="off", **more)


def _format_hint(field: Field) -> object:
    """How to enter a value of the field's type."""
    match field.type:
        case types.List() if has_lines(field):
            return " One per line."
        case types.List():
            return " Separate them with commas" + (f", or enter {NO_RECEIVERS}." if can_be_none(field) else ".")
        case types.Map("strings" | "variables"):
            return " One NAME=VALUE per line. Values with line breaks appear only in the YAML."
        case types.Map(of):
            return " Separate them with spaces." + (" Add :file to a name for a file." if of == "secrets" else "")
        case types.Time():
            last_day = " A date includes that whole day." if field.key == "expires_at" else ""
            return f" A date or time without an offset is in the job's time zone.{last_day}"
        case _:
            return ""
