"""Finds the crontab commands whose exit code is not 0 in normal operation, and those that never exit.

cron ignores both, but here the run fails, or the job becomes overdue.
"""

from __future__ import annotations

import getopt
import re
import shlex
from itertools import pairwise
from typing import NamedTuple

from meshcron.service.advice.commands import NESTED_SHELL, NOT_COMMANDS, split_sudo
from meshcron.text.cron.crontab import COMMAND_BYTES_MAX
from meshcron.text.cron.crontab_schedules import DAYS, FIELDS

NESTING_MAX = 5
"""How many groups and conditions inside each other are searched. A search takes quadratic time, in the event loop."""

BRACKET = re.compile(
    r"(?P<open>[({]|\[\[(?=\s)|(?:^|(?<=[;&|({])|(?<=\bthen)|(?<=\belse)|(?<=\bdo))\s*+(?:if|for|while|until)(?=\s))"
    r"|[)}]|(?<=\s)\]\]|(?<=[;&])\s*+(?:fi|done)\b"
)
"""The start or the end of a compound command."""

CONDITION = re.compile(
    r"!\s|\[\[\s|\(\(|(?:\S*/)?(?:\[|test|expr|[ef]?grep|pgrep|pidof|ping|mountpoint|findmnt|on_ac_power"
    r"|systemctl\s.*\bis-active)(?!\S)"
)
"""Commands whose exit code is an answer, and not the result of some work."""

ALWAYS_TRUE = re.compile(
    r"""(?:test|\[\[?)\s+(?:-x\s+(?:"[^"]*"|\S+)(?:\s+-a\s+-x\s+\S+)*|"?\$\?"?\s+(?:-eq|==?)\s+"?0"?)(?:\s+\]\]?)?$"""
    r"|(?:command\s+-v|which|type|hash)\s"
)
"""Conditions that are false only if something is wrong: a program is installed, or the last command has succeeded."""

FILE_EXISTS = re.compile(r"(?:test|\[\[?)\s+-[efr]\s+(\S+)(?:\s+\]\]?)?")
INTERPRETER = r"(?:(?:\.|source|(?:\S*/)?(?:(?:ba)?sh|php|perl|python3?))\s+)?"
PREPARATION = re.compile(r"(?:cd|\.|source|export|umask|sleep)\s|\w+=\S*$")

BASH_ONLY = re.compile(r"\[\[|^\(\(|(?<=\s)==(?=\s)")

_DATE = r"""(?:test|\[\[?)\s+"?(?:\$\(|`)(?:\S*/)?date\s+['"]?\+\\?%{}['"]?[)`]"?\s+{}(?:\s+\]\]?)?"""
FIRST_WEEK = re.compile(_DATE.format("[-_]?[de]", "(?:-le 0?7|-lt 0?8)"))
WEEKDAY = re.compile(_DATE.format("([uwa])", r"""(?:-eq|==?)\s+['"]?(\w+)['"]?"""))

FLOCK = re.compile(r"(?<![^\s/])flock\s")
FLOCK_OPTIONS = "sexnoFuw:E:"
FLOCK_LONG_OPTIONS = "shared exclusive nb nonblocking close no-fork verbose wait= timeout= conflict-exit-code=".split()
BRIEF_WAIT = re.compile(r"[0-5]?\d?(?:\.\d*)?")
"""Less than a minute, in seconds. With a longer timeout, flock is meant to get its lock."""

OR_FAIL = re.compile(r"exit(?:\s+[1-9]\d*)?")
FILTER = re.compile(r"(?:\S*/)?[ef]?grep\s+(?:-\w+\s+)*?(?:-\w*v|--invert-match)")

PROCESS_SEARCH = re.compile(r"(?:\S*/)?(?:pgrep|pidof)\s")
IF_NOT = re.compile(r"\s*if\s+!\s+([^;]+);\s*then\s(.*[;&])\s*fi\s*")
REDIRECTION = re.compile(r"(?:\d|&)?>[>&]?\s*\S+")
RETURNS_AT_ONCE = re.compile(
    r"(?:\S*/)?(?:systemctl|systemd-run|service|rc-service|start-stop-daemon|daemon|daemonize|supervisorctl|screen|tmux"
    r"|echo|printf|logger|mail|curl|wget|rm|touch)\s|/etc/(?:init|rc)\.d/"
    r"|.*\s(?:start|restart|-d|--daemon|--daemonize|--background|--detach|--fork)(?!\S)"
    r"|(?:.*[\s/])?(?:(?:auto)?ssh|setsid)\s(?:.*\s)?-[A-Za-z]*f"
)
"""Commands that start a service or a daemon in the background, or that only report or clean up."""

FOREGROUND = re.compile(
    r"\s(?:--foreground|--no-?daemon|--no-?detach|--no-?fork)(?!\S)|\b(?:auto)?ssh\s(?:.*\s)?-[A-Za-z]*N"
)
"""Arguments that only a command that runs forever has."""


