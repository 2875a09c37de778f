"""The mark by which an imported job remembers its crontab line, however the job changes."""

from __future__ import annotations

import hashlib
import json
from typing import NamedTuple

from meshcron.domain.model import HOST_TAG, Job
from meshcron.text import secret_variables
from meshcron.text.cron.crontab_shell import POSIX_SHELL, in_shell, text_in

CRONTAB = "crontab"
"""The source label of imported jobs."""

DIGEST_CHARS = 12


class LineMark(NamedTuple):
    """Identifies a line by the job that it became. Jobs and job files store this, so its digests must never change.

    They cover no password, because a viewer could test guesses against them.
    """

    line: str
    """The digest of the schedule, command, input and user. That of the user alone follows, if the job names one."""
    variables: str
    """The digest of the variables."""
    machine: str

    @classmethod
    def of(cls, job: Job) -> LineMark:
        """The mark of the line that becomes exactly this job."""
        line = _digest([job.schedule, command_without_passwords(job), job.payload, job.run_as_user])
        line += _user_suffix(job.run_as_user)
        plain, passwords = secret_variables.split(job.env or {})
        return cls(line, _digest(plain | dict.fromkeys(passwords)), (job.tags or {}).get(HOST_TAG, ""))

    @classmethod
    def parse(cls, text: str) -> LineMark:
        """Undo `str`. Any other text gives a mark that matches no line."""
        digests, _, machine = text.partition("@")
        line, _, variables = digests.partition(".")
        return cls(line, variables, machine)

    def is_of(self, user: str) -> bool:
        """Whether only a line of this user can have the mark."""
        return self.line.endswith(_user_suffix(user))

    def __str__(self) -> str:
        return f"{self.line}.{self.variables}@{self.machine}"


def posix_text(job: Job) -> str:
    """The text that an imported job passes to a POSIX shell; "" = it has another interpreter."""
    if job.shell:
        return job.command
    shell = (job.env or {}).get("SHELL", "")
    return text_in(shell, job.command) if POSIX_SHELL.fullmatch(shell) else ""


def command_without_passwords(job: Job) -> str:
    """The command of an imported job, with *** for each password that it assigns."""
    text = posix_text(job)
    if (hidden := secret_variables.replace_assigned(text, lambda *_: secret_variables.HIDDEN)) == text:
        return job.command
    return hidden if job.shell else in_shell((job.env or {})["SHELL"], hidden)


def _user_suffix(user: str) -> str:
    return f"-{_digest(user)}" if user else ""


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:DIGEST_CHARS]
