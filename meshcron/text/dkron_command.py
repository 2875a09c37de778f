"""Splits the command of a job without a shell as Dkron does, with the results of go-shellwords 1.0.14."""

from __future__ import annotations

import re
from typing import NamedTuple

OPERATORS = ";&|<>"
SPACES = " \t\r\n"

GROUP_ENDS = {"`": "`", "(": ")"}
"""The first and the last character of a substitution."""

ESCAPES = {"t": "\t", "n": "\n"}
"""The characters that a backslash changes. It makes any other character literal."""

PARAMETER_START = re.compile(r"(?:(?<=[^\s&])&|(?<=[?&])\$)(?=[\w.-]+=)")  # as in &page=2 or ?$top=2
URL = re.compile(r"://(?:[^\s&;|<>]|&(?=[\w$%])|;(?=[a-z][\w.-]*=[\w%]))+")
FIND_ACTION = re.compile(r"\s-(?:exec|ok)(?:dir)?\s[^;]{0,500}\s;")
QUOTED_OR_SPECIAL = re.compile(r"""\\.|'[^']*'?|"(?:\\.|[^"\\])*"?|[&<>]&|[&;$]""", re.DOTALL)


class Split(NamedTuple):
    """What Dkron makes of a command."""

    arguments: list[str]
    """Empty if Dkron runs nothing, as for an unclosed quote or a stray parenthesis."""
    dropped: str
    """The text from the first unquoted operator on, which Dkron ignores."""


def split(command: str) -> Split:
    """Unlike in a shell, a backslash escapes any character in double quotes, and a substitution is literal text."""
    arguments: list[str] = []
    argument, start, is_valid = "", 0, True
    quote = group = ""  # the characters that end the open quotation and the open substitution
    chars = enumerate(command + " ")
    for at, char in chars:
        if char == "\\" and quote != "'":
            _, escaped = next(chars)
            argument += char + escaped if group else ESCAPES.get(escaped, escaped)
        elif char in (quote or "'\"") and not group:
            quote = "" if quote else char
        elif quote:
            argument += char
        elif group or char not in SPACES + OPERATORS:
            is_valid = is_valid and not _is_stray_parenthesis(char, argument, group)
            group = "" if char == group else group or GROUP_ENDS.get(char, "")
            argument += char
        else:
            is_descriptor = char == ">" and argument.isascii() and argument.isdigit()  # as in 2>&1
            if at > start and not is_descriptor:
                arguments.append(argument)
            if char in OPERATORS or at == len(command):
                return Split(arguments if is_valid else [], command[start if is_descriptor else at :])
            argument, start = "", at + 1
    return Split([], "")


def _is_stray_parenthesis(char: str, argument: str, group: str) -> bool:
    """Whether an unquoted character is a parenthesis outside backticks that neither opens nor closes a `$(...)`."""
    if group:
        return char == "(" and group == ")"
    return char == ")" or (char == "(" and (not argument.endswith("$") or argument.endswith("\\$")))


def escape_literals(command: str) -> str:
    """Escape the unquoted shell characters that are meant for the program: those of a URL, and the `;` of `find`."""
    literals = {match.end() - 1 for pattern in (PARAMETER_START, FIND_ACTION) for match in pattern.finditer(command)}
    literals |= {at for url in URL.finditer(command) for at in range(*url.span()) if command[at] in "&;"}
    return QUOTED_OR_SPECIAL.sub(lambda match: "\\" + match[0] if match.start() in literals else match[0], command)


def runs_in_background(command: str) -> bool:
    """Whether a shell would run a part of the command in the background. A POSIX shell also does so for `&>FILE`."""
    return "&" in QUOTED_OR_SPECIAL.findall(command)
