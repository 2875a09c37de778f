"""Puts each error of the job form beside its input, and into the form's words: labels instead of keys and options."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from types import MappingProxyType
from typing import NamedTuple

from meshcron.domain.job_fields import ALL_FIELDS
from meshcron.errors import Conflict, InvalidRequest
from meshcron.service.schema.forms import NAME_THE_MACHINE
from meshcron.service.schema.http_jobs import HEADERS_HINT
from meshcron.web.job_choices import WHERE
from meshcron.web.job_draft import FORM, Draft
from meshcron.web.job_merge import Clash
from meshcron.web.widgets.form_fields import message
from meshcron.web.widgets.job_fields import ON, YAML_ONLY, input_of
from meshcron.web.widgets.job_yaml import YAML, located
from meshcron.web.widgets.markup import join

CLASH = "Another user changed this field too. The saved value is: "

REMEDIES = MappingProxyType(
    {
        r"meshcron secret set \S+": "store the secret first, or remove it from the job",
        r"meshcron calendar set \S+ FILE": "add the calendar first, or remove it from the job",
        r"meshcron members rm NAME": "remove it under Machines",
        r"use meshcron rename": "use Rename on its page",
        r", or use meshcron monitor add": "",
        r" \(on the command line: [^)]*\)": "",
        r'add it, such as "\w+": (".*")': r"enter one, such as \1",
        r"or a parent_job\b": "or parent_jobs",
    }
)
"""Replaces the remedies that are meant for the command line or the API."""

FORM_REMEDIES = MappingProxyType(
    {
        NAME_THE_MACHINE: "select one machine under Where",
        HEADERS_HINT: "enter one header per line, such as Content-Type: application/json",
    }
)
"""Remedies that are right for the YAML, but not for the inputs."""

_KEY = re.compile(
    r"""(?:(?<!\w)'[^']*'|"[^"]*")  # the user's text, or an example
    | (?<![\w./-])(?:[a-z]+[_.][\w.]*\w)  # no ordinary word
    | (?: (?<=\bset\ ) | (?<=\bclear\ ) | (?<=\bturn\ ) | (?<=\bremove\ ) ) [a-z]+\b(?![_.]\w)""",
    re.VERBOSE,
)


class Remark(NamedTuple):
    """A text about a field that is already in the form's words."""

    field: str
    text: object


type Problem = InvalidRequest | Conflict | Clash | Remark


def by_input(problems: Iterable[Problem], draft: Draft) -> dict[str, object]:
    """What to show beside each input that the user sees: its clashes, and its first error. "" is the whole form."""
    clashes, errors = dict[str, list[str]](), dict[str, object]()
    for problem in problems:
        name = _visible_input(problem.field, draft)
        if isinstance(problem, Clash):
            clashes.setdefault(name, []).append(_their_value(problem, name))
        elif isinstance(problem, Remark):
            errors.setdefault(name, problem.text)
        elif name in {YAML, ""}:
            errors.setdefault(name, message(located(_for_yaml(problem), draft.yaml)))
        else:
            errors.setdefault(name, message(_for_inputs(problem), name))
    for name, values in clashes.items():
        errors[name] = join(CLASH, ", ".join(values), *((". ", errors[name]) if name in errors else ()))
    return errors


def _visible_input(path: str, draft: Draft) -> str:
    if draft.editing != FORM:
        return YAML
    name = input_of(path, draft.texts)
    is_hidden = name in YAML_ONLY or (name == "name" and draft.revision != "0")
    return "" if is_hidden else WHERE if name == ON else name


def _their_value(clash: Clash, name: str) -> str:
    """The other user's value, after the part of its path that the input `name` does not already say."""
    entry = clash.field.removeprefix(name).removeprefix(".")
    if clash.theirs is None:
        return f"no {entry}" if entry else "the default"
    value = clash.theirs if isinstance(clash.theirs, str) else json.dumps(clash.theirs, ensure_ascii=False)
    return f"{entry}={value}" if entry else value


def _for_yaml(error: InvalidRequest | Conflict) -> InvalidRequest:
    """The error for a user who edits the YAML, where the keys are the right words."""
    hint = error.hint
    for remedy, replacement in REMEDIES.items():
        hint = re.sub(remedy, replacement, hint)
    return InvalidRequest(error.field, error.why, hint)


def _for_inputs(error: InvalidRequest | Conflict) -> InvalidRequest:
    """The error for a user who edits the inputs."""
    hint = FORM_REMEDIES.get(error.hint) or _with_labels(_for_yaml(error).hint)
    return InvalidRequest(error.field, _with_labels(error.why), hint)


def _with_labels(text: str) -> str:
    def label(found: re.Match[str]) -> str:
        field = ALL_FIELDS.get(found[0])
        return f"“{field.label}”" if field else found[0]

    return _KEY.sub(label, text)
