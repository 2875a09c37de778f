"""Reads the jobs that Ofelia defines in the labels of a container: `ofelia.KIND.JOB.KEY=VALUE`."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Mapping
from typing import Any, NamedTuple

KEYS = frozenset({"schedule", "command", "user", "environment", "no-overlap"})
"""The only keys that are imported. Images can carry labels, so no label may reach outside of its container."""

TRUE = frozenset({"1", "t", "true"})
FALSE = frozenset({"", "0", "f", "false"})

ARGUMENT = re.compile(
    r"""(?P<quote>['"`])(?P<quoted>(?:\\.|(?!(?P=quote))[^\\])*)(?P=quote)?|(?P<rest>[|<>#].*)|(?P<plain>(?:\\.|[^\s\\])+)""",
    re.DOTALL,
)
"""An argument as Ofelia splits a command: a quote counts only at the beginning, a backslash escapes even inside quotes,
and a redirection is one argument with the rest of the line."""


class Labelled(NamedTuple):
    """The labels of one job."""

    container: str
    kind: str
    name: str
    values: dict[str, str]


def labelled_jobs(container: str, labels: Mapping[str, str]) -> list[Labelled]:
    """The jobs of all kinds, sorted. Like Ofelia, this ignores a container without `ofelia.enabled=true`."""
    jobs: dict[tuple[str, str], dict[str, str]] = {}
    for label, value in sorted(labels.items()) if labels.get("ofelia.enabled") == "true" else ():
        match label.split("."):
            case ["ofelia", kind, name, key, *_] if kind.startswith("job-"):
                jobs.setdefault((kind, name), {})[key.lower()] = value
    return [Labelled(container, kind, name, values) for (kind, name), values in jobs.items()]


def job_body(job: Labelled) -> dict[str, Any]:
    """The fields of a job that does the same. Raises ValueError with the reason why there is none."""
    values = job.values
    if job.kind != "job-exec":
        raise ValueError(f"it is a {job.kind}, and only job-exec is imported")
    if (other := values.get("container", job.container)) != job.container:
        raise ValueError(f"it runs in another container. Add it with: meshcron add --container {shlex.quote(other)}")
    if missing := [key for key in ("schedule", "command") if not values.get(key, "").strip()]:
        raise ValueError(f"the label ofelia.job-exec.{job.name}.{missing[0]} is missing")
    if (no_overlap := values.get("no-overlap", "").lower()) not in TRUE | FALSE:
        raise ValueError("no-overlap must be true or false")
    return {
        "schedule": values["schedule"].strip(),
        "container": job.container,
        "command": command_line(values["command"]),
        "shell": False,
        "run_as_user": values.get("user") or "root",
        "env": _variables(values.get("environment", "")),
        "concurrency": "forbid" if no_overlap in TRUE else "allow",
    }


def command_line(command: str) -> str:
    """A command that meshcron splits into the arguments that Ofelia would use. Raises ValueError."""
    arguments = []
    for found in ARGUMENT.finditer(command):
        if (found["plain"] or "").startswith(("(", "[", "{")):
            raise ValueError("an argument of its command begins with a bracket. Put that argument in quotes")
        arguments.append(found["rest"] or re.sub(r"(?s)\\(.)", r"\1", found["plain"] or found["quoted"]))
    return shlex.join(arguments)


def _variables(label: str) -> dict[str, str]:
    """The variables of a label, which is one `NAME=VALUE` or a JSON array of them. Raises ValueError."""
    try:
        entries = json.loads(label) if label.lstrip().startswith("[") else [label] if label else []
    except (ValueError, RecursionError):
        entries = [None]
    if not all(isinstance(entry, str) and "=" in entry for entry in entries):
        raise ValueError('environment must be NAME=VALUE, or a JSON array such as ["A=1", "B=2"]')
    return dict(entry.split("=", 1) for entry in entries)
