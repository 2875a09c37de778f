"""The settings of a job as options of `add` and `set`, each named for the field that it sets."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Mapping
from typing import Any

import click

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import NO_AGENT, USAGE, Failure
from meshcron.cli.base.inputs import STDIN, read_input, too_large
from meshcron.cli.base.options import pair, secret_forms
from meshcron.cli.base.screen import Screen
from meshcron.cli.base.times import instant, local_zone
from meshcron.cli.jobs.jobs import WITHOUT_ZONE
from meshcron.cli.jobs.notify_option import NOTIFY
from meshcron.cli.jobs.request_options import REQUEST
from meshcron.domain.model import JOB_BYTES_MAX, on_one_agent
from meshcron.errors import MeshcronError

OS_FACT = "meshcron.os"
"""A tag that every agent has by itself. With a count it selects one agent of the cluster."""

NAME_FACT = "meshcron.host"
"""The tag with an agent's name."""


ZONE_VARIABLE = "MESHCRON_JOB_TIMEZONE"

WORDS = {
    "concurrency": ("allow", "forbid", "queue", "replace"),
    "catch_up": ("skip", "latest", "all"),
    "on_lost": ("lost", "rerun"),
    "retry_on": ("same", "other"),
    "when": ("success", "failure", "always"),
}
"""Fields that hold one of a few words (model.Job)."""


def _text(flag: str, field: str, metavar: str, help_: str) -> Callable[..., Any]:
    return click.option(flag, field, metavar=metavar, help=help_)


def _word(flag: str, field: str, help_: str) -> Callable[..., Any]:
    return click.option(flag, field, type=click.Choice(WORDS[field]), help=help_)


def _count(flag: str, field: str, help_: str) -> Callable[..., Any]:
    return click.option(flag, field, metavar="N", type=int, help=help_)


def _pairs(flag: str, field: str, metavar: str, help_: str) -> Callable[..., Any]:
    return click.option(flag, field, metavar=metavar, multiple=True, callback=pair, help=f"{help_} (repeatable).")


FIELDS = (
    _pairs("--tag", "tags", "K=V[:N]", "Run on agents with this tag, on at most N of them"),
    click.option(
        *("--tz", "--timezone", "timezone"),
        metavar="ZONE",
        help="Time zone of the schedule, such as Europe/Berlin (UTC); local = that of the terminal.",
    ),
    _word("--concurrency", "concurrency", "What a tick does while the job is still running."),
    _text("--lock", "lock", "NAME", "Never run together with jobs that have the same lock."),
    _text("--timeout", "timeout", "TIME", "Kill a run that takes longer, such as 10m."),
    _count("--retries", "retries", "Attempts after a failed one."),
    _text("--retry-delay", "retry_delay", "TIME", "Pause before another attempt."),
    click.option("--retry-backoff", type=float, metavar="X", help="Multiply the pause by this after each attempt."),
    _word("--retry-on", "retry_on", "Which agent takes another attempt."),
    _text("--user", "run_as_user", "USER", "Run as this user (the agent's --run-as must allow it)."),
    _pairs("--env", "env", "K=V", "Add to the environment"),
    click.option(
        "--secret",
        "secrets",
        metavar="NAME[:file]",
        multiple=True,
        callback=secret_forms,
        help="Give it a secret as the variable NAME, or as a file whose path NAME holds (repeatable).",
    ),
    click.option(
        "--parameter",
        "parameters",
        metavar="NAME",
        multiple=True,
        help="A variable that operators may set (repeatable).",
    ),
    _text("--cwd", "cwd", "DIR", "Run in this folder."),
    _text("--umask", "umask", "MASK", "Umask of the command; 022 lets all users read its files (077)."),
    _word("--catch-up", "catch_up", "What happens to ticks that were missed."),
    _text("--start-deadline", "start_deadline", "TIME", "Skip what could not start within this time (1h)."),
    _word("--on-lost", "on_lost", "What happens to a run whose result is unknown."),
    _text("--owner", "owner", "NAME", "Whose job it is."),
    _text("--owner-email", "owner_email", "MAIL", "Where notifications go."),
    NOTIFY,
    _text("--display-name", "displayname", "TEXT", "The name to display."),
    _pairs("--meta", "metadata", "K=V", "A note to search by"),
    click.option("--parent", "parent_jobs", metavar="NAME", multiple=True, help="Run after this job (repeatable)."),
    _word("--when", "when", "Which results of the parents start this job."),
    click.option("--success-code", "success_exit_codes", type=int, multiple=True, help="Exit code of success (0)."),
    _count("--nice", "nice", "Added to the niceness that the agent was started with, 0 to 19."),
    click.option(
        "--blackout", multiple=True, metavar="WINDOW", help='Not in this window, as "Mon-Fri 08:00-18:00" (repeatable).'
    ),
    click.option("--skip", multiple=True, metavar="CALENDAR", help="Not on the days of this calendar (repeatable)."),
    _count("--weeks", "weeks", "Only every N-th week, counted from --starts-at."),
    _text("--jitter", "jitter", "TIME", "Start each tick later, by up to this time."),
    _text("--starts-at", "starts_at", "TIME", "No tick before: tomorrow, 2030-01-31, or 30d from now."),
    _text("--expires-at", "expires_at", "TIME", "No tick after this time."),
    click.option("--ephemeral/--no-ephemeral", default=None, help="Remove the job after its first success."),
    click.option("--disabled/--enabled", default=None, help="Do not let it run on its schedule yet."),
    click.option(
        "--shell/--no-shell", default=None, help="Run it by /bin/sh (default), or split it and run it as it is."
    ),
)
"""The options whose value goes into the job as it is; the agent checks it and names the field."""


