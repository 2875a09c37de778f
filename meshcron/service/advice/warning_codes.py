"""Advice on warning codes that can hide a failure. Such a code is safe only on the last step, outside a pipe."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence
from itertools import pairwise

from meshcron.domain.constants import STOPPED_EXIT_CODES
from meshcron.domain.model import Job
from meshcron.service.advice.commands import COMMAND_CHARS_MAX, HARMLESS_SOURCES, NOT_COMMANDS, SHELL_SCRIPT, split_sudo
from meshcron.service.advice.remedies import Advice

KEY = "warning_exit_codes"

LOOKAHEAD_STEPS = 10
"""How many later steps are searched for work. Searching all would take quadratic time, in the event loop."""

WARNING_CODES = {"rsync": {23, 24}, "restic": {3}, "borg": {1, *range(100, 128)}}
"""The exit codes with which each program reports an incomplete backup."""

BACKUP = re.compile(r"(?<![\w.-])(rsync(?=\s+[^\s&])|(?:restic|borg)(?=\s(?:[^;&|\n]*\s)?(?:backup|create)\s))")

BACKUP_THEN_MORE = re.compile(rf"{BACKUP.pattern}[^;&|\n]*&&")
"""A backup whose exit code decides whether the next command runs."""

WRAPPERS = frozenset({"env", "exec", "flock", "ionice", "nice", "ssh", "time", "timeout", "docker", "podman"})
"""Programs that exit with the code of the command in their arguments."""

BEFORE_PROGRAM = re.compile(r"(?:[\s({]|(?:then|else|do)\b|\w+=\S*)*")
SHELL = re.compile(r"(?:\S*/)?(?:ba|da|a|k|z)?sh")
ERREXIT = re.compile(r"\s([-+])(?:[a-zA-Z]*e|[a-zA-Z]*o\s+errexit)")
"""The shell option `-e` or `+e`, in any spelling."""


def misleading_warning_codes(job: Job) -> Iterator[Advice]:
    """Warnings for warning codes that can hide a failure, or that stand beside success codes without 0."""
    codes = job.warning_exit_codes
    if not codes:
        return
    if 1 in codes:
        text = "the warning code 1 can hide a failure, because sudo and many other programs fail with 1"
        yield Advice(KEY, text, ("use the program's own warning codes; for borg, set BORG_EXIT_CODES=modern",))
    if stopped := [code for code in codes if code in STOPPED_EXIT_CODES]:
        yield Advice(KEY, f"the warning code {stopped[0]} usually means that a timeout or a signal ended the command")
    if 0 not in job.success_exit_codes + codes:
        yield Advice(KEY, "the exit code 0 is a failure, because the success codes do not include it")
    yield from _misplaced(_script(job), codes)


def _misplaced(script: str, codes: Sequence[int]) -> Iterator[Advice]:
    parts = re.split(r"(&&|\|\||[;&\n])", script + "\n")
    steps = [(text.strip(), end) for text, end in zip(parts[::2], parts[1::2], strict=False) if text.strip()]
    pipes = [pipe for text, _ in steps for pipe in pairwise(text.split("|"))]
    readers = [reader for source, reader in pipes if _program(source) not in HARMLESS_SOURCES]
    early = list(_early_exits(steps, has_pipefail="pipefail" in script))
    if program := _backup(readers, codes):
        text = f"a warning of {program} hides a failure earlier in the pipe, even with pipefail"
        remedy = "remove the warning code, or write the input to a file first"
        yield Advice(KEY, f"{text}, so an empty backup can succeed", (remedy,))
    if found := BACKUP_THEN_MORE.search(script):
        text = f"after a warning of {found[1]}, the run succeeds without the commands after &&"
        yield Advice(KEY, text, ("move them to a child job",))
    elif program := _backup(early, codes):
        text = f"after a warning of {program}, set -e ends the script, and the run succeeds without the later steps"
        yield Advice(KEY, text, ("move them to a child job",))
    if (readers or early) and not BACKUP.search(script):  # it is unknown which program uses the code
        text = "a warning code is safe only on the last step, outside a pipe; elsewhere it can hide a failure"
        yield Advice(KEY, text, level="hint")


def _script(job: Job) -> str:
    """The job's shell script without quotations and comments. The options of its shell become a `set` command."""
    script = job.command[:COMMAND_CHARS_MAX]
    if script.startswith("#!"):
        shell = SHELL_SCRIPT.match(script)
        script = f"set {script[shell.end() :]}" if shell else ""
    else:
        script = _nested_script(script) or (script if job.shell else "")
    plain = NOT_COMMANDS.sub(lambda match: " " if match[0].startswith(("#", "\\\n")) else "_", script)
    return re.sub(r"\|&?\s*", "|", plain)  # a pipe can continue on the next line


def _nested_script(command: str) -> str:
    """`set OPTIONS; SCRIPT` for `bash OPTIONS -c SCRIPT`, and "" for any other command."""
    try:
        shell, *options, script = shlex.split(split_sudo(command)[1])
    except ValueError:
        return ""
    is_nested = SHELL.fullmatch(shell) and options and re.fullmatch(r"-\w*c\w*", options[-1])
    return f"set {' '.join(options)}; {script}" if is_nested else ""


def _early_exits(steps: Sequence[tuple[str, str]], *, has_pipefail: bool) -> Iterator[str]:
    """The commands at which `set -e` can end a script with work left. A step is a pipeline and its terminator."""
    exits = False
    for at, (text, end) in enumerate(steps):
        if _program(text) == "set":
            exits = signs[-1] == "-" if (signs := ERREXIT.findall(text)) else exits
        elif exits and end in {";", "\n"} and _has_work(steps[at + 1 : at + 1 + LOOKAHEAD_STEPS]):
            yield from text.split("|")[0 if has_pipefail else -1 :]


def _has_work(steps: Sequence[tuple[str, str]]) -> bool:
    """Whether the next step does some work, or repeats a loop. The end of a branch or a function is not followed."""
    for text, _ in steps:
        if text.split()[0] in {"then", "do", "else", "elif", "}", "exit"}:
            return False
        if text not in {"fi", ")"} and (_program(text) not in HARMLESS_SOURCES or ">" in text or "|" in text):
            return True
    return False


def _backup(commands: Sequence[str], codes: Sequence[int]) -> str:
    """The first backup program among the commands that warns with one of the codes, or ""."""
    for command in commands:
        found = BACKUP.search(command)
        if found and _program(command) in {found[1], *WRAPPERS} and WARNING_CODES[found[1]].intersection(codes):
            return found[1]
    return ""


def _program(command: str) -> str:
    words = split_sudo(BEFORE_PROGRAM.sub("", command, count=1))[1].split()
    return words[0].rpartition("/")[2] if words else ""