class Command(NamedTuple):
    """A pipeline in a shell script."""

    operator: str
    """What precedes it: `&&`, `||`, `&`, or `;`, which also stands for the start of the script."""
    start: int
    text: str
    outline: str
    """The text, with `_` for each character of a quotation or inside a compound command."""

    @property
    def end(self) -> int:
        """The offset of its end in the script."""
        return self.start + len(self.text)

    @property
    def last_stage(self) -> str:
        """The command whose exit code counts."""
        return self.text[self.outline.rfind("|") + 1 :].lstrip()


class Guarded(NamedTuple):
    """A script that ends with `CONDITION && WORK`."""

    condition: str
    with_if: str
    """The script rewritten with `if`, so that it exits with 0 when the condition is false."""
    needs_bash: str = ""
    """The syntax in the condition that a POSIX shell rejects, unless the script itself starts bash."""


def guarded(script: str, depth: int = 0) -> Guarded | None:
    """The condition that makes a script fail when it has nothing to do.

    A condition after some work, as in `dump && [ -s FILE ] && upload`, checks that work, and does not count.
    """
    chain = _last_chain(script) if depth < NESTING_MAX else []
    first = _last_after(chain, "||")
    at = first
    while at < len(chain) - 1 and _is_preparation(chain[at], chain[at + 1 :]):
        at += 1
    work = at
    while work < len(chain) - 1 and _is_condition(chain[work]):
        work += 1
    if work == at:
        return _guarded_inside(script, chain[-1], depth) if at == len(chain) - 1 else None
    start, end = chain[0 if at == first else at].start, chain[-1].end
    condition, body = script[start : chain[work - 1].end], script[chain[work].start : end]
    if inner := guarded(body, depth + 1):
        body = inner.with_if
    bash_only = BASH_ONLY.search(condition)
    needs_bash = bash_only[0] if bash_only else inner.needs_bash if inner else ""
    return Guarded(condition, f"{script[:start]}if {condition}; then {body}; fi{script[end:]}", needs_bash)


def _guarded_inside(script: str, last: Command, depth: int) -> Guarded | None:
    start, end = _inside(last)
    if not (found := guarded(script[start:end], depth + 1)):
        return None
    is_bash = "bash " in script[last.start : start]
    return Guarded(found.condition, script[:start] + found.with_if + script[end:], "" if is_bash else found.needs_bash)


def _is_condition(command: Command) -> bool:
    return bool(CONDITION.match(command.text if command.text.startswith("!") else split_sudo(command.last_stage)[1]))


def _is_preparation(command: Command, later: list[Command]) -> bool:
    """Whether a command only prepares the later ones, or checks that their program exists."""
    if exists := FILE_EXISTS.fullmatch(command.text):
        return any(
            re.match(rf"{INTERPRETER}{re.escape(exists[1])}(?!\S)", later_command.text) for later_command in later
        )
    return bool(PREPARATION.match(command.outline) or ALWAYS_TRUE.match(command.text))


def as_first_weekday(schedule: str, script: str) -> tuple[str, str] | None:
    """The schedule with `SUN#1` or the like and the script without its condition, if together they mean that."""
    chain, fields = _last_chain(script), schedule.split()
    is_whole = len(chain) > 1 and not chain[0].start and all(command.operator == "&&" for command in chain[1:])
    if not is_whole or len(fields) != len(FIELDS):
        return None
    minute, hour, day, month, weekday = fields
    if day == "*" and FIRST_WEEK.fullmatch(chain[0].text):
        name = _weekday(weekday)
    elif (day, weekday) == ("1-7", "*") and (test := WEEKDAY.fullmatch(chain[0].text)):
        name = "" if test.groups() in {("u", "0"), ("w", "7")} else _weekday(test[2])  # date never prints these
    else:
        return None
    work = script[chain[1].start :]
    return (f"{minute} {hour} * {month} {name}#1", work) if name and not guarded(work) else None


def _weekday(text: str) -> str:
    """The name of the day that a field selects; "" unless it selects exactly one."""
    name = DAYS[int(text) % len(DAYS)] if re.fullmatch("0?[0-7]", text) else text.lower()
    return name.upper() if name in DAYS else ""


def busy_lock(script: str, depth: int = 0) -> str:
    """The file or descriptor of a lock that makes a script fail while another process holds it, or ""."""
    commands, chain = _commands(script), _last_chain(script)
    if not chain or depth >= NESTING_MAX:
        return ""
    first = _last_after(chain, "||")
    deciding = chain[first:] + [
        command for command, after in pairwise(commands) if after.operator == "||" and OR_FAIL.fullmatch(after.text)
    ]
    start, end = _inside(chain[-1])
    return next(filter(None, map(_lock_without_wait, deciding)), "") or busy_lock(script[start:end], depth + 1)