PAYLOAD = click.option(
    "--payload-file", metavar="FILE", help="Text for the standard input of the command; - reads it now."
)
AGENT = click.option("--agent", metavar="NAME", help="Run on this agent only; short for --tag meshcron.host=NAME.")
ONE = click.option("--one/--all", "one", default=None, help="Run on one agent, or on every agent that matches.")


def settings(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command every option that sets something of a job."""
    for option in reversed((*FIELDS, AGENT, PAYLOAD, ONE, *REQUEST)):
        command = option(command)
    return command


def given_fields(fields: Mapping[str, Any], payload_file: str | None, screen: Screen) -> dict[str, Any]:
    """The fields of the options that were given, as the API takes them. Times are those of the screen's zone."""
    given = {key: value for key, value in fields.items() if value not in (None, (), {})}
    if agent := given.pop("agent", None):
        given["tags"] = given.get("tags", {}) | {NAME_FACT: agent}
    if "timezone" in given:
        given["timezone"] = named_zone(given["timezone"], os.environ)
    for field, option in (("starts_at", "--starts-at"), ("expires_at", "--expires-at")):
        if given.get(field):
            given[field] = instant(option, given[field], screen.now_us, ahead=True, utc=screen.utc)
    return given if payload_file is None else given | {"payload": _payload(payload_file)}


def default_zone(schedule: str, environment: Mapping[str, str]) -> str:
    """The time zone that this machine's configuration gives a new job, "" for UTC or where the schedule names one."""
    if "TZ=" in schedule or schedule.lower().startswith(WITHOUT_ZONE):
        return ""
    from meshcron import config  # noqa: PLC0415 - as in local.data_dir

    variables = {name: value for name, value in environment.items() if name in {"MESHCRON_CONFIG", ZONE_VARIABLE}}
    try:
        zone = config.load({}, variables, config.config_files({}, variables)).job_timezone
    except MeshcronError:  # it may be readable for the agent's user only; the answer names the zone in any case
        return ""
    return named_zone(zone, environment)


def named_zone(zone: str, environment: Mapping[str, str]) -> str:
    """The name of a time zone, with `local` resolved. Raises Failure if the zone of the terminal has no name."""
    if zone != "local":
        return zone
    if not (here := local_zone(environment)):
        raise Failure("the time zone of this terminal has no name. Try: --tz Europe/Berlin", USAGE)
    return here


def command_line(words: tuple[str, ...]) -> str:
    """The words after `--` as one command. A single word stays unchanged, and several words are quoted."""
    if not words:
        raise click.UsageError("the command is missing; put it at the end, after --", click.get_current_context())
    command = words[0] if len(words) == 1 else shlex.join(words)
    if len(command.encode(errors="replace")) > JOB_BYTES_MAX:
        raise too_large("command", JOB_BYTES_MAX, "a job")
    return command


def _payload(file: str) -> str:
    try:
        text = read_input(file, JOB_BYTES_MAX, "a job with its payload").decode()
        return text if file == STDIN else text.replace("\r\n", "\n").replace("\r", "\n")
    except OSError as error:
        raise Failure(f"cannot read {file} ({error.strerror}); name another --payload-file", USAGE) from None
    except UnicodeDecodeError:
        raise Failure(f"{file} is not text in UTF-8; a payload is text", USAGE) from None


def one_of(client: Client, tags: dict[str, str]) -> dict[str, str]:
    """The tags, narrowed to one agent."""
    members = [] if tags else client.get(url_path("members"))
    narrowed = on_one_agent(tags, [str(each["facts"][OS_FACT]) for each in members if OS_FACT in each["facts"]])
    if not narrowed:
        raise Failure("no agent has reported its operating system yet; try again, or name a --tag", NO_AGENT)
    return narrowed
