"""Reads what the comments of a crontab say about its lines: a description, or the tool that manages them."""

from __future__ import annotations

import re
from collections.abc import Sequence

from meshcron.text import secret_variables

_TOOLS = "Ansible|Puppet|Chef|Salt|Whenever"
_ABOVE_LINE = re.compile(r"#\s?(Ansible(?=:)|(?:Puppet|Chef)(?= Name:)|SALT(?=_CRON_IDENTIFIER))")
_AFTER_LINE = re.compile(r"#\s?(django)-cronjobs for ")
_BEGIN = re.compile(rf"#.*?(?:\bbegin|\b(?:managed|generated) by) ({_TOOLS})\b|#\W*(Ansible) managed", re.IGNORECASE)
_END = re.compile(rf"# end (?:{_TOOLS})\b", re.IGNORECASE)

_NO_PROSE = re.compile(r"^(?:[\d*]\S*\s+[\d*]|[@/~-]|m\s+h\s+dom|DO NOT EDIT|\(.*\)$|\W*$)|=|\s--?\w")
"""Matches a line or setting that is commented out and may have a password, a rule, and the comments that cron adds."""

_PASSWORD_WORD = re.compile(rf"(?:{'|'.join(secret_variables.ENDINGS)}|\bpw)\W*(?::|\bis\b)", re.IGNORECASE)

DESCRIPTION_LINES_MAX = 3
"""A longer comment describes the file."""


def managing_tools(lines: Sequence[str]) -> dict[int, str]:
    """The lines that a tool has marked as its own, by number. The tool would restore a line that is commented out."""
    found, block, single = dict[int, str](), "", ""
    for number, line in enumerate(map(str.strip, lines), 1):
        if begin := _BEGIN.match(line):
            block = begin[1] or begin[2]
        elif _END.match(line):
            block = ""
        elif above := _ABOVE_LINE.match(line):
            single = above[1]
        elif line[:1] in {*"0123456789*@"} or (line.startswith("#") and not line.startswith("# meshcron")):
            if tool := single or block or ((after := _AFTER_LINE.search(line)) and after[1]):
                found[number] = tool.capitalize()
            single = ""
    return found


def description(lines: Sequence[str], number: int) -> str:
    """The comment directly above a line."""
    found: list[str] = []
    for at in range(number - 2, -1, -1):
        line = lines[at].strip()
        text = line.lstrip("# \t")
        if text.startswith("meshcron") and ":" in text[: len("meshcron job:")]:
            continue
        is_prose = line.startswith("#") and not (_NO_PROSE.search(text) or text.startswith("taken over by meshcron"))
        if (
            not is_prose
            or _PASSWORD_WORD.search(text)
            or secret_variables.hidden(text) != text
            or not text.replace("\t", " ").isprintable()
        ):
            break
        found.insert(0, text)
        if len(found) > DESCRIPTION_LINES_MAX:
            return ""
    return " ".join(found)[:500]
