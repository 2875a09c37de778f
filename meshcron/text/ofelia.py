"""Reads the jobs that Ofelia defines in the labels of a container: `ofelia.KIND.JOB.KEY=VALUE`."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Mapping
from typing import Any, NamedTuple

EXEC = "job-exec"
"""The only kind that is imported."""

KEYS = frozenset({"schedule", "command", "container", "user", "working-dir", "environment", "no-overlap"})
"""The only keys that are imported. Images can carry labels, so no key may give a job privileges on the host."""

OFF_BY_DEFAULT = frozenset({"tty", "privileged"})
"""Other keys, whose value `false` changes nothing."""

CONTAINER_USER = "default"
"""The value of `user` with which the fork netresearch/ofelia selects the container's own user."""

TRUE = frozenset({"1", "t", "true"})
FALSE = frozenset({"", "0", "f", "false"})

QUOTED = r"""`(?P<raw>[^`]*)`?|(?P<quote>['"])(?P<quoted>(?:\\.|(?!(?P=quote))[^\\])*)(?P=quote)?"""
ARGUMENT = re.compile(QUOTED + r"|(?P<rest>[|<>#].*)|(?P<bracket>[(\[{])|(?P<plain>(?:\\.|[^\s\\])+)", re.DOTALL)
"""An argument as Ofelia splits a command: a quote or bracket counts only at the beginning, a backslash escapes even
inside quotes other than backticks, and a redirection is one argument with the rest of the line."""

IN_BRACKETS = re.compile(QUOTED + r"|\\?.", re.DOTALL)
BRACKETS = {"(": ")", "[": "]", "{": "}"}

ONE_OFF_RECIPE = 'The recipe "Run a one-off container" in the manual replaces it; "meshcron --help" shows its path'


class Labelled(NamedTuple):
    """The labels of one job."""

    container: str
    """The container that has the labels."""
    kind: str
    name: str
    values: dict[str, str]

    @property
    def target(self) -> str:
        """The container in which the command is meant to run."""
        return self.values.get("container") or self.container

    @property
    def unsupported(self) -> list[str]:
        """The keys that have an effect in Ofelia, or are mistyped, and cannot be imported."""
        unused = {key for key in OFF_BY_DEFAULT if self.values.get(key, "").lower() in FALSE}
        return sorted(self.values.keys() - KEYS - unused)


def labelled_jobs(container: str, labels: Mapping[str, str]) -> list[Labelled]:
    """The jobs of all kinds, sorted. Like Ofelia, this ignores a container without `ofelia.enabled=true`."""
    jobs: dict[tuple[str, str], dict[str, str]] = {}
    for label, value in sorted(labels.items()) if labels.get("ofelia.enabled") == "true" else ():
        match label.split("."):
            case ["ofelia", kind, name, *parts] if kind.startswith("job-"):
                values, key = jobs.setdefault((kind, name), {}), ".".join(parts).lower()
                values[key if key and key not in values else label] = value  # a whole label is an unknown key
    return [Labelled(container, kind, name, values) for (kind, name), values in jobs.items()]


def job_body(job: Labelled, default_user: str) -> dict[str, Any]:
    """The fields of a job that does the same. Raises ValueError with the reason why there is none."""
    values = job.values
    if job.kind != EXEC:
        recipe = f". {ONE_OFF_RECIPE}" if job.kind == "job-run" else ""
        raise ValueError(f"it is a {job.kind}, and only {EXEC} is imported{recipe}")
    if missing := [key for key in ("schedule", "command") if not values.get(key, "").strip()]:
        raise ValueError(f"the label ofelia.{EXEC}.{job.name}.{missing[0]} is missing")
    if not re.fullmatch(r"\w[\w.-]*", job.target, re.ASCII):
        raise ValueError(f"the label ofelia.{EXEC}.{job.name}.container is not the name of a container")
    if (no_overlap := values.get("no-overlap", "").lower()) not in TRUE | FALSE:
        raise ValueError("no-overlap must be true or false")
    user = values.get("user") or default_user
    return {
        "schedule": values["schedule"].strip(),
        "container": job.target,
        "command": command_line(values["command"]),
        "shell": False,
        "run_as_user": "" if user == CONTAINER_USER else user,
        "cwd": values.get("working-dir", ""),
        "env": _variables(values.get("environment", "")),
        "concurrency": "forbid" if no_overlap in TRUE else "allow",
    }


def command_line(command: str) -> str:
    """A command that meshcron splits into the arguments that Ofelia would use."""
    arguments, end = [], 0
    while found := ARGUMENT.search(command, end):
        if found["bracket"]:
            argument, end = _in_brackets(command, found.start())
        else:
            argument, end = found["rest"] or found["raw"] or _unescaped(found["plain"] or found["quoted"]), found.end()
        arguments.append(argument)
    return shlex.join(arguments)


def _in_brackets(command: str, start: int) -> tuple[str, int]:
    """An argument that begins with a bracket, and its end. It keeps spaces and quotes, up to the matching bracket."""
    parts, expected = [], []
    for found in IN_BRACKETS.finditer(command, start):
        parts.append(found[0] if found["raw"] else _unescaped(found[0]))
        if found[0] in BRACKETS:
            expected.append(BRACKETS[found[0]])
        elif found[0] == expected[-1]:
            expected.pop()
            if not expected:
                return "".join(parts), found.end()
    return "".join(parts), len(command)


def _unescaped(text: str | None) -> str:
    return re.sub(r"(?s)\\(.)", r"\1", text or "")


def _variables(label: str) -> dict[str, str]:
    """The variables of a label, which is one `NAME=VALUE` or a JSON array of them. Raises ValueError."""
    try:
        entries = json.loads(label) if label.lstrip().startswith("[") else [label] if label else []
    except ValueError, RecursionError:
        entries = [None]
    if not all(isinstance(entry, str) and "=" in entry for entry in entries):
        raise ValueError('environment must be NAME=VALUE, or a JSON array such as ["A=1", "B=2"]')
    return dict(entry.split("=", 1) for entry in entries)
