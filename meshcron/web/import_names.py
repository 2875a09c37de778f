"""Keeps the job names that a user has typed into an import plan, when the plan is made again."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from zlib import crc32

from meshcron.service.actions.crontab_import import Planned

PROPOSED = "proposed"
"""The hidden field with `NUMBER:KEY:NAME` for each line of the plan. NAME is what the plan had proposed."""

_ENTRY = re.compile(r"([0-9]{1,9}):([^:\s]+):(\S*)")
_NAME_FIELD = re.compile(r"name[0-9]+")


def name_field(number: int) -> str:
    """The input for the job name of a line."""
    return f"name{number}"


def proposals(crontab: str, lines: Sequence[Planned]) -> str:
    """The value of PROPOSED for a plan that the user has not renamed yet."""
    keys = _line_keys(crontab)
    return " ".join(f"{line.number}:{keys[line.number]}:{line.job.name if line.job else ''}" for line in lines)


def submitted(form: Mapping[str, str]) -> dict[str, str]:
    """The fields that a form without a plan passes on."""
    return {key: text for key, text in form.items() if key == PROPOSED or _NAME_FIELD.fullmatch(key)}


def typed_names(form: Mapping[str, str], crontab: str) -> dict[int, str]:
    """The names that differ from their proposals, by the number of their line in `crontab`.

    A name follows a line that has moved. It also stays with a line that was edited in place.
    """
    entries = [(int(number), key, name) for number, key, name in _ENTRY.findall(form.get(PROPOSED, ""))]
    keys, old_keys = _line_keys(crontab), {key for _, key, _ in entries}
    numbers = {key: number for number, key in keys.items()}
    typed = {}
    for number, key, proposed in entries:
        name = form.get(name_field(number), "").strip()
        if name and name != proposed and (key in numbers or keys.get(number) not in old_keys):
            typed[numbers.get(key, number)] = name
    return typed


def _line_keys(crontab: str) -> dict[int, str]:
    """Line number -> a key of the line's text. Equal lines are counted."""
    keys, seen = {}, Counter[int]()
    for number, line in enumerate(crontab.split("\n"), 1):
        checksum = crc32(line.strip().encode())
        seen[checksum] += 1
        keys[number] = f"{checksum:x}-{seen[checksum]}"
    return keys
