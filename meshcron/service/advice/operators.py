"""Advice on shell operators in a command that runs without a shell."""

from __future__ import annotations

from collections.abc import Iterator

from meshcron.domain.model import Job
from meshcron.service.advice.commands import COMMAND_CHARS_MAX
from meshcron.service.advice.remedies import Advice
from meshcron.text.dkron_command import escape_literals, split

LITERAL_OPERATOR = (
    "without a shell, an operator such as && or > and the text after it are passed as arguments, "
    "while Dkron ignores them; remove that part, quote the operator, or use a shell"
)


def has_operator(command: str) -> bool:
    """Whether a command has an unquoted operator that is not meant for its program."""
    return bool(split(escape_literals(command[:COMMAND_CHARS_MAX])).dropped)


def has_literal_operator(job: Job) -> bool:
    """Whether the program gets such an operator as an argument."""
    return not job.shell and has_operator(job.command)


def literal_operator(job: Job) -> Iterator[Advice]:
    """A warning for a command such as `rm old && ls keep`, which deletes `keep` without a shell."""
    if has_literal_operator(job):
        yield Advice("command", LITERAL_OPERATOR)
