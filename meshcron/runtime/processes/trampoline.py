"""The trampoline: a small wrapper shell script that runs a job's command and writes its exit status to a file.

The file is needed because a restarted agent is not the parent of its jobs, and cannot wait() for them. The agent
recognizes a trampoline by its arguments, which name the execution's directory. The trampoline's standard error is the
status file, and its standard output is the pipe for the job's output.

Executions reuse the directory and its status file (directories.py), so each appends its own section to the file:

- with a timeout: `deadline <execution ID> <clock ID> <time, in microseconds>`
- with a start barrier (barrier.py): `waiting <execution ID> <due time, monotonic> <due time, wall>`, and then the
  claims `started` and `not_started`, of which the first counts
- for a request in the sender (sender/), which writes the other lines in place of the trampoline:
  `sender <execution ID> <the sender's PID> <the request's start, in clock ticks since boot>`
- after the first signal of a stop, and so possibly after the last line:
  `stop <execution ID> <the trampoline's PID> <its start> <1 if the deadline has passed, or 0>`
- any messages of the shell, and `TERM <execution ID>` if the trampoline received that signal
- a last line `<exit code> <execution ID>`
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

SHELL = "/bin/sh"

STATUS_READ_BYTES = 4096
"""How much of the end of a status file is read. An execution's section has a few lines."""

_TRAPS = """trap : HUP INT QUIT PIPE ALRM USR1 USR2; trap 'trap - EXIT; echo "TERM ${0##*/}" >&2' TERM"""
"""The shell traps that let the trampoline survive a signal to the whole process group.

They are set last, so an earlier signal kills the trampoline before anything has run. They use a handler instead of '',
so that the job gets the default actions.
"""

_REPORT = 'echo "$s ${0##*/}" >&2; exit "$s"'

ON_HOST = f"{_TRAPS}; ( . /proc/self/fd/3 ); s=$?; {_REPORT}"
"""The trampoline for a job of the agent's user on the host.

Its only argument is the execution's directory; the job itself is the script on descriptor 3 (`job_script`). A job that
looks for a second copy of itself in the process table would otherwise find its own trampoline.
"""

THROUGH_PROGRAM = (
    f'if cd -- "$1"; then shift; unset OLDPWD; {_TRAPS}; ( exec "$@" 2>&1 ); s=$?; else s=126; fi; {_REPORT}'
)
"""The trampoline for a job in a container or of another user. It has the agent's user, and runs no text of the job.

Its arguments are the execution's directory, the working directory, and the program that starts the engine's client or
switches the user. That program gets descriptor 3 (the env file or the `job_script`), but not the status file.
"""

READ_JOB_SCRIPT = (SHELL, "-c", ". /proc/self/fd/3")
"""The command that follows the switch of user."""

JOB_SCRIPT_FD = 3

WAITING, STARTED, NOT_STARTED, SENDER = "waiting", "started", "not_started", "sender"
DEADLINE, STOP = "deadline", "stop"

_AMBIGUOUS = frozenset({signal.SIGINT, signal.SIGPIPE})
"""Signals for which no shell prints a message (see dash's jobs.c).

For these, exit code 128 + n counts as death by the signal.
"""


class Exit(Struct, frozen=True):
    """How a command ended: with an exit code or by a signal. Exactly one field is set."""

    code: int | None
    signal: int | None


class Wait(Struct, frozen=True):
    """When the start barrier of a process is set to open."""

    opens_boot_us: int
    opens_wall_us: int
    late_us: Callable[[], int] = lambda: 0
    """Returns how much later it has opened. That is 0 if the agent has restarted since the spawn."""


class Submission(Struct, frozen=True):
    """Which sender got a request, and when, in clock ticks since boot."""

    sender_pid: int
    start: int