def _lock_without_wait(command: Command) -> str:
    if not (flock := FLOCK.search(command.outline, command.outline.rfind("|") + 1)):
        return ""
    try:
        found, rest = getopt.getopt(shlex.split(command.text[flock.end() :]), FLOCK_OPTIONS, FLOCK_LONG_OPTIONS)
    except ValueError, getopt.GetoptError:
        return ""
    options = dict(found)
    timeouts = [options[name] for name in ("-w", "--wait", "--timeout") if name in options]
    gives_up = options.keys() & {"-n", "--nb", "--nonblocking"} or any(map(BRIEF_WAIT.fullmatch, timeouts))
    is_harmless = options.keys() & {"-s", "--shared"} or "0" in {options.get("-E"), options.get("--conflict-exit-code")}
    return rest[0] if rest and gives_up and not is_harmless else ""


def ends_with_filter(script: str) -> bool:
    """Whether a script ends with `| grep -v`, which fails if no line remains."""
    chain = _last_chain(script)
    return bool(chain and "|" in chain[-1].outline and FILTER.match(chain[-1].last_stage))


def keeps_alive(script: str, depth: int = 0) -> bool:
    """Whether a script starts a daemon unless it is running, and then lasts as long as the daemon."""
    if "\n" in script.strip() or len(script) > COMMAND_BYTES_MAX or depth >= NESTING_MAX:
        return False
    if negated := IF_NOT.fullmatch(script):
        script = f"{negated[1]} || {{ {negated[2]} }}"
    if not (chain := _last_chain(script)):
        return False
    last = chain[-1]
    for check, following in pairwise(chain):
        is_negated = check.text.startswith("!")
        if following.operator == ("&&" if is_negated else "||"):
            name = _searched_process(check.text.removeprefix("!").lstrip())
            if name and name in (command := _foreground_command(last)) and not RETURNS_AT_ONCE.match(command):
                return True
    if FLOCK.search(last.outline) and FOREGROUND.search(last.text) and not RETURNS_AT_ONCE.match(last.text):
        return True
    start, end = _inside(last)
    return keeps_alive(script[start:end], depth + 1)


def _searched_process(command: str) -> str:
    """The longest word of the name that `pgrep` or `pidof` looks for; "" for any other command."""
    command = split_sudo(command)[1]
    if not PROCESS_SEARCH.match(command):
        return ""
    try:
        names = [word for word in shlex.split(REDIRECTION.sub("", command))[1:] if not word.startswith("-")]
    except ValueError:
        return ""
    plain = re.sub(r"[][]", "", "".join(names[-1:]))  # as in [d]aemon
    return max(re.findall(r"\w+", plain), key=len, default="")


def _foreground_command(command: Command) -> str:
    """The innermost last command of a group, without `sudo` and redirections; "" if it runs in the background."""
    for _ in range(NESTING_MAX):
        start, end = _inside(command)
        if start == end:
            sudo, text = split_sudo(command.text)
            return "" if {"-b", "--background"} & set(sudo.split()) else REDIRECTION.sub("", text)
        if not (chain := _last_chain(command.text[start - command.start : end - command.start])):
            break
        command = chain[-1]
    return ""


def _inside(command: Command) -> tuple[int, int]:
    """The offsets of the script in `( )`, `{ }` or `sh -c ' '`; an empty range if the command is none of these."""
    found = re.match(r"[({](_*)[)}]", command.outline) or NESTED_SHELL.match(command.text)
    if not found or "|" in command.outline:
        return 0, 0
    return command.start + found.start(1), command.start + found.end(1)


def _last_chain(script: str) -> list[Command]:
    """The commands, joined by `&&` and `||`, that decide the exit code; none if they run in the background."""
    commands = _commands(script)
    if not commands or script[commands[-1].end :].lstrip().startswith("&"):
        return []
    return commands[_last_after(commands, ";", "&") :]


def _last_after(commands: list[Command], *operators: str) -> int:
    """The index of the last command that follows one of these operators, or 0."""
    return max((at for at, command in enumerate(commands) if command.operator in operators), default=0)


def _commands(script: str) -> list[Command]:
    outline = _outline(script) if len(script) <= COMMAND_BYTES_MAX else ""
    found, start = [], 0
    parts = [";", *re.split(r"(&&|\|\||;|(?<!\|)&)", outline)]
    for at in range(1, len(parts), 2):
        part = parts[at]
        if stripped := part.strip():
            offset = start + len(part) - len(part.lstrip())
            found.append(Command(parts[at - 1], offset, script[offset : offset + len(stripped)], stripped))
        start += len(part) + len("".join(parts[at + 1 : at + 2]))
    return found


def _outline(script: str) -> str:
    """A script of the same length with only the outermost operators; "" if its brackets do not match."""
    plain = NOT_COMMANDS.sub(lambda match: (" " if match[0].startswith("#") else "_") * len(match[0]), script)
    outline, opened = plain, []
    for bracket in BRACKET.finditer(plain):
        if bracket["open"]:
            opened.append(bracket.end())
        elif not opened:
            return ""
        elif len(opened) == 1:
            start, end = opened.pop(), bracket.start()
            outline = outline[:start] + "_" * (end - start) + outline[end:]
        else:
            opened.pop()
    return "" if opened else outline
