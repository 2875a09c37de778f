"""The `set` command."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from typing import Any

import click

from meshcron.cli.base.client import Client, url_path
from meshcron.cli.base.failures import USAGE, ApiFailure, Failure, did_you_mean, nearest, one_line
from meshcron.cli.base.long_help import LongHelp
from meshcron.cli.base.options import NAME, with_client, with_screen
from meshcron.cli.base.screen import Screen
from meshcron.cli.jobs import start_deadline
from meshcron.cli.jobs.add import HOLDS_FROM
from meshcron.cli.jobs.containers import NOT_ALL, resolved
from meshcron.cli.jobs.imported_shell import command_changes
from meshcron.cli.jobs.job_options import (
    COMMON_SETTINGS,
    ONE_TAKES_NO_NAME,
    check_agent_supports,
    command_line,
    given_fields,
    one_of,
    option,
    refuse_late_event,
    refuse_other_count,
    refuse_unquoted_pipe,
    settings,
    with_options,
)
from meshcron.cli.jobs.job_times import LIMITS, exact_times, zone_after
from meshcron.cli.jobs.jobs import Job, get_job, is_monitor, with_nearest
from meshcron.cli.jobs.request_options import PREFIX, refuse_command, request_fields, take_request, without_request
from meshcron.cli.jobs.saved import WITH_HINTS, print_saved, warn
from meshcron.cli.jobs.typed_schedule import (
    day_rule,
    refuse_command_in,
    reject_informal,
    reject_unquoted,
)
from meshcron.domain.job_fields import ALL_FIELDS
from meshcron.domain.model import HOST_TAG, OS_TAG
from meshcron.domain.standalone import NOT_POSSIBLE

EXAMPLES = """\
meshcron set backup --schedule '30 2 * * *' --tz Europe/Berlin --on nas
meshcron set backup --timeout 3h --clear tz --clear env.DEBUG
meshcron set backup -- bash -o pipefail -c \\
    'pg_dumpall | zstd >/srv/db.new && mv /srv/db.new /srv/db.zst'
"""

COMMON = {
    "--schedule": "When the job runs.",
    **COMMON_SETTINGS,
    "--tz": "The time zone of the schedule.",
    "--clear": "Reset an option to its default.",
}
"""The options with which the help begins."""

COMMAND = "meshcron.command"
"""The key in click's context for the arguments after `--`."""

TYPED = "meshcron.typed"
"""The key in click's context for all arguments."""


class AfterDashes(LongHelp):
    """A click command that accepts a job's command only after `--`. An extra argument before `--` is an error."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move the arguments after `--` into the context."""
        refuse_unquoted_pipe(args)
        ctx.meta[TYPED] = tuple(args)
        if "--" in args:
            at = args.index("--")
            args, ctx.meta[COMMAND] = args[:at], tuple(args[at + 1 :])
        return super().parse_args(ctx, args)


def _typed_schedule(ctx: click.Context, param: click.Parameter, args: tuple[str, ...]) -> None:  # noqa: ARG001
    if args and (begun := ctx.params.get("schedule")) is not None:
        reject_unquoted(f"meshcron set {shlex.quote(ctx.params['name'])} --schedule", (begun, *args))
    if args:
        remedy = "put --schedule before a schedule, and -- before a command"
        if ctx.params.get("on_one_machine") is True:
            remedy = f"{ONE_TAKES_NO_NAME}. Put --on before a machine, {remedy.removeprefix('put ')}"
        raise click.UsageError(f'"{" ".join(args)}": {remedy}', ctx)


@click.command("set", cls=AfterDashes, examples=EXAMPLES, common=COMMON)
@NAME
@click.argument("command", metavar="[-- COMMAND...]", nargs=-1, callback=_typed_schedule, expose_value=False)
@option(ALL_FIELDS["schedule"])
@settings
@click.option(
    "--clear", multiple=True, metavar="OPTION", help="Reset an option to its default: tz, tag, env.NAME. Repeatable."
)
@with_screen
@with_client
@click.pass_context
def set_(
    ctx: click.Context,
    client: Client,
    screen: Screen,
    /,
    name: str,
    schedule: str | None,
    on_one_machine: bool | None,
    clear: tuple[str, ...],
    **fields: Any,
) -> None:
    """Change individual settings of a job.

    --tag, --env, --meta, --secret and --header change only the keys that they name. Other repeatable options, such as
    --parent, replace the whole list. --http replaces the command of a job, and a command replaces its request.
    """
    changes: Job = given_fields(fields)
    check_agent_supports(client, changes)
    if "notify" in changes and is_monitor(get_job(client, name)):
        refuse_late_event(changes)
    if schedule is not None:
        reject_informal(schedule)
        refuse_command_in(schedule, name, exists=True)
        changes |= {"schedule": schedule} | day_rule(schedule)
    if COMMAND in ctx.meta:
        changes["command"] = command_line(ctx.meta[COMMAND])
    without_headers = [key for arg, key in map(_option_and_key, clear) if arg == "header"]
    for cleared in clear:
        _clear(client, name, changes, cleared, fields)
    if schedule or any(map(changes.get, LIMITS)):
        changes |= exact_times(screen, changes, zone_after(get_job(client, name), changes))
    request = take_request(changes)
    refuse_command(request, has_command=COMMAND in ctx.meta)
    if COMMAND in ctx.meta:
        stored = get_job(client, name)
        changes |= without_request(stored) | command_changes(client, stored, changes)
    elif request or without_headers:
        changes |= request_fields(request, get_job(client, name), without_headers)
    if on_one_machine is not None:
        changes["tags"] = _placed(client, get_job(client, name), changes, on_one_machine=on_one_machine)
    if changes.get("container"):
        changes["container"] = resolved(client, changes["container"], _tags_after(get_job(client, name), changes))
    if not changes:
        raise click.UsageError("name a setting to change, such as --schedule '30 2 * * *'", ctx)
    deadline = _following_deadline(client, name, changes)
    try:
        response = client.call("PATCH", url_path("jobs", name), query=WITH_HINTS, body=changes | deadline)
    except ApiFailure as error:
        _explain_zone(client, name, changes, error)
        _explain_standalone(name, changes, error)
        raise with_nearest(client, name, with_options(error)) from None
    screen.result(response.value)
    print_saved(screen, "Updated", response.value, response.headers.get(HOLDS_FROM, ""))
    start_deadline.print_chosen(screen, deadline)
    warn(client, screen, response.value, changes, ctx.meta.get(COMMAND, ()))