class Deadline(Struct, frozen=True):
    """When an execution exceeds its timeout."""

    clock: int
    """CLOCK_BOOTTIME, or CLOCK_MONOTONIC if the time in which the machine sleeps does not count."""
    expires_us: int

    @staticmethod
    def after(timeout_us: int, *, counts_sleep: bool) -> Deadline:
        clock = time.CLOCK_BOOTTIME if counts_sleep else time.CLOCK_MONOTONIC
        return Deadline(clock, time.clock_gettime_ns(clock) // 1000 + timeout_us)

    def has_passed(self, by_us: int = 0) -> bool:
        return time.clock_gettime_ns(self.clock) // 1000 >= self.expires_us + by_us


class Stop(Struct, frozen=True):
    """A stop that has reached a running command. `pid` and `start` are those of its trampoline."""

    pid: int
    start: int
    is_timeout: bool


class StatusFile(Struct, frozen=True):
    """What one execution's wrapper shell wrote to the status file.

    `code` is the exit code, or None if that shell is still running or was killed.
    """

    code: int | None
    messages: str
    """The messages printed by the shell or setpriv: a failure to start, or the name of a fatal signal."""
    got_term: bool = False
    wait: Wait | None = None
    """None if the process was spawned without a start barrier."""
    claim: str = ""
    """STARTED or NOT_STARTED, once the race at the barrier is decided. Without STARTED, there is no `code`."""
    submission: Submission | None = None
    """Set if the execution was passed to a sender, and has no `code`."""
    deadline: Deadline | None = None
    stop: Stop | None = None

    def is_interrupted(self) -> bool:
        """Whether the status suggests a power loss or a system shutdown, which sends TERM and HUP to all processes."""
        return self.got_term or self.code in {None, 128 + signal.SIGTERM, 128 + signal.SIGHUP}


def removing(directory: str) -> str:
    """Return the shell command that makes a job's wrapper shell delete `directory` on exit, even if no agent is
    running.

    TERM cancels the deletion (_TRAPS), because a stopped job's programs may outlive the shell and need the files to
    shut down. The agent deletes what is left.
    """
    command = f"{{ command -p rm -rf -- {shlex.quote(directory)}; }} 2>/dev/null"
    return f"trap {shlex.quote(command)} EXIT; "


def job_script(env: Mapping[str, str], directories: Sequence[str], arguments: Sequence[str]) -> bytes:
    """Build the shell script that sets a job's environment and working directory, and then execs its command.

    The process that reads it already runs as the job's user, so `env` never reaches a more privileged process. The
    script is passed through a descriptor, so `ps` does not show it. `directories` are tried in order. The error for the
    last one goes to the job's output.
    """
    exports = "\n".join(f"command export {name}={shlex.quote(value)}" for name, value in env.items())
    tries = [f"cd -- {shlex.quote(directory)} 2>/dev/null" for directory in directories[:-1]]
    cd = " || ".join([*tries, f"cd -- {shlex.quote(directories[-1])}", "exit 126"])
    # With `command`, a read-only variable (bash: UID) does not end the script.
    lines = [
        "exec 2>&1 3<&-",
        "{",
        ":",
        exports,
        "} 2>/dev/null",
        cd,
        "unset OLDPWD",
        "exec " + shlex.join(arguments),
        "",
    ]
    return os.fsencode("\n".join(lines))  # as the arguments of a spawn are encoded


def note_deadline(directory: str, execution_id: str, deadline: Deadline) -> None:
    """Record when an execution exceeds its timeout. Call this before its spawn."""
    _append(directory, f"{DEADLINE} {execution_id} {deadline.clock} {deadline.expires_us}\n")


def note_stop(directory: str, execution_id: str, pid: int, start: int) -> None:
    """Record that an execution is being stopped, and whether it has exceeded its timeout."""
    with suppress(OSError):
        deadline = read_status(Path(directory, "status"), execution_id).deadline
        is_timeout = deadline is not None and deadline.has_passed()
        _append(directory, f"{STOP} {execution_id} {pid} {start} {is_timeout:d}\n")


def note_fatal_signal(directory: str, execution_id: str, number: int) -> None:
    """Write the last line in place of a trampoline that was killed together with its command."""
    with suppress(OSError):
        if read_status(Path(directory, "status"), execution_id).code is None:
            _append(directory, f"{signal.strsignal(number)}\n{128 + number} {execution_id}\n")


def _append(directory: str, lines: str) -> None:
    with suppress(OSError):  # a full disk must not prevent starting or stopping a job
        fd = os.open(f"{directory}/status", os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.write(fd, lines.encode())
        finally:
            os.close(fd)


def read_status(path: Path, execution_id: str) -> StatusFile:
    """Read an execution's section of the status file. A missing file counts as empty."""
    try:
        with path.open("rb") as file:
            size = file.seek(0, 2)
            file.seek(max(0, size - STATUS_READ_BYTES))
            return parse_status(file.read(), execution_id)
    except FileNotFoundError:
        return StatusFile(None, "")


def parse_status(data: bytes, execution_id: str) -> StatusFile:
    """Parse the last section of a status file. Its exit code is used only if the final line names `execution_id`."""
    text = data.decode(errors="replace")
    got_term = execution_id in _TERM_LINE.findall(text)
    deadline, stop = _last_deadline(text, execution_id), _last_stop(text, execution_id)
    wait, claim = None, ""
    _, found, section = text.rpartition(f"{WAITING} {execution_id} ")
    if found and (times := _TWO_NUMBERS.match(section)):
        text = section[times.end() :]
        wait = Wait(int(times[1]), int(times[2]))
        claim = first[1] if (first := _CLAIM_LINE.search(text)) else ""
    parts = _END_LINE.split(_OWN_LINE.sub("", _TERM_LINE.sub("", text)))
    # parts: text, code, id, text, code, id, ..., text after the last end line
    if len(parts) >= 4 and parts[-2] == execution_id and (wait is None or claim == STARTED):
        return StatusFile(int(parts[-3]), parts[-4].strip(), got_term, wait, claim, None, deadline, stop)
    submission = _last_submission(text, execution_id)
    return StatusFile(None, parts[-1].strip(), got_term, wait, claim, submission, deadline, stop)


def _last_deadline(text: str, execution_id: str) -> Deadline | None:
    _, found, rest = text.rpartition(f"{DEADLINE} {execution_id} ")
    numbers = _TWO_NUMBERS.match(rest) if found else None
    return Deadline(int(numbers[1]), int(numbers[2])) if numbers else None


def _last_stop(text: str, execution_id: str) -> Stop | None:
    _, found, rest = text.rpartition(f"{STOP} {execution_id} ")
    numbers = _STOP_NUMBERS.match(rest) if found else None
    return Stop(int(numbers[1]), int(numbers[2]), numbers[3] == "1") if numbers else None


def _last_submission(text: str, execution_id: str) -> Submission | None:
    _, found, rest = text.rpartition(f"{SENDER} {execution_id} ")
    numbers = _TWO_NUMBERS.match(rest) if found else None
    return Submission(int(numbers[1]), int(numbers[2])) if numbers else None


_END_LINE = re.compile(r"^([0-9]{1,3}) ([A-Za-z0-9_-]+)\n", re.MULTILINE)
_TWO_NUMBERS = re.compile(r"([0-9]+) (-?[0-9]+)\n")
_STOP_NUMBERS = re.compile(r"([0-9]+) ([0-9]+) ([01])\n")
_CLAIM_LINE = re.compile(rf"({NOT_STARTED}|^{STARTED})\n", re.MULTILINE)
_OWN_LINE = re.compile(rf"^({NOT_STARTED}|{STARTED}|({WAITING}|{SENDER}|{DEADLINE}|{STOP}) .*)\n", re.MULTILINE)
_TERM_LINE = re.compile(r"^TERM ([A-Za-z0-9_-]+)\n", re.MULTILINE)


def exit_of(waited: int | None, status: StatusFile, shell_reports: bool) -> Exit | None:
    """Determine a command's exit code, or the signal that killed it. Returns None if neither is known.

    `waited` is the wrapper shell's wait status, or None if this agent was not its parent. A shell reports 128 + n both
    when the command exits with that code and when signal n kills it. If `shell_reports` is True, the shell prints a
    message in the second case, which distinguishes the two. Otherwise 128 + n always counts as signal n.
    """
    if waited is not None and os.WIFSIGNALED(waited):
        return Exit(None, os.WTERMSIG(waited))
    if status.code is None:
        # The trampoline itself failed (setpriv refused, no memory) and printed why. No signal was involved.
        return None if waited is None else Exit(os.WEXITSTATUS(waited), None)
    try:
        number = signal.Signals(status.code - 128)
    except ValueError:
        return Exit(status.code, None)
    if status.messages or not shell_reports or number in _AMBIGUOUS:
        return Exit(None, int(number))
    return Exit(status.code, None)


def shell_is_bash() -> bool:
    """Whether this machine's /bin/sh is bash. The test takes 2 ms, once at startup."""
    probe = [SHELL, "-c", 'test -n "$BASH_VERSION"']
    return subprocess.run(probe, stdin=subprocess.DEVNULL, capture_output=True, env={}, check=False).returncode == 0


def shell_reports_deaths() -> bool:
    """Whether this machine's /bin/sh prints a message when a signal kills its child.

    The test takes 3 ms, once at startup.
    """
    probe = [SHELL, "-c", "( exec /bin/sh -c 'kill -9 $$' 2>&1 ); :"]
    done = subprocess.run(probe, stdin=subprocess.DEVNULL, capture_output=True, env={}, check=False)
    return bool(done.stderr)
