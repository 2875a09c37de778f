"""Reads systemd units (systemd.syntax(7)), to upgrade one that meshcron wrote and to recognize one that was edited."""

from __future__ import annotations

import hashlib
import re
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from meshcron.cli.cluster import shipped

EARLIER_UNITS = frozenset({"f2c2da1b78bca6f8", "12f80c3d71ef1626", "89a622c471a1d0f8", "6b0e9435f0e436be"})
"""The `fingerprint` of the unit of each earlier release."""

AGENT_COMMAND = re.compile(r"""(?P<program>"[^"]*"|\S+)(?: -m meshcron)?\s+(?:up|agent)(?P<arguments>\s.*)?""")
"""An ExecStart that starts the agent directly."""

ASSIGNMENT = re.compile(r"""^[ \t]*(\w+)[ \t]*=[ \t]*(["']?)(.*?)\2[ \t\r]*$""", re.MULTILINE)
"""A line of an environment file: name, quote, value."""


def directives(text: str) -> list[str]:
    """The lines of a unit without comments and blank lines. Continued lines are joined."""
    lines = [line.strip() for line in text.replace("\ufeff", "").split("\n")]
    joined = "\n".join(line for line in lines if not line.startswith(("#", ";"))).replace("\\\n", " ")
    return [re.sub(r"\s*=\s*", "=", line, count=1) for line in joined.split("\n") if line]


def fingerprint(text: str) -> str:
    """Identifies the settings of a unit, except for ExecStart."""
    settings = [line for line in directives(text) if not line.startswith("ExecStart=")]
    return hashlib.sha256("\n".join(settings).encode(errors="surrogateescape")).hexdigest()[:16]


def is_edited(text: str) -> bool:
    """Whether a unit differs from those that meshcron writes in more than comments, the program and its flags."""
    known = EARLIER_UNITS | {fingerprint(shipped.unit({}))}
    commands = _values(text, "ExecStart")
    plain = len(commands) == 1 and commands[0].startswith(("/", '"/')) and AGENT_COMMAND.fullmatch(commands[0])
    return fingerprint(text) not in known or not plain


def upgraded(text: str, program: Sequence[str]) -> str:
    """The current unit for a program, with the flags of the unit `text`."""
    return shipped.unit_for(program, _written_arguments(text))


def environment(text: str) -> dict[str, str]:
    """The variables of `Environment=` and `EnvironmentFile=` in a unit with its drop-ins. The files take precedence."""
    variables: dict[str, str] = {}
    for value in _values(text, "Environment"):
        with suppress(ValueError):  # systemd ignores such a line
            assignments = (arg.replace("%%", "%").partition("=") for arg in shlex.split(value))
            variables |= {name: content for name, _, content in assignments}
    for value in _values(text, "EnvironmentFile"):
        with suppress(OSError, ValueError):  # the file is optional, or the start will report it
            lines = Path(value.removeprefix("-")).read_text(encoding="utf-8", errors="replace")
            variables |= {name: content for name, _, content in ASSIGNMENT.findall(lines)}
    return variables


def agent_arguments(text: str, variables: Mapping[str, str]) -> list[str]:
    """The arguments after `meshcron up` in a unit with its drop-ins; none if it starts a wrapper."""
    try:
        args = shlex.split(_written_arguments(text))
    except ValueError:  # systemd refuses such a unit
        return []
    arguments: list[str] = []
    for arg in args:
        if re.fullmatch(r"\$\w+", arg):
            arguments += variables.get(arg[1:], "").split()
        else:
            arguments.append(re.sub(r"([%$])\1|\$\{(\w+)\}", lambda it: it[1] or variables.get(it[2], ""), arg))
    return arguments


def _written_arguments(text: str) -> str:
    found = AGENT_COMMAND.fullmatch(_command(text))
    return (found["arguments"] or "").strip() if found else ""


def _command(text: str) -> str:
    commands = _values(text, "ExecStart")
    return commands[-1] if commands else ""


def _values(text: str, name: str) -> list[str]:
    """The values of a setting that is a list. An empty value resets the list."""
    values: list[str] = []
    for key, _, value in (line.partition("=") for line in directives(text)):
        if key == name:
            values = [*values, value] if value else []
    return values