def _following_deadline(client: Client, name: str, changes: Job) -> Job:
    """The change of the start deadline that the other changes imply, if any."""
    if "start_deadline" in changes or start_deadline.DECIDING_KEYS.isdisjoint(changes):
        return {}
    stored = get_job(client, name)
    return start_deadline.of_edited_job(client, stored, stored | changes | {"tags": _tags_after(stored, changes)})


def _tags_after(stored: Job, changes: Job) -> dict[str, str]:
    """The tags of a job after the changes."""
    if (changed := changes.get("tags", {})) is None:
        return {}
    return {key: value for key, value in (stored["tags"] | changed).items() if value is not None}


def _explain_zone(client: Client, name: str, changes: Job, error: ApiFailure) -> None:
    """Raise Failure with a corrected command if --tz conflicts with a time zone in the schedule."""
    if error.code != "invalid_schedule" or not changes.get("timezone"):
        return
    schedule = str(changes.get("schedule") or get_job(client, name)["schedule"])
    prefix, _, rest = schedule.strip().partition(" ")
    if "TZ=" not in prefix:
        return
    try_this = f"meshcron set {shlex.quote(name)} --schedule {shlex.quote(rest.strip())} --tz {changes['timezone']}"
    raise Failure(f"the schedule names a time zone itself ({prefix}). Try: {try_this}", USAGE)


def _explain_standalone(name: str, changes: Job, error: ApiFailure) -> None:
    """Raise Failure with a command that works if a standalone job cannot have one of the changes."""
    if NOT_POSSIBLE not in error.reason or "standalone" in changes:
        return
    typed = click.get_current_context().meta[TYPED]
    at = typed.index("--") if "--" in typed else len(typed)
    remedy = shlex.join(["meshcron", "set", *typed[:at], "--no-standalone", *typed[at:]])
    if one_line(remedy) != remedy:  # the message would change an argument
        remedy = f"meshcron set {shlex.quote(name)} --no-standalone, and repeat this command"
    raise Failure(f"{error.reason}. To let the leader start the job: {remedy}", USAGE)


def _option_and_key(cleared: str) -> tuple[str, str]:
    arg, _, key = cleared.removeprefix("--").partition(".")
    return arg, key


def _clear(client: Client, job: str, changes: Job, cleared: str, allowed: Iterable[str]) -> None:
    """Add a null to the patch, which resets a setting or one of its keys to the default."""
    arg, key = _option_and_key(cleared)
    if arg == "header":  # `request_fields` removes headers
        return
    if arg in {"on", "agent"}:
        arg, key = "tag", HOST_TAG
    params = click.get_current_context().command.params
    fields = {opt.removeprefix("--"): str(param.name) for param in params for opt in param.opts}
    fields = {opt: field for opt, field in fields.items() if field in allowed} | {"payload": "payload"}
    if arg not in fields:
        close = nearest(arg, list(fields))
        raise Failure(f'--clear: no setting "{arg}"' + did_you_mean([close] if close else None), USAGE)
    field = fields[arg]
    if key and field.startswith(PREFIX):
        raise Failure(f"--clear: {arg} has no keys. Try: --clear {arg}", USAGE)
    given = (changes.get(field) or {}).get(key) if key and isinstance(changes.get(field), dict) else changes.get(field)
    if given is not None and not isinstance(given, dict):
        raise Failure(f"--clear {cleared} contradicts the value that is given for it. Remove one of them", USAGE)
    if key:
        changes.setdefault(field, {})[key] = None
    elif isinstance(changes.get(field), dict):  # all keys go but those that are named
        changes[field] = dict.fromkeys(get_job(client, job)[field]) | changes[field]
    else:
        changes[field] = None


def _placed(client: Client, stored: Job, changes: Job, *, on_one_machine: bool) -> Job:
    """The tags that --one or --all gives a job, together with the other changed tags. Both replace a stored --on."""
    if not on_one_machine and (stored | changes).get("container"):
        raise Failure(f"{NOT_ALL}. To follow it among all machines, use --clear tag", USAGE)
    refuse_other_count(changes, on_one_machine=on_one_machine)
    changed: Job | None = changes.get("tags", {})
    if changed is None:  # --clear tag
        changed = dict.fromkeys(stored["tags"])
    if HOST_TAG in stored["tags"]:
        changed = {HOST_TAG: None} | changed
    wanted = _tags_after(stored, {"tags": changed})
    if on_one_machine:
        return changed | one_of(client, wanted)
    every: Job = {key: value.rpartition(":")[0] or value for key, value in wanted.items()}
    return changed | every | ({OS_TAG: None} if OS_TAG in every else {})
