"""Turns a usage error into one line. For a typo, or a name from another program, it suggests our spelling.

Users follow suggestions, so a name that merely looks similar gets none: `--node` does not mean `--one`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from difflib import get_close_matches

import click

from meshcron.cli.base.common_options import COMMON_OPTIONS
from meshcron.cli.base.failures import one_line
from meshcron.cli.base.groups import SYNONYMS

SIMILARITY_MIN = 0.8
"""The ratio of difflib from which a name counts as a typo. `restart` and `restore` have 0.71."""

PREFIX_LETTERS_MIN = 3
"""The length of the shortest abbreviation, such as `ack`."""

EQUIVALENTS = (
    ("add", "create, new"),
    ("set", "add, create, new, change, update, modify, patch"),
    ("ls", "jobs, job, get, show"),
    ("rm", "del, revoke"),
    ("rename", "mv, move"),
    ("show", "info, cat, inspect, describe, view"),
    ("run", "start, trigger"),
    ("kill", "cancel"),
    ("pause", "suspend"),
    ("resume", "continue"),
    ("disable", "mask"),
    ("enable", "unmask"),
    ("history", "runs, executions, events"),
    ("members", "node, nodes, agents, hosts, machines"),
    ("tag", "label"),
    ("install", "init, setup"),
    ("--on", "--node, --nodes, --host, --hosts, --hostname, --machine, --on-host, --on-node"),
    ("--json", "-o json, --output json, --format json"),
    ("--wide", "-o wide, --output wide"),
    ("--problems", "--failed"),
    ("--status", "--state"),
    ("--env", "-e, --environment, --setenv"),
    ("--user", "-u, --uid"),
    ("--cwd", "-w, --workdir, --working-directory, --dir"),
    ("--tz", "--zone, --timezone, --time-zone"),
    ("--tag", "--selector"),
    ("--retries", "--retry"),
    ("--parent", "--after, --depends-on"),
    ("--owner-email", "--mailto, --mail, --email"),
    ("--body", "--data"),
    ("--schedule", "--cron"),
    ("--run-now", "--now"),
    ("--count", "--limit, --tail, --lines"),
    ("--yes", "-y"),
)
"""A name of ours, and what other programs call it. The first row applies whose name the command or group has."""

ADD_USAGE = "meshcron add NAME SCHEDULE -- COMMAND"

BY_COMMAND: dict[str, dict[str, tuple[str, ...]]] = {
    "": {
        "help": ("meshcron COMMAND --help",),
        "version, -v, -V": ("meshcron --version",),
        "-l, crontab -l, get jobs, get cronjobs, list-timers, list-units, list-jobs": ("meshcron ls",),
        "-e, crontab -e": ("meshcron edit NAME", ADD_USAGE),
        "-r, crontab -r": ("meshcron rm NAME",),
        "crontab": ("meshcron ls", "meshcron import crontab"),
        "ps": ("meshcron ls", "meshcron history --status running"),
        "--failed": ("meshcron ls --status failed",),
        "get node, get nodes, describe node": ("meshcron members",),
        "get secret, get secrets": ("meshcron secret ls",),
        "create secret": ("meshcron secret set NAME",),
        "get job, describe job, describe cronjob": ("meshcron show NAME",),
        "create job, create cronjob": (ADD_USAGE,),
        "stop": ("kill", "disable"),
        "info": ("meshcron status", "meshcron show NAME"),
        "restart": ("meshcron run NAME", "meshcron service restart"),
        "revert, undo, rollback": ("meshcron changes --revert ID",),
        "drain": ("meshcron pause --on MACHINE --wait",),
        "cordon": ("meshcron pause --on MACHINE",),
        "uncordon": ("meshcron resume --on MACHINE",),
    },
    "add": {
        "--name, --schedule, --cron, --command, --cmd": (ADD_USAGE,),
        "--every, --interval": ("meshcron add NAME '@every 5m' -- COMMAND",),
        "--once, --at": ("meshcron add NAME '@at TIME' -- COMMAND",),
    },
    "set": {
        "--command, --cmd": ("meshcron set NAME -- COMMAND",),
        "--name": ("meshcron rename OLD NEW",),
        "--every, --interval": ("--schedule '@every 5m'",),
        "--once, --at": ("--schedule '@at TIME'",),
    },
    "ls": {"--failed": ("--status failed",), "-o yaml": ("meshcron export",)},
    "show": {"-o yaml": ("meshcron export NAME",)},
    "run": {"-f, --follow": ("--wait",)},
    "output": {"-n, --tail, --lines": ("meshcron output NAME | tail",), "-u, --unit": ("meshcron output NAME",)},
    "import": {"-": ("meshcron import crontab -",)},
    "notify add": {"--host, --hostname": ("--server",), "--node, --nodes, --hosts, --machine": ()},  # --on takes events
}
"""For each command: what a user may type there, and the suggestions. These take precedence over EQUIVALENTS."""


def usage_line(error: click.UsageError, args: Sequence[str]) -> str:
    """A usage error as one line, with a suggestion and a pointer to the help. `args` is the whole command line."""
    ctx, message = error.ctx, _sentence(error.format_message())
    if isinstance(error, click.BadOptionUsage) and error.option_name == "--one":
        message += _question(["--on"])
    if ctx is None:
        return one_line(f'{message}; see "meshcron --help"')
    if isinstance(error, click.exceptions.NoSuchOption):
        meant = _suggestions(ctx, error.option_name, args, _options(ctx, ctx.command))
        message = f'unknown option "{error.option_name}"{_question(meant)}'
        takes_command = any(param.name == "command" for param in ctx.command.params)
        if takes_command and "--" not in args:  # as in `add db @daily pg_dump --host db1`
            message += " If it belongs to the command, " if meant else "; "
            message += "put -- before the command to run"
    elif isinstance(error, click.exceptions.NoSuchCommand):
        meant = _suggestions(ctx, error.command_name, args, _commands(ctx))
        message = f'unknown command "{error.command_name}"{_question(meant)}'
    elif _path(ctx) == "status" and message.startswith("got unexpected extra argument"):
        message += _question(["meshcron show NAME"])
    return one_line(f'{message}; see "{ctx.command_path} --help"')


def _suggestions(ctx: click.Context, typed: str, args: Sequence[str], known: Sequence[str]) -> Sequence[str]:
    """What the user may mean by an unknown name. `known` has the names that are valid in its place."""
    for words in (f"{typed} {_next_argument(typed, args)}", typed):
        for names, meant in BY_COMMAND.get(_path(ctx), {}).items():
            if words in names.split(", "):
                return meant
        for ours, names in EQUIVALENTS:
            if words in names.split(", ") and ours in known:
                return [ours]
    if _path(ctx) == "edit" and _is_option_of_set(ctx, typed):
        return [f"meshcron set NAME {typed}"]
    return _corrections(typed, known)


def _is_option_of_set(ctx: click.Context, typed: str) -> bool:
    root = ctx.find_root().command
    command = root.get_command(ctx, "set") if isinstance(root, click.Group) else None
    return command is not None and typed in _options(ctx, command)


def _corrections(typed: str, known: Iterable[str]) -> list[str]:
    """The name of which `typed` is a typo or the only abbreviation, if there is one.

    The first letter must match, because a prefix can reverse the meaning, as in `undelete` or `--no-standalone`.
    """
    word = typed.lstrip("-").lower()
    if len(word) < 2:
        return []
    names = {name.lstrip("-"): name for name in known if name.lstrip("-").startswith(word[0])}
    transposed = [name for name in names if sorted(name) == sorted(word)]
    similar = get_close_matches(word, names, n=1, cutoff=SIMILARITY_MIN)
    completed = [name for name in names if name.startswith(word) and len(word) >= PREFIX_LETTERS_MIN]
    found = transposed or similar or completed
    return [names[found[0]]] if len(found) == 1 else []


def _next_argument(typed: str, args: Sequence[str]) -> str:
    """What follows a name: `json` in `-o json` and in `--output=json`."""
    words = [word for arg in args for word in arg.split("=", 1)]
    return words[words.index(typed) + 1] if typed in words[:-1] else ""


def _path(ctx: click.Context) -> str:
    """The name of a command, such as `notify add`, also if the user typed a synonym."""
    return f"{_path(ctx.parent)} {ctx.command.name}".strip() if ctx.parent else ""


def _options(ctx: click.Context, command: click.Command) -> list[str]:
    options = [param for param in command.get_params(ctx) if isinstance(param, click.Option)]
    names = [name for option in options for name in (*option.opts, *option.secondary_opts)]
    return [*names, *COMMON_OPTIONS] if isinstance(command, click.Group) else names


def _commands(ctx: click.Context) -> list[str]:
    names = ctx.command.list_commands(ctx) if isinstance(ctx.command, click.Group) else []
    return [*names, *(name for same in SYNONYMS if set(same) & set(names) for name in same)]


def _question(suggestions: Sequence[str]) -> str:
    quoted = " or ".join(f'"{suggestion}"' for suggestion in suggestions)
    return f", did you mean {quoted}?" if quoted else ""


def _sentence(message: str) -> str:
    """Convert a click message to our style: lower case, no period, double quotes."""
    clause = message.strip().removesuffix(".").replace("'", '"')
    return clause[:1].lower() + clause[1:]
