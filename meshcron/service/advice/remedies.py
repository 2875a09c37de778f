"""A piece of advice, and its remedy in the terms of the place that shows it."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from typing import Literal, NamedTuple

from meshcron.domain.job_fields import ALL_FIELDS
from meshcron.domain.model import HOST_TAG

Style = Literal["command", "file", "form"]
"""Where the user corrects the job: with `meshcron set`, in a file for `apply`, or in the web form."""

Level = Literal["hint", "warning", "problem"]
"""A hint is also given for a correct job. With a problem, every run fails."""

Edit = dict[str, str | tuple[str, ...] | list[str] | Literal[True] | None]
"""New values by field, or by `FIELD.KEY`. None resets one. A tuple has the arguments of a command, and a
list has choices."""

HOST = f"tags.{HOST_TAG}"

PLAIN_YAML = re.compile(r"[A-Za-z/][\w/.-]*|\d+[a-z]")


class Advice(NamedTuple):
    """A likely mistake in a job."""

    field: str
    text: str
    remedy: tuple[str | Edit, ...] = ()
    """The parts of a phrase."""
    level: Level = "warning"

    def remedy_text(self, job: str, style: Style) -> str:
        """The remedy for the job with this name, or ""."""
        return " ".join(part if isinstance(part, str) else _worded(job, part, style) for part in self.remedy)

    def message(self, job: str, style: Style) -> str:
        """The text and the remedy."""
        return f"{self.text}. Try: {self.remedy_text(job, style)}" if self.remedy else self.text


def _worded(job: str, edit: Edit, style: Style) -> str:
    if style == "command":
        return shlex.join(["meshcron", "set", job, *_arguments(edit)])
    values = {path: shlex.join(value) if isinstance(value, tuple) else value for path, value in edit.items()}
    return ", ".join((_in_file if style == "file" else _in_form)(*item) for item in values.items())


def _arguments(edit: Edit) -> Iterator[str]:
    for path, value in edit.items():
        field, dot, key = path.partition(".")
        option = "--" if field == "command" else re.split("[ /]", ALL_FIELDS[field].option)[0]
        if value is None:
            yield from ("--clear", option.removeprefix("--") + dot + key)
        elif value is True:
            yield option
        elif isinstance(value, tuple):
            yield from (option, *value)
        elif isinstance(value, list):
            yield from (option, f"{key}={','.join(value)}")
        else:
            yield from ("--on", value) if path == HOST else (option, f"{key}={value}" if key else value)


def _in_file(path: str, value: str | list[str] | bool | None) -> str:
    if value is None:
        return f"remove {path}"
    if isinstance(value, list):
        return f"set {path} to [{', '.join(value)}]"
    field, _, key = path.partition(".")
    text = value if isinstance(value, str) and PLAIN_YAML.fullmatch(value) else json.dumps(value, ensure_ascii=False)
    return f"{field}: {{{key}: {text}}}" if key else f"{field}: {text}"


def _in_form(path: str, value: str | list[str] | bool | None) -> str:
    if isinstance(value, list):
        return f'select {", ".join(value)} in "{ALL_FIELDS[path].label}"'
    field, _, key = path.partition(".")
    label = f'"{ALL_FIELDS[field].label}"'
    if value is None:
        return f"remove {key} from {label}" if key else f"clear {label}"
    if path == HOST:
        return f"choose the machine {value}"
    if value is True:
        return f"select {label}"
    return f"enter {key}={value} in {label}" if key else f"set {label} to {value}"
