"""Splits the command of a job without a shell as Dkron does, with the results of go-shellwords 1.0.14."""

from __future__ import annotations

import re
from typing import NamedTuple

OPERATORS = ";&|<>"
SPACES = " \t\r\n"
QUOTES = "'\""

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
    argument = ""
    start = 0  # where `argument` begins in the command
    quote = ""  # the character that ends the open quotation
    group = ""  # the character that ends the open substitution; a quotation and a substitution are never both open
    is_valid = True

    chars = enumerate(command + " ")  # the added space ends the last argument
    for at, char in chars:
        if char == "\\" and quote != "'":
            _, escaped = next(chars)
            argument += char + escaped if group else ESCAPES.get(escaped, escaped)  # a substitution keeps backslashes
        elif char == quote:
            quote = ""
        elif quote:
            argument += char
        elif char in QUOTES and not group:
            quote = char
        elif group or char not in SPACES + OPERATORS:
            # `echo $(date; id)` has two arguments: spaces, operators and quotes are plain text in a substitution.
            if _is_stray_parenthesis(char, argument, group):
                is_valid = False
            group = _group_after(char, group)
            argument += char
        else:
            # A space or an operator ends the argument. In `backup 2>&1`, the 2 belongs to the dropped text.
            is_descriptor = char == ">" and argument.isascii() and argument.isdigit()
            has_argument = at > start  # also for the empty argument '', but not between two spaces
            if has_argument and not is_descriptor:
                arguments.append(argument)
            if char in OPERATORS or at == len(command):
                dropped = command[start:] if is_descriptor else command[at:]
                return Split(arguments if is_valid else [], dropped)
            argument = ""
            start = at + 1

    # An unclosed quotation or substitution, or a final backslash, has consumed the added space.
    return Split([], "")


def _group_after(char: str, group: str) -> str:
    """The character that ends the substitution that is open after `char`; "" = none is. Substitutions do not nest."""
    if not group:
        return GROUP_ENDS.get(char, "")
    return "" if char == group else group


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
