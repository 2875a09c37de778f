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


def has_literal_operator(job: Job) -> bool:
    """Whether the program gets an unquoted operator that is not meant for it."""
    return not job.shell and bool(split(escape_literals(job.command[:COMMAND_CHARS_MAX])).dropped)


def literal_operator(job: Job) -> Iterator[Advice]:
    """A warning for a command such as `rm old && ls keep`, which deletes `keep` without a shell."""
    if has_literal_operator(job):
        yield Advice("command", LITERAL_OPERATOR)
