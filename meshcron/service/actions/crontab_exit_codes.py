"""The import plan's remarks on lines that would fail in normal operation, each with the change that prevents it."""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Iterator

from msgspec.structs import replace

from meshcron.domain.model import Job
from meshcron.service.advice import crontab, exit_codes
from meshcron.service.advice.remedies import Advice, Edit
from meshcron.text.cron.crontab import Line
from meshcron.text.cron.crontab_schedules import Dialect
from meshcron.text.cron.crontab_shell import POSIX_SHELL, text_in

LOCK_NAME_CHARS = 30
"""The most characters that the lock file and the machine each contribute to the name of a lock."""

COUNTS = "the exit code now counts: "

FILTERED = (
    "a run fails whenever grep prints nothing, and succeeds whenever it prints an error. "
    "Remove the filter in the crontab before you import it"
)


class ExitCodes:
    """Reviews the lines of one crontab."""

    def __init__(self, dialect: Dialect, machine: str) -> None:
        self._dialect = dialect
        self._machine = machine
        self._lock_users = Counter[str]()

    def count_lock(self, line: Line) -> None:
        """Notes the lock file of a line. Call it for every line before `remarks`."""
        if line.kind in {"job", "taken"} and not (file := exit_codes.busy_lock(line.command)).isdigit():
            self._lock_users[file] += 1

    def remarks(self, line: Line, job: Job) -> Iterator[str]:
        """`job`: the new job, or the stored one, which the user may have corrected."""
        if job.shell:
            line = replace(line, schedule=job.schedule, command=job.command, env=line.env | {"SHELL": "/bin/sh"})
        else:
            line = replace(line, schedule=job.schedule, command=text_in(_shell(line), job.command))
        yield from (advice.message(job.name, "command") for advice in crontab.keep_alive(job))
        if not POSIX_SHELL.fullmatch(_shell(line)) or 1 in job.success_exit_codes + job.warning_exit_codes:
            return
        found = (*self._false_condition(line), *self._busy_lock(line, job))
        yield from (COUNTS + advice.message(job.name, "command") for advice in found)
        if exit_codes.ends_with_filter(line.command):
            yield COUNTS + FILTERED

    def _false_condition(self, line: Line) -> Iterator[Advice]:
        if not (found := exit_codes.guarded(line.command)):
            return
        is_dash = self._dialect == "debian" and _shell(line).rpartition("/")[2] in {"sh", "dash"}
        if found.needs_bash and is_dash:  # `if` would turn a job that never works into a success
            text = f"Debian's sh does not know {found.needs_bash}, so the condition is never true, and every run fails"
            yield Advice("command", f"{text}. Set SHELL=/bin/bash in the crontab before you import it")
            return
        corrected = corrections(line)[0]
        edit: Edit = {} if corrected.schedule == line.schedule else {"schedule": corrected.schedule}
        edit["command"] = (corrected.command,) if _shell(line) == "/bin/sh" else (_shell(line), "-c", corrected.command)
        text = f"a run fails whenever {found.condition} is false, which may be normal"
        yield Advice("command", text, (edit,))

    def _busy_lock(self, line: Line, job: Job) -> Iterator[Advice]:
        if job.lock or not (file := exit_codes.busy_lock(line.command)):
            return
        if self._lock_users[file] > 1:
            text = f"a run fails while another line holds the lock on {shlex.quote(file)}"
            if job.standalone:  # it cannot have a lock
                yield Advice("lock", f"{text}. Add -E 0 to flock in the crontab before you import it")
            else:
                yield Advice("lock", text, ({"concurrency": "forbid", "lock": self._lock_name(file)},))
        elif job.concurrency == "allow" and line.schedule != "@reboot":
            yield Advice(
                "concurrency", "a run fails while the previous run holds the lock", ({"concurrency": "forbid"},)
            )

    def _lock_name(self, file: str) -> str:
        """A lock applies to the whole cluster, but a lock file only to its machine."""
        parts = (re.sub(r"[\W_]+", "-", part, flags=re.ASCII)[-LOCK_NAME_CHARS:] for part in (file, self._machine))
        return "-".join(filter(None, (part.strip("-") for part in parts))) or "flock"


def corrections(line: Line) -> list[Line]:
    """The forms of a line that do not fail for a false condition, the best one first."""
    if not (found := exit_codes.guarded(line.command)):
        return []
    forms = [(line.schedule, found.with_if)]
    has_own_zone = line.env.keys() & {"TZ", "CRON_TZ"}  # then date and the schedule may disagree about the day
    if not has_own_zone and (monthly := exit_codes.as_first_weekday(line.schedule, line.command)):
        forms.insert(0, monthly)
    return [replace(line, schedule=schedule, command=command) for schedule, command in forms]


def _shell(line: Line) -> str:
    return line.env.get("SHELL", "/bin/sh")
